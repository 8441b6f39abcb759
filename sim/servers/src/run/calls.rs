//! Addresses, requests and commands.

use cairn_core::api::{Request, Response};
use cairn_guest::{Answer, Call, Operation, ROOT, Route};
use cairn_machine::world::{now, sleep};
use cairn_machine::{Exit, Finished, Trigger};
use cairn_sim::time::{MS, SECOND};
use futures::StreamExt as _;
use futures::future::{Either, select};

use super::{OFFICE, Run, Verbosity};
use crate::plan::Setting;

/// The timeout of an ordinary request.
pub(super) const TIMEOUT: u64 = 3 * SECOND;
/// The operator kills a command after this time.
const COMMAND_TIMEOUT: u64 = 30 * SECOND;
const RETRY_PAUSE: u64 = 200 * MS;

/// Repeats an attempt until it succeeds. Fails if an attempt fails that has started after `limit`.
pub(super) async fn retry<T>(
    limit: u64,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let start = now();
    loop {
        let waited = now() - start;
        match attempt().await {
            Err(_) if waited < limit => sleep(RETRY_PAUSE + waited / 10).await,
            result => return result,
        }
    }
}

impl Run {
    fn url(&self, host: usize, port: u16) -> String {
        let scheme = if self.plan.has(Setting::Tls) { "https" } else { "http" };
        format!("{scheme}://{}:{port}", self.machines[host].address())
    }

    pub(super) fn client_url(&self, host: usize) -> String {
        self.url(host, 2379)
    }

    pub(super) fn peer_url(&self, host: usize) -> String {
        self.url(host, 2380)
    }

    /// Returns the advertised URLs in their sorted order.
    pub(super) fn peer_urls(&self, host: usize) -> Vec<String> {
        let url = self.peer_url(host);
        let of_ipv6 =
            url.replace(&self.machines[host].address().to_string(), &format!("[2001:db8::1{host}]"));
        if self.plan.has(Setting::DeadPeerUrls) {
            vec![self.url(host, 2378), url, of_ipv6]
        } else {
            vec![url]
        }
    }

    pub(super) fn initial_cluster(&self, hosts: &[usize]) -> String {
        let named = |&host| self.peer_urls(host).into_iter().map(move |url| format!("m{host}={url}"));
        hosts.iter().flat_map(named).collect::<Vec<_>>().join(",")
    }

    pub(super) fn route(&self, hosts: &[usize]) -> Route {
        let urls = hosts.iter().map(|host| self.client_url(*host)).collect();
        Route { urls, logs_in: self.plan.has(Setting::Auth), ..Route::default() }
    }

    pub(super) async fn call(&self, call: Call) -> Result<Answer, String> {
        let start = now();
        let answer = self.era().client.send(&call).next().await;
        if self.journal.prints(Verbosity::Requests) {
            let text = format!(
                "{:?} {:?} after {} ms: {answer:?}",
                call.route.urls,
                call.operation,
                (now() - start) / MS
            );
            self.journal.note(text.replace("....", ""));
        }
        match answer.ok_or("the client was killed")? {
            Answer::Failed(error) => Err(error),
            answer => {
                self.journal.report().responses += 1;
                Ok(answer)
            }
        }
    }

    /// Sends a request outside the era's namespace.
    pub(super) async fn request(&self, route: Route, request: Request) -> Result<Response, String> {
        let call =
            Call { route, namespace: String::new(), timeout: TIMEOUT, operation: Operation::Unary(request) };
        let Answer::Unary(response) = self.call(call).await? else { unreachable!("the call is unary") };
        Ok(*response)
    }

    pub(super) async fn ask(&self, host: usize, request: Request) -> Result<Response, String> {
        self.request(self.route(&[host]), request).await.map_err(|error| format!("m{host}: {error}"))
    }

    /// Returns the body of a successful HTTP response.
    pub(super) async fn http(&self, url: String, method: &str, path: &str) -> Result<String, String> {
        self.http_as("", url, method, path, String::new()).await
    }

    pub(super) async fn http_as(
        &self,
        token: &str,
        url: String,
        method: &str,
        path: &str,
        body: String,
    ) -> Result<String, String> {
        let route = Route { urls: vec![url], ..Route::default() };
        let operation = Operation::Http {
            method: method.to_owned(),
            path: path.to_owned(),
            token: token.to_owned(),
            body,
        };
        match self.call(Call { route, namespace: String::new(), timeout: TIMEOUT, operation }).await? {
            Answer::Http { status: 200..300, body } => Ok(body),
            answer => Err(format!("{answer:?}")),
        }
    }

    /// Runs `cairnctl` against members, and returns its output.
    pub(super) async fn control(&self, hosts: &[usize], args: &str) -> Result<String, String> {
        let mut args = format!("{args} --endpoints={}", self.route(hosts).urls.join(","));
        if self.plan.has(Setting::Tls) {
            args += " --insecure-skip-tls-verify";
        }
        if self.plan.has(Setting::Auth) {
            args += &format!(" --user={ROOT}:{ROOT}");
        }
        self.execute(OFFICE, "cairnctl", &args, None).await.into_result()
    }

    /// Draws the disk operation at which the operator abandons a command.
    pub(super) fn draw_kill(&self, operations_max: u64) -> Option<(Trigger, u64)> {
        Some((Trigger::Disk, self.dice.below(operations_max)))
    }

    /// Runs a command until it ends, or is killed at one of its operations.
    pub(super) async fn execute(
        &self,
        machine: usize,
        program: &str,
        args: &str,
        kill: Option<(Trigger, u64)>,
    ) -> Finished {
        self.journal.note(format_args!("m{machine}$ {program} {args}"));
        let (process, output) = self.machines[machine].spawn(self.programs.command(program, args));
        process.kill_after(kill);
        let finished = match select(Box::pin(Finished::collect(output)), sleep(COMMAND_TIMEOUT)).await {
            Either::Left((finished, _)) => finished,
            Either::Right(((), finished)) => {
                process.kill();
                finished.await
            }
        };
        self.journal.note(format_args!("m{machine}$ {:?}: {}", finished.exit, finished.text.trim()));
        if matches!(finished.exit, Exit::Crashed(_) | Exit::Unsupported(_) | Exit::NotStarted(_))
            || finished.text.contains("panicked")
        {
            self.journal.fail("crash", format_args!("{program} {args}: {finished:?}"));
        }
        finished
    }
}
