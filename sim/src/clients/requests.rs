//! Sends the requests of clients and of the operator, and records them in the history.

use std::collections::BTreeMap;

use cairn_checkers::history::NEVER;
use cairn_checkers::{Operation, Outcome};
use cairn_core::api::{Request, ResponseBody};
use cairn_core::caller::Caller;
use cairn_core::command::CommandId;
use cairn_core::node::Input;
use cairn_core::node::condition::Need;
use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use crate::checks::Checks;
use crate::cluster::{Cluster, Members, Process};
use crate::history::{Acknowledged, Op, Reply, convert};
use crate::random::pick;
use crate::rule::Rule;
use crate::time::unix;
use crate::workload::Generator;
use crate::workload::identity::root_caller;
use crate::world::{Tag, World};

/// The operator's client number in the history.
const OPERATOR: u64 = 1000;
/// The number of recently granted leases that workloads choose from.
const RECENT_LEASES: usize = 6;

/// The history of all unary requests, and what their replies have revealed to the clients.
#[derive(Debug, Default)]
pub struct Requests {
    /// Operation `n` is at index `n - 1`.
    pub(crate) history: Vec<Operation>,
    acknowledged: Acknowledged,
    recent_leases: Vec<i64>,
    /// The replies to the operator's requests, by operation number.
    operator_replies: BTreeMap<u64, Reply>,
}

impl Requests {
    /// Returns a generator of random requests, based on what the clients currently know.
    pub(super) fn generator<'a>(
        &'a self,
        world: &'a World,
        members: &Members,
        rng: &'a mut Rng,
    ) -> Generator<'a> {
        Generator {
            options: &world.options,
            member: pick(rng, &members.ids()),
            rng,
            number: self.history.len() as u64,
            revision: self.acknowledged.revision.max(1),
            compact: self.acknowledged.compact_revision,
            leases: &self.recent_leases,
            unix: unix(world.now),
        }
    }

    /// Sends a request to a member as the operator, and returns the operation's number.
    pub(crate) fn send_as_operator(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        id: MemberId,
        request: Request,
    ) -> u64 {
        let caller = root_caller(cluster.members.has_auth_enabled(id));
        self.send(world, cluster, id, request, None, caller)
    }

    /// Sends a random request of the run's mix to a member as the operator.
    pub(crate) fn send_random(&mut self, world: &mut World, cluster: &mut Cluster, id: MemberId) {
        let rng = &mut Rng::new(world.fault_rng.next_u64());
        let request = self.generator(world, &cluster.members, rng).request();
        self.send_as_operator(world, cluster, id, request);
    }

    /// Removes and returns the reply to one of the operator's requests.
    pub(crate) fn take_operator_reply(&mut self, number: u64) -> Option<Reply> {
        self.operator_replies.remove(&number)
    }

    /// Sends a request to a member, and returns the operation's number. A member that is down never replies.
    pub(super) fn send(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        member: MemberId,
        request: Request,
        client: Option<usize>,
        caller: Caller,
    ) -> u64 {
        let number = self.history.len() as u64 + 1;
        let process = cluster.members.process_mut(member);
        let boot = process.as_ref().map_or(0, |process| process.boot);
        let operation = Operation {
            number,
            client: client.map_or(OPERATOR, |client| client as u64),
            member: member.0,
            boot,
            call: world.now,
            ret: NEVER,
            action: convert::action(&request),
            outcome: Outcome::Unknown { why: "no response".to_owned() },
        };
        world.trace.record(|recorded| recorded.history.operations.push(operation.clone()));
        self.history.push(operation);
        let Some(process) = process else { return number };

        let id = process.calls.next_id();
        world.stats.operations += 1;
        world.log(|| format!("{member:16x} #{number} request {id}: {request:?}"));
        let op = Op {
            client,
            number,
            id: CommandId { origin: member, boot, seq: id },
            request: request.clone(),
            caller: caller.clone(),
            invoked: world.now,
            known: self.acknowledged,
            applied: process.node.progress().applied,
            authorized_at: None,
        };
        process.calls.pending.insert(id, op);
        cluster.feed(world, member, boot, Input::Request { id, caller, request, timeout: None });
        number
    }

    /// Tells a member that the client of a pending write has left. Every second client vanishes without a sign.
    pub(crate) fn abandon(&self, world: &mut World, cluster: &mut Cluster, number: u64) {
        let member = MemberId(self.history[number as usize - 1].member);
        let Some(process) = cluster.members.process_mut(member) else { return };
        let is_write = |op: &Op| Need::of(&op.request).is_some_and(|need| !need.is_repeatable());
        let pending = process.calls.pending.values().find(|op| op.number == number && is_write(op));
        if let Some(id) = pending.map(|op| op.id).filter(|_| number.is_multiple_of(2)) {
            cluster.feed(world, member, id.boot, Input::Abandoned { id: id.seq });
        }
    }

    /// Records and checks a process's reply to request `id`. If a client sent the request, returns that
    /// client, the operation's number and the reply.
    pub(crate) fn receive(
        &mut self,
        world: &mut World,
        checks: &mut Checks,
        process: &mut Process,
        id: u64,
        reply: Reply,
    ) -> Option<(usize, u64, Reply)> {
        let (member, now) = (process.member, world.now);
        process.observed.timely_renewals.remove(&id);
        if process.calls.unchecked.remove(&id) {
            return None;
        }
        let Some(op) = process.calls.pending.remove(&id) else {
            let problem = format!("{member:x} replied to request {id}, which is not pending: {reply:?}");
            world.fail(Rule::Assertion.violated(problem));
            return None;
        };
        world.stats.responses += 1;
        world.trace.step(Tag::Response, &[op.number, u64::from(reply.is_ok())]);
        world.log(|| format!("{member:16x} #{} reply {reply:?}", op.number));
        let operation = &mut self.history[op.number as usize - 1];
        (operation.ret, operation.outcome) = (now, convert::outcome(&reply));
        world.trace.record(|recorded| recorded.complete(op.number, now, operation.outcome.clone()));

        if let Err(mut violation) = checks.check_reply(world, &process.observed, &op, &reply) {
            violation.what += &format!("\n  request: {op:?}\n  reply: {reply:?}");
            violation.operations = vec![op.number];
            // If the reply is stale, the report also highlights the earlier operation that proves it.
            let is_newer =
                |other: &&Operation| other.ret <= op.invoked && other.revision() == Some(op.known.revision);
            violation.operations.extend(self.history.iter().find(is_newer).map(|other| other.number));
            world.fail(violation);
            return None;
        }
        if let Ok(response) = &reply {
            let log_index = checks.model.results.get(&op.id).map(|applied| applied.index);
            self.acknowledged.advance(&op.request, response, log_index);
            if let ResponseBody::LeaseGrant { id, .. } = response.body {
                self.recent_leases.push(id);
                if self.recent_leases.len() > RECENT_LEASES {
                    self.recent_leases.remove(0);
                }
            }
        }
        match op.client {
            Some(client) => Some((client, op.number, reply)),
            None => {
                self.operator_replies.insert(op.number, reply);
                None
            }
        }
    }
}
