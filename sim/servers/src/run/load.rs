//! Runs the workloads of the core's simulation through the client, and checks their history.

use std::rc::Rc;

use cairn_checkers::history::NEVER;
use cairn_checkers::recording::WatchStream;
use cairn_checkers::watch::Watcher;
use cairn_checkers::{Change, History, Operation, Outcome, Replay, Verdicts, Violation, suite};
use cairn_core::api::{Request, RequestOp, ResponseBody, TxnRequest};
use cairn_core::error::Error;
use cairn_core::types::MemberId;
use cairn_guest::{Answer, Call, Route};
use cairn_machine::world::now;
use cairn_sim::checks::history::check_scripts;
use cairn_sim::history::{Reply, convert};
use cairn_sim::time::{MS, SECOND};
use cairn_sim::workload::script::{Completion, ScriptHistory};
use cairn_sim::workload::{Generator, avoid_differences_of_etcd, draw_script};

use super::{Era, Run};
use crate::judge::Excuse;
use crate::plan::{Release, Setting};

const CLIENTS: u64 = 3;
const RECENT_LEASES: usize = 6;
/// The client library's promise that a request was not sent.
const NOT_SENT: &str = "there is no connection available";

/// The history of an era.
#[derive(Debug, Default)]
pub(super) struct Recording {
    operations: Vec<Operation>,
    scripts: ScriptHistory,
    leases: Vec<i64>,
    pub(super) watches: Vec<WatchStream>,
    pub(super) changes: Vec<Change>,
    /// The changes are complete up to this revision. No compaction passes it.
    pub(super) revision: i64,
    /// No compaction has had a higher revision.
    pub(super) compacted: i64,
    /// The revision up to which each watcher of the application has its events. No workload's compaction passes it.
    pub(super) delivered: Vec<i64>,
}

impl Recording {
    /// Returns whether a response has a revision that the recorded changes do not reach.
    pub(super) fn is_incomplete(&self) -> bool {
        self.operations.iter().any(|operation| operation.revision() > Some(self.revision))
    }

    pub(super) fn check(mut self) -> Result<(), Violation> {
        // A cluster may be lost before its last changes are recorded. The ledger covers that time.
        for operation in
            self.operations.iter_mut().filter(|operation| operation.revision() > Some(self.revision))
        {
            (operation.ret, operation.outcome) = (NEVER, Outcome::Unknown { why: "not recorded".to_owned() });
        }
        // Other namespaces take revisions too. This change tells the checkers that those revisions exist.
        self.changes.push(Change { revision: self.revision + 1, key: String::new(), value: None, lease: 0 });
        let replay = Replay::new(&self.changes)?;
        for stream in &self.watches {
            let mut watcher = Watcher::new(stream.request.clone());
            for response in
                stream.responses.iter().take_while(|response| response.revision() <= self.revision)
            {
                watcher.received(response, &replay, self.revision, self.compacted)?;
            }
        }
        let history =
            History { operations: self.operations, changes: Some(self.changes), ..History::default() };
        let verdicts = &mut Verdicts::default();
        suite::check(&history, verdicts).and_then(|()| check_scripts(&self.scripts, verdicts)).map_err(
            |mut violation| {
                let named = history
                    .operations
                    .iter()
                    .filter(|operation| violation.operations.contains(&operation.number));
                violation.what.extend(named.map(|operation| format!("\n  {operation}")));
                violation
            },
        )
    }
}

impl Run {
    /// Starts all clients of the era, whose store is at `revision`.
    pub(super) fn start_load(self: &Rc<Self>, revision: i64) {
        *self.era().recording.borrow_mut() =
            Recording { revision, compacted: revision, ..Recording::default() };
        for client in 0..CLIENTS {
            let mut script = draw_script(&mut self.dice.rng(), client, &self.plan.workload);
            self.repeat(1500 * MS, async move |run, era| {
                let (request, call) = (run.generate(era, |generator| script.next(generator)), now());
                let (number, reply) = run.operate(era, client, request).await;
                let completion = Completion { client, number, call, at: now(), reply: reply.as_ref() };
                script.complete(completion, &mut era.recording.borrow_mut().scripts);
            });
        }
        self.repeat(SECOND, async |run, _| drop(run.spawn(async |run| run.use_ledger().await)));
        if self.plan.has(Setting::Leases) {
            self.repeat(3 * SECOND, async |run, era| drop(run.abandon_lease(era).await));
        }
        if self.plan.has(Setting::Locks) {
            self.start_contenders();
        }
        self.start_watchers();
    }

    async fn use_ledger(&self) {
        let host = self.any_member();
        let _ = match self.dice.below(4) {
            0 if self.plan.has(Setting::V2) => self.extend_v2_ledger(host).await,
            1 => self.count_ledger(host).await,
            _ => self.extend_ledger(host, 1).await.map(drop),
        };
    }

    /// Sends several requests at once, so that the next fault finds them in flight.
    pub(super) fn burst(self: &Rc<Self>) {
        for client in CLIENTS..CLIENTS + self.dice.below(10) {
            let era = self.era();
            self.spawn(async move |run| match client % 4 {
                0 => run.use_ledger().await,
                _ => {
                    drop(run.operate(&era, client, run.generate(&era, |generator| generator.request())).await)
                }
            });
        }
    }

