//! A cluster on simulated machines, and clients that send one request at a time.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use cairn_core::api::{PutRequest, RangeRequest, Request, ResponseBody};
use cairn_core::rng::Rng;
use cairn_core::types::KeyValue;
use cairn_guest::{Answer, Call, Operation, Route};
use cairn_machine::world::{now, sleep};
use cairn_machine::{Conditions, Exit, Machine, Output, Process, Volume};
use cairn_servers::Programs;
use cairn_sim::time::{Latency, MS, SECOND};
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use madsim::net::NetSim;
use serde_json::Value;

const VOLUME_BYTES: u64 = 8 << 30;
const START_TIMEOUT: u64 = 60 * SECOND;
const REQUEST_TIMEOUT: u64 = 10 * SECOND;

/// The error of a request, or the reason why a scenario cannot continue.
#[derive(Debug)]
pub(crate) struct Failure(pub(crate) String);

pub(crate) struct Setup {
    pub(crate) seed: u64,
    pub(crate) programs: Programs,
    pub(crate) server: PathBuf,
    /// The hardware of all machines.
    pub(crate) conditions: Conditions,
    pub(crate) prints_logs: bool,
}

pub(crate) struct Cluster {
    setup: Setup,
    pub(crate) machines: Vec<Machine>,
    /// The machine of all clients.
    office: Machine,
    flags: String,
    servers: Vec<Server>,
}

/// A member's latest process.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) process: Process,
    pub(crate) log: Rc<RefCell<String>>,
    pub(crate) exit: Rc<RefCell<Option<Exit>>>,
}

pub(crate) struct Client {
    process: Process,
    output: UnboundedReceiver<Output>,
    url: String,
    pub(crate) timeout: u64,
}

impl Cluster {
    /// Starts the members with additional flags, and waits until each serves reads.
    pub(crate) async fn start(setup: Setup, members: u8, flags: &str) -> Result<Self, Failure> {
        NetSim::current()
            .update_config(|config| config.send_latency = Duration::ZERO..Duration::from_millis(1));
        let machine = |number: u8| {
            let rng = Rng::derive(setup.seed, &[number.into()]);
            Machine::new(
                Ipv4Addr::new(192, 0, 2, number),
                Volume::new(VOLUME_BYTES),
                setup.conditions.clone(),
                rng,
            )
        };
        let machines: Vec<Machine> = (1..=members).map(machine).collect();
        let office = machine(members + 1);
        let peer =
            |(member, machine): (usize, &Machine)| format!("m{member}=http://{}:2380", machine.address());
        let peers: Vec<String> = machines.iter().enumerate().map(peer).collect();
        let flags = format!("--data-dir=/data --initial-cluster={} {flags}", peers.join(","));
        let mut cluster = Self { setup, machines, office, flags, servers: Vec::new() };
        cluster.servers = (0..members.into()).map(|member| cluster.spawn(member)).collect();
        for member in 0..members.into() {
            if cluster.client(member).time_until_served(START_TIMEOUT).await.is_none() {
                let log = cluster.servers[member].log.borrow();
                return Err(Failure(format!("m{member} does not serve:\n{log}")));
            }
        }
        Ok(cluster)
    }

    pub(crate) fn server(&self, member: usize) -> &Server {
        &self.servers[member]
    }

    /// Starts a member whose process has ended.
    pub(crate) fn restart(&mut self, member: usize) {
        self.servers[member] = self.spawn(member);
    }

    /// Makes each sync of a member take a fixed time.
    pub(crate) fn set_sync_time(&self, member: usize, time: u64) {
        let latency = Latency { min: time, max: time, outliers: 0, outlier_max: 0 };
        self.machines[member].conditions(|conditions| conditions.sync = latency);
    }

    pub(crate) fn client(&self, member: usize) -> Client {
        let (process, output) = self.office.spawn(self.setup.programs.command("cairn-guest", "client"));
        let url = format!("http://{}:2379", self.machines[member].address());
        Client { process, output, url, timeout: REQUEST_TIMEOUT }
    }

    /// Returns the leader and one follower.
    pub(crate) async fn roles(&self) -> Result<(usize, usize), Failure> {
        for member in 0..self.machines.len() {
            let status = self.client(member).status().await?;
            if status["leader"] == status["header"]["member_id"] {
                return Ok((member, (member + 1) % self.machines.len()));
            }
        }
        Err(Failure("the cluster has no leader".to_owned()))
    }

