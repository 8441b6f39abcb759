//! The proxies of an era, and the clients of those that own keys.

use std::cell::Cell;
use std::rc::Rc;

use cairn_core::api::{PutRequest, RangeRequest, Request, ResponseBody};
use cairn_guest::{ROOT, Route};
use cairn_machine::{Exit, Process};
use cairn_sim::time::SECOND;

use super::{PROXIES, Run};
use crate::plan::Setting;
use cairn_sim::judge::HOSTS;

const GRPC_PORT: u16 = 23790;
const LEASING_PORT: u16 = 23791;
const HTTP_PORT: u16 = 4001;

impl Run {
    fn proxy_url(&self, machine: usize, port: u16) -> String {
        format!("http://{}:{port}", self.machines[machine].address())
    }

    fn proxy_route(&self, machine: usize, port: u16) -> Route {
        Route { urls: vec![self.proxy_url(machine, port)], ..self.route(&[]) }
    }

    pub(super) fn grpc_proxy_route(&self) -> Route {
        self.proxy_route(PROXIES[0], GRPC_PORT)
    }

    pub(super) fn start_proxies(self: &Rc<Self>) {
        let hosts = Vec::from_iter(0..HOSTS);
        let with =
            |setting, flags: &str| if self.plan.has(setting) { flags.to_owned() } else { String::new() };
        let grpc = |port| {
            let (tls, user) = (
                with(Setting::Tls, "--insecure-skip-tls-verify"),
                with(Setting::Auth, &format!("--user={ROOT}:{ROOT}")),
            );
            format!(
                "grpc-proxy start --endpoints={} --listen-addr=127.0.0.1:{port} {tls} {user}",
                self.route(&hosts).urls.join(",")
            )
        };
        if self.plan.has(Setting::GrpcProxy) {
            self.start_unsupervised(PROXIES[0], &grpc(GRPC_PORT));
        }
        if self.plan.has(Setting::LeasingProxies) {
            let newest = Rc::new(Cell::new(0));
            for machine in PROXIES {
                let namespace = format!("--namespace=owned{}/", self.era().number);
                self.start_unsupervised(
                    machine,
                    &format!("{} {namespace} --experimental-leasing-prefix=_leasing/", grpc(LEASING_PORT)),
                );
                let newest = newest.clone();
                self.repeat(SECOND, async move |run, _| {
                    drop(run.use_owned_key(machine, run.dice.one_in(8), &newest).await)
                });
            }
        }
        if self.plan.has(Setting::HttpProxy) {
            self.start_http_proxy("--proxy=on");
        }
    }

    fn start_http_proxy(self: &Rc<Self>, mode: &str) {
        let url = self.proxy_url(PROXIES[1], HTTP_PORT);
        let flags = format!(
            "{mode} --data-dir=/proxy{} --listen-client-urls={url} --advertise-client-urls={url} --initial-cluster={} --proxy-refresh-interval=1000 {}",
            self.era().number,
            self.initial_cluster(&Vec::from_iter(0..HOSTS)),
            if self.plan.has(Setting::Tls) { "--auto-tls --peer-auto-tls" } else { "" },
        );
        self.host(PROXIES[1]).process = Some(self.start_unsupervised(PROXIES[1], &flags));
    }

    /// Kills the HTTP proxy, if there is one. Its directory makes the next process a proxy, with or without the flag.
    pub(super) fn restart_http_proxy(self: &Rc<Self>) {
        if let Some(process) = self.process(PROXIES[1]) {
            process.kill();
            self.start_http_proxy(self.dice.pick(&["--proxy=on", ""]));
        }
    }

    /// Starts a server that no fault kills, and that must not exit.
    pub(super) fn start_unsupervised(self: &Rc<Self>, machine: usize, args: &str) -> Process {
        let (process, output) = self.machines[machine].spawn(self.programs.command("cairn", args));
        self.spawn(async move |run| match run.follow_log(machine, output).await {
            (Exit::Killed, _) => {}
            (exit, error) => {
                run.journal.fail("needless exit", format_args!("m{machine} ended with {exit:?}: {error}"))
            }
        });
        process
    }

    /// Reads or writes a key through a leasing proxy. `newest` is the key's newest revision that any client has seen.
    async fn use_owned_key(&self, machine: usize, writes: bool, newest: &Cell<i64>) -> Result<(), String> {
        let (key, known) = ("key".into(), newest.get());
        let request = match writes {
            true => Request::Put(PutRequest { key, ..PutRequest::default() }),
            false => Request::Range(RangeRequest { key, ..RangeRequest::default() }),
        };
        let response = self.request(self.proxy_route(machine, LEASING_PORT), request).await?;
        let revision = match response.body {
            ResponseBody::Range(range) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
            _ => response.header.revision,
        };
        if revision < known {
            self.journal.fail(
                "linearizability",
                format_args!("a leasing proxy returned revision {revision} after {known}"),
            );
        }
        newest.set(newest.get().max(revision));
        Ok(())
    }

    /// Sends a request through each proxy.
    pub(super) async fn probe_proxies(&self) -> Result<(), String> {
        if self.plan.has(Setting::GrpcProxy) {
            self.request(self.grpc_proxy_route(), Request::LeaseLeases).await?;
        }
        for machine in PROXIES.into_iter().filter(|_| self.plan.has(Setting::LeasingProxies)) {
            self.use_owned_key(machine, true, &Cell::new(0)).await?;
        }
        if self.plan.has(Setting::HttpProxy) {
            self.http(self.proxy_url(PROXIES[1], HTTP_PORT), "GET", "/version").await?;
        }
        Ok(())
    }
}