    /// Sends many writes to one member at once, as clients do that retry.
    pub(super) fn surge(self: &Rc<Self>, host: usize) {
        for _ in 0..self.dice.below(100) {
            self.spawn(async move |run| run.fill(host, 0, 1).await);
        }
    }

    /// Writes a value that nobody reads, and ignores errors as a careless client does.
    pub(super) async fn fill(&self, host: usize, key: u64, bytes: usize) {
        let operation = cairn_guest::Operation::Fill { key: format!("bulk/{key}"), bytes };
        let _ = self
            .call(Call { route: self.route(&[host]), namespace: String::new(), timeout: SECOND, operation })
            .await;
    }

    pub(super) fn generate<T>(&self, era: &Era, draw: impl FnOnce(&mut Generator<'_>) -> T) -> T {
        let (member, recording) =
            (self.host(self.any_member()).id.unwrap_or(MemberId::NONE), era.recording.borrow());
        draw(&mut Generator {
            options: &self.plan.workload,
            rng: &mut self.dice.rng(),
            number: recording.operations.len() as u64,
            revision: recording.revision,
            compact: recording.compacted,
            leases: &recording.leases[recording.leases.len().saturating_sub(RECENT_LEASES)..],
            member,
            unix: 0,
        })
    }

    /// Draws one member, a pool of all members, or the proxy. Returns the host in the first case.
    pub(super) fn draw_route(&self) -> (Route, Option<usize>) {
        let host = self.any_member();
        match self.dice.below(4) {
            0 => (Route { waits: self.dice.one_in(2), ..self.route(&self.situation().members()) }, None),
            1 | 2 if self.plan.has(Setting::GrpcProxy) => (self.grpc_proxy_route(), None),
            _ => (self.route(&[host]), Some(host)),
        }
    }

    /// Sends a request and records it. Returns its number, and the reply if the outcome is known.
    async fn operate(&self, era: &Era, client: u64, mut request: Request) -> (u64, Option<Reply>) {
        if self.is_in_transition.get() {
            avoid_differences_of_etcd(&mut request);
        }
        let ((mut route, host), call) = (self.draw_route(), now());
        // Go's client repeats requests for leases that may have taken effect, which a history cannot express.
        let is_for_keys = matches!(
            request,
            Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_)
        );
        if is_for_keys && route.urls.len() > 1 && self.plan.origin == Release::Current && self.dice.one_in(2)
        {
            route = Route { go_client: Some(0), waits: false, ..route };
        }
        let number = {
            let mut recording = era.recording.borrow_mut();
            if let Request::Compact { revision, .. } = &mut request {
                *revision = recording.delivered.iter().copied().fold(*revision, i64::min);
                recording.compacted = recording.compacted.max(*revision);
            }
            let (number, action) = (recording.operations.len() as u64 + 1, convert::action(&request));
            let outcome = Outcome::Unknown { why: "no response".to_owned() };
            recording.operations.push(Operation {
                number,
                client,
                member: 0,
                boot: number,
                call,
                ret: NEVER,
                action,
                outcome,
            });
            number
        };
        let is_read = match &request {
            Request::Txn(txn) => is_read_only(txn),
            other => matches!(other, Request::Range(_)),
        };
        let describes_member = matches!(request, Request::Status | Request::Hash | Request::HashKv { .. });
        let (timeout, operation) =
            (self.dice.pick(&[1, 3, 10]) * SECOND, cairn_guest::Operation::Unary(request));
        let may_reach_etcd = || {
            self.is_in_transition.get() && host.is_none_or(|host| self.host(host).release == Release::Etcd)
        };
        let may_have_reached_etcd = may_reach_etcd();
        let reply = match self.call(Call { route, namespace: era.namespace(), timeout, operation }).await {
            _ if self.journal.excuses(is_read && era.may_be_stale(call), Excuse::EtcdStaleRead) => {
                return (number, None);
            }
            Ok(Answer::Unary(response)) => Ok(*response),
            Ok(_) => unreachable!("the call is unary"),
            Err(text) => match Error::from_message(&text) {
                Error::Other(_) if text != NOT_SENT => return (number, None),
                // etcd applies the write that exceeds its quota, and then returns this error.
                Error::NoSpace if may_have_reached_etcd || may_reach_etcd() => {
                    self.journal.excuse(Excuse::EtcdWriteOverQuota);
                    return (number, None);
                }
                error => Err(error),
            },
        };
        let mut recording = era.recording.borrow_mut();
        let operation = &mut recording.operations[number as usize - 1];
        (operation.ret, operation.outcome) = (now(), convert::outcome(&reply));
        if let Ok(response) = &reply {
            operation.member = response.header.member_id.0;
            // A response counts for a process only if no other process can have sent it.
            let start = host.map(|host| self.host(host).started_at).filter(|start| *start < call);
            // A member's own revision may be behind a peer's answer, so its reports are a sequence of their own.
            operation.boot = start.map_or(number, |start| start + u64::from(describes_member));
            if let ResponseBody::LeaseGrant { id, .. } = response.body {
                recording.leases.push(id);
            }
        }
        (number, Some(reply))
    }
}

fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|operation| match operation {
        RequestOp::Range(_) => true,
        RequestOp::Txn(nested) => is_read_only(nested),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
    })
}
