//! An application whose Go clients have all endpoints. Each client writes, reads, watches and holds a lease, and two of
//! them share a lock. The application itself repeats nothing.
//!
//! Invariant: the verdicts depend on the time of the fault, and never on what a member says about its health.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use cairn_core::api::{PutRequest, RangeRequest, Request, ResponseBody, WatchCreateRequest};
use cairn_core::types::{EventKind, LeaseId};
use cairn_guest::{Answer, Call, Operation, Route};
use cairn_machine::world::{now, sleep};
use cairn_sim::history::convert::text;
use cairn_sim::judge::HOSTS;
use cairn_sim::time::{MS, SECOND};
use futures::StreamExt as _;

use super::Run;
use crate::judge::Excuse;
use crate::plan::Setting;

const RULE: &str = "unnoticed minority";
const CLIENTS: usize = 3;

// These times are in election timeouts.
/// A request may fail if it is pending at the fault, or begins within this time after it.
const GRACE: u64 = 3;
const REQUEST_TIMEOUT: u64 = 3;
/// Every watcher has the event of a write this long after its acknowledgement.
const EVENT_DELAY_MAX: u64 = 5;
const TTL: u64 = 10;

pub(super) struct Application {
    namespace: String,
    routes: Vec<Route>,
    /// When the last request may begin.
    requests_end: u64,
    streams_end: u64,
    fault_at: Cell<Option<u64>>,
    writes: Cell<u64>,
    /// The keys that each client's watcher has received.
    seen: Vec<RefCell<BTreeSet<String>>>,
}

impl Application {
    pub(super) fn record_fault(&self, at: u64) {
        self.fault_at.set(Some(at));
    }

    fn call(&self, client: usize, timeout: u64, operation: Operation) -> Call {
        Call { route: self.routes[client].clone(), namespace: self.namespace.clone(), timeout, operation }
    }
}

impl Run {
    /// Starts the clients, which send requests for `duration`. With `sole_endpoint`, client 1 is a plain client of that member.
    pub(super) async fn start_application(
        self: &Rc<Self>,
        round: u64,
        duration: u64,
        sole_endpoint: Option<usize>,
    ) -> Rc<Application> {
        let (era, election) = (self.era(), self.plan.election_timeout);
        let mut routes = vec![self.route(&self.situation().members()); CLIENTS];
        routes.extend(self.plan.has(Setting::GrpcProxy).then(|| self.grpc_proxy_route()));
        let mut leases = Vec::new();
        for (client, route) in routes.iter_mut().enumerate() {
            route.go_client = Some(client);
            if let (1, Some(host)) = (client, sole_endpoint) {
                // The number gives each round a new connection.
                *route = Route { go_client: Some(round as usize), is_plain: true, ..self.route(&[host]) };
            }
            let grant = Request::LeaseGrant { id: 0, ttl: (TTL * election / SECOND).cast_signed() };
            let grant = async || {
                self.write_with_space(&self.situation().members()).await?;
                self.request(route.clone(), grant.clone()).await
            };
            let ResponseBody::LeaseGrant { id, .. } = self.demand("lease", 0, grant).await.body else {
                unreachable!("the request is a grant")
            };
            leases.push(id);
        }
        let mut recording = era.recording.borrow_mut();
        recording.delivered = vec![recording.revision; routes.len()];
        let application = Rc::new(Application {
            namespace: format!("application{round}/"),
            requests_end: now() + duration,
            streams_end: now() + duration + EVENT_DELAY_MAX * election,
            fault_at: Cell::new(None),
            writes: Cell::new(0),
            seen: vec![RefCell::default(); routes.len()],
            routes,
        });
        for (client, &lease) in leases.iter().enumerate() {
            let [sender, watcher, holder] = [(); 3].map(|()| application.clone());
            self.spawn(async move |run| {
                while now() < sender.requests_end {
                    run.start_request(&sender, client);
                    sleep(run.dice.below(election * 2 / 3)).await;
                }
            });
            self.spawn(async move |run| run.watch_writes(&watcher, client).await);
            self.spawn(async move |run| run.keep_lease(&holder, client, lease).await);
        }
        let contender = application.clone();
        self.spawn(async move |run| {
            while now() < contender.requests_end {
                let _ = run.pass_lock(&contender, [leases[0], leases[1]]).await;
                sleep(run.dice.below(election)).await;
            }
        });
        application
    }

    /// Sends several requests at once, so that the fault finds them in flight.
    pub(super) fn burst_application(self: &Rc<Self>, application: &Rc<Application>) {
        (0..4 * CLIENTS)
            .for_each(|request| self.start_request(application, request % application.routes.len()));
    }

    /// Waits for the last verdicts.
    pub(super) async fn finish_application(&self, application: &Application) {
        sleep(application.streams_end.saturating_sub(now()) + SECOND).await;
        self.era().recording.borrow_mut().delivered.clear();
    }