    fn spawn(&self, member: usize) -> Server {
        let host = format!("http://{}", self.machines[member].address());
        let flags = format!(
            "--name=m{member} --listen-client-urls={host}:2379 --advertise-client-urls={host}:2379 \
             --listen-peer-urls={host}:2380 --initial-advertise-peer-urls={host}:2380 {}",
            self.flags
        );
        let program = self.setup.programs.command(&self.setup.server, &flags);
        let (process, output) = self.machines[member].spawn(program);
        let server = Server { process, log: Rc::default(), exit: Rc::default() };
        madsim::task::spawn_local(server.clone().follow(member, output, self.setup.prints_logs));
        server
    }
}

impl Server {
    async fn follow(self, member: usize, mut output: UnboundedReceiver<Output>, prints_log: bool) {
        while let Some(event) = output.next().await {
            match event {
                Output::Stdout(bytes) | Output::Stderr(bytes) => {
                    let text = String::from_utf8_lossy(&bytes);
                    if prints_log {
                        println!("{} ms, m{member}: {}", now() / MS, text.trim_end());
                    }
                    self.log.borrow_mut().push_str(&text);
                }
                Output::Exited(exit) => *self.exit.borrow_mut() = Some(exit),
                Output::Restarted => {}
            }
        }
    }
}

impl Client {
    pub(crate) async fn put(&mut self, key: &'static str, value: &'static str) -> Result<(), Failure> {
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        self.call(Operation::Unary(Request::Put(put))).await.map(drop)
    }

    /// Puts a value of a given size.
    pub(crate) async fn fill(&mut self, key: &str, bytes: usize) -> Result<(), Failure> {
        self.call(Operation::Fill { key: key.to_owned(), bytes }).await.map(drop)
    }

    /// Sends a linearizable read.
    pub(crate) async fn get(&mut self, key: &str) -> Result<Option<KeyValue>, Failure> {
        let range = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        let answer = self.call(Operation::Unary(Request::Range(range))).await?;
        if let Answer::Unary(response) = &answer
            && let ResponseBody::Range(range) = &response.body
        {
            return Ok(range.kvs.first().cloned());
        }
        Err(Failure(format!("a read returned {answer:?}")))
    }

    /// Returns the time until a linearizable read succeeds, or `None` after `limit`.
    pub(crate) async fn time_until_served(&mut self, limit: u64) -> Option<u64> {
        let start = now();
        while now() < start + limit {
            if self.get("probe").await.is_ok() {
                return Some(now() - start);
            }
            sleep(100 * MS + (now() - start) / 100).await;
        }
        None
    }

    pub(crate) async fn status(&mut self) -> Result<Value, Failure> {
        self.post("maintenance/status", Value::Object(serde_json::Map::new())).await
    }

    /// Calls a method of the JSON gateway.
    pub(crate) async fn post(&mut self, method: &str, request: Value) -> Result<Value, Failure> {
        let body = self.http("POST", format!("/v3/{method}"), request.to_string()).await?;
        serde_json::from_str(&body).map_err(|error| Failure(format!("{method}: {error}")))
    }

    /// Returns the bytes that the member has sent to all its peers.
    pub(crate) async fn sent_bytes(&mut self) -> Result<f64, Failure> {
        let metrics = self.http("GET", "/metrics".to_owned(), String::new()).await?;
        let rows = metrics.lines().filter(|line| line.starts_with("etcd_network_peer_sent_bytes_total"));
        Ok(rows.filter_map(|row| row.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    async fn http(&mut self, method: &str, path: String, body: String) -> Result<String, Failure> {
        let operation = Operation::Http { method: method.to_owned(), path, token: String::new(), body };
        match self.call(operation).await? {
            Answer::Http { status: 200, body } => Ok(body),
            answer => Err(Failure(format!("{answer:?}"))),
        }
    }

    async fn call(&mut self, operation: Operation) -> Result<Answer, Failure> {
        let route = Route { urls: vec![self.url.clone()], ..Route::default() };
        let call = Call { route, namespace: String::new(), timeout: self.timeout, operation };
        self.process.write(&cairn_guest::encode(0, &call));
        let mut buffer = Vec::new();
        loop {
            match self.output.next().await {
                Some(Output::Stdout(bytes)) => buffer.extend(bytes),
                event => panic!("the client failed: {event:?}"),
            }
            match cairn_guest::decode(&mut buffer) {
                Some((_, Answer::Failed(error))) => return Err(Failure(error)),
                Some((_, answer)) => return Ok(answer),
                None => {}
            }
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.process.kill();
    }
}