    fn start_request(self: &Rc<Self>, application: &Rc<Application>, client: usize) {
        let application = application.clone();
        self.spawn(async move |run| {
            if run.dice.one_in(3) {
                let read = Request::Range(RangeRequest { key: "0".into(), ..RangeRequest::default() });
                run.expect_success(&application, client, Operation::Unary(read)).await;
            } else {
                run.write_once(&application, client).await;
            }
        });
    }

    /// Writes a new key, which all watchers must then receive.
    async fn write_once(&self, application: &Application, client: usize) {
        let key = application.writes.replace(application.writes.get() + 1).to_string();
        // Large values use up the space that a member has set aside, and fill the queue of a hung disk.
        let is_large = !self.plan.has(Setting::SmallQuota) && self.dice.one_in(8);
        let value = cairn_harness::random_text(if is_large { 16 << 10 } else { 1 }).into();
        let put = Request::Put(PutRequest { key: key.clone().into(), value, ..PutRequest::default() });
        if self.expect_success(application, client, Operation::Unary(put)).await.is_none() {
            return;
        }
        sleep(EVENT_DELAY_MAX * self.plan.election_timeout).await;
        if let Some(watcher) = application.seen.iter().position(|seen| !seen.borrow().contains(&key)) {
            self.journal.fail(RULE, format_args!("client {watcher} lacks the event of key {key}"));
        }
    }

    /// Lets client 0 take a new lock, and release it while client 1 waits.
    async fn pass_lock(&self, application: &Application, leases: [LeaseId; 2]) -> Option<()> {
        let name = format!("lock{}", now());
        let lock = |client: usize| {
            let operation = Operation::Lock { name: name.clone(), lease: leases[client] };
            self.expect_success(application, client, operation)
        };
        lock(0).await?;
        let release = async {
            sleep(self.dice.below(self.plan.election_timeout)).await;
            let unlock = Operation::Unlock { key: format!("{name}/{:x}", leases[0]) };
            self.expect_success(application, 0, unlock).await
        };
        futures::join!(lock(1), release).0
    }

    /// Returns `None` if the request has failed.
    async fn expect_success(
        &self,
        application: &Application,
        client: usize,
        operation: Operation,
    ) -> Option<()> {
        let (start, election) = (now(), self.plan.election_timeout);
        let call = application.call(client, REQUEST_TIMEOUT * election, operation.clone());
        let Err(error) = self.call(call).await else { return Some(()) };
        // A file operation that is set to fail is a fault only once the server makes it.
        let failed_at = (0..HOSTS).map(|host| self.host(host).failed_at).max().unwrap_or_default();
        let is_early =
            application.fault_at.get().is_some_and(|fault| start <= fault.max(failed_at) + GRACE * election);
        let exceeds_quota = self.plan.has(Setting::SmallQuota) && error.contains("database space exceeded");
        if !self.journal.excuses(is_early, Excuse::EarlyRequest)
            && !self.journal.excuses(exceeds_quota, Excuse::Quota)
        {
            self.journal.fail(
                RULE,
                format_args!(
                    "{operation:?} of client {client} failed after {} ms: {error}",
                    (now() - start) / MS
                ),
            );
        }
        None
    }

    async fn watch_writes(&self, application: &Application, client: usize) {
        let era = self.era();
        let start_revision = era.recording.borrow().delivered[client] + 1;
        let request = WatchCreateRequest {
            range_end: "\0".into(),
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        let call = application.call(client, application.streams_end - now(), Operation::Watch(request));
        let mut answers = era.client.send(&call);
        loop {
            let events = match answers.next().await {
                _ if now() >= application.streams_end => return,
                Some(Answer::Watch { events, .. }) => events,
                end => {
                    return self
                        .journal
                        .fail(RULE, format_args!("the watch of client {client} has ended: {end:?}"));
                }
            };
            for event in events {
                let key = text(&event.kv.key);
                let delivered = &mut era.recording.borrow_mut().delivered[client];
                if event.kind == EventKind::Delete {
                    self.journal.fail(RULE, format_args!("{key} has expired"));
                } else if event.kv.version > 1 {
                    self.journal.fail(RULE, format_args!("the write of key {key} was applied twice"));
                } else if event.kv.mod_revision <= *delivered {
                    self.journal
                        .fail(RULE, format_args!("client {client} got key {key} twice or out of order"));
                }
                *delivered = event.kv.mod_revision;
                application.seen[client].borrow_mut().insert(key);
            }
        }
    }

    /// Keeps a lease alive. Its key shows the watchers an expiry that the holder does not notice.
    async fn keep_lease(&self, application: &Application, client: usize, id: LeaseId) {
        let put = PutRequest { key: format!("lease{client}").into(), lease: id, ..PutRequest::default() };
        self.expect_success(application, client, Operation::Unary(Request::Put(put))).await;
        let operation = Operation::KeepAlive { id, ttl: TTL * self.plan.election_timeout };
        let end = self.call(application.call(client, application.streams_end - now(), operation)).await;
        if now() < application.streams_end {
            self.journal.fail(RULE, format_args!("client {client} has lost its lease: {end:?}"));
        }
    }
}
