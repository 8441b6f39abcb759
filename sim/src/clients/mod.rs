//! Clients: each asks one thing at a time and may never learn what became of it; watchers follow a
//! range over as many streams as it takes.

use cairn_checkers::history::NEVER;
use cairn_checkers::watch::{Verdict, Watcher as WatchState};
use cairn_checkers::{Operation, Outcome};
use cairn_core::api::{
    RangeRequest, Request, ResponseBody, V2Request, V2Response, WatchCreateRequest, WatchResponse,
};
use cairn_core::command::CommandId;
use cairn_core::node::Input;
use cairn_core::rng::Rng;
use cairn_core::types::{KeyRange, MemberId};

use crate::checks::auth::Watched;
use crate::checks::{auth, lease, v2};
use crate::coverage::{Doing, Point};
use crate::history::convert;
use crate::history::{Answer, Op};
use crate::options::{MS, SECOND};
use crate::simulation::Cluster;
use crate::workload::auth::{Identity, USERS, client as client_with_users};
use crate::workload::script::{self, Script, Told};
use crate::workload::v2::V2;
use crate::workload::{Draw, watch};
use crate::world::queue::Event;

/// Who asks what no client asked.
const OPERATOR: u64 = 1000;

/// The time of day at a moment of the run, in nanoseconds.
pub(crate) fn unix(now: u64) -> i64 {
    1_700_000_000_000_000_000 + now as i64
}

/// A client.
#[derive(Debug)]
pub struct Client {
    /// Operations so far: what one draws comes from its number.
    asked: u64,
    /// The operation that it waits for, and when it asked.
    waiting: Option<(u64, u64)>,
    script: Option<Box<dyn Script>>,
    /// It speaks to one member only, by position.
    home: Option<usize>,
}

/// A watcher's client.
#[derive(Debug)]
pub struct Watcher {
    rng: Rng,
    state: Option<WatchState>,
    request: WatchCreateRequest,
    stream: u64,
    /// It reads slowly.
    slow: bool,
    who: Identity,
    /// What its permissions have to do with it.
    pub(crate) watched: Watched,
}

/// Watchers of users, in a cluster that has some.
const USERS_WATCHERS: usize = 3;

impl Cluster {
    pub(crate) fn start_clients(&mut self) {
        let seed = self.options.seed;
        for client in 0..self.options.clients {
            let mut rng = Rng::derive(seed, &[10, client as u64]);
            let home = rng.chance(1, 2).then(|| rng.below(5) as usize);
            let script = Some(script::draw(&mut rng, client as u64, &self.options));
            self.clients.push(Client { asked: 0, waiting: None, script, home });
            self.schedule(100 * MS, Event::ClientNext { client });
        }
        for client in self.clients.len()..self.clients.len() + self.options.v2_clients {
            let script: Box<dyn Script> = Box::new(V2::default());
            self.clients.push(Client { asked: 0, waiting: None, script: Some(script), home: None });
            self.schedule(100 * MS, Event::ClientNext { client });
        }
        for number in 0..self.options.auth_clients {
            let client = self.clients.len();
            let script = Some(client_with_users(number));
            self.clients.push(Client { asked: 0, waiting: None, script, home: None });
            self.schedule(100 * MS, Event::ClientNext { client });
        }
        let of_users = if self.options.auth_clients > 0 { USERS_WATCHERS } else { 0 };
        for watcher in 0..self.options.watchers + of_users {
            let mut rng = Rng::derive(seed, &[11, watcher as u64]);
            let slow = rng.chance(1, 4);
            self.watchers.push(Watcher {
                rng,
                state: None,
                request: WatchCreateRequest::default(),
                stream: 0,
                slow,
                who: match watcher.checked_sub(self.options.watchers) {
                    Some(at) => Identity::Certificate(USERS[at % USERS.len()]),
                    None => Identity::Root,
                },
                watched: Watched::default(),
            });
            self.schedule(SECOND, Event::WatchOpen { watcher });
            self.schedule(2 * SECOND, Event::WatchAsk { watcher });
        }
    }

    pub(crate) fn running(&self) -> Vec<MemberId> {
        self.members.values().filter(|member| member.process.is_some()).map(|member| member.id).collect()
    }

    fn draw<'a>(&'a self, rng: &'a mut Rng, number: u64) -> Draw<'a> {
        let members: Vec<MemberId> = self.members.keys().copied().collect();
        let member = members[rng.below(members.len() as u64) as usize];
        Draw {
            options: &self.options,
            rng,
            number,
            revision: self.linearizability.floor.max(1),
            compact: self.linearizability.compact_floor,
            leases: &self.granted,
            member,
            unix: unix(self.now),
        }
    }

    pub(crate) fn client_next(&mut self, client: usize) {
        if !self.chaotic {
            return;
        }
        let running = self.running();
        if running.is_empty() {
            self.schedule(100 * MS, Event::ClientNext { client });
            return;
        }
        let name = (client, self.clients[client].asked);
        self.clients[client].asked += 1;
        let mut rng = Rng::derive(self.options.seed, &[12, name.0 as u64, name.1]);
        if !self.options.kept.op(name) {
            let delay = self.options.think.draw(&mut rng);
            return self.schedule(delay, Event::ClientNext { client });
        }
        self.trace.record(|recorded| recorded.asked.push(name));
        let at = match self.clients[client].home {
            Some(home) => home % running.len(),
            None => rng.below(running.len() as u64) as usize,
        };
        let Some(mut script) = self.clients[client].script.take() else { return };
        let request = script.next(&mut self.draw(&mut rng, self.next_number));
        let who = script.identity();
        self.clients[client].script = Some(script);
        let patience = if rng.chance(1, 4) { 200 * MS + rng.below(3 * SECOND) } else { 15 * SECOND };
        let number = self.ask_as(running[at], request, Some(client), &who);
        self.clients[client].waiting = Some((number, self.now));
        self.schedule(patience, Event::ClientTimeout { client, number });
    }

    /// Sends a request to a member, on behalf of the operator.
    pub(crate) fn ask(&mut self, id: MemberId, request: Request, client: Option<usize>) -> u64 {
        self.ask_as(id, request, client, &Identity::Root)
    }

    fn ask_as(&mut self, id: MemberId, request: Request, client: Option<usize>, who: &Identity) -> u64 {
        let caller = self.caller(id, who);
        self.next_number += 1;
        let number = self.next_number;
        let mut operation = Operation {
            number,
            client: client.map_or(OPERATOR, |client| client as u64),
            member: id,
            boot: 0,
            call: self.now,
            ret: NEVER,
            action: convert::action(&request),
            outcome: Outcome::Unknown { why: "no answer".to_owned() },
        };
        let (floor, compact_floor) = (self.linearizability.floor, self.linearizability.compact_floor);
        let now = self.now;
        let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) else {
            self.trace.record(|recorded| recorded.operations.push(operation.clone()));
            self.history.push(operation);
            return number;
        };
        process.next_request += 1;
        let (boot, request_id) = (process.boot, process.next_request);
        operation.boot = boot;
        self.trace.record(|recorded| recorded.operations.push(operation.clone()));
        self.history.push(operation);
        self.stats.operations += 1;
        self.trace.line(now, || format!("{id:16x} #{number} asked {request_id}: {request:?}"));
        let op = Op {
            client,
            number,
            member: id,
            boot,
            id: request_id,
            request: request.clone(),
            invoked: now,
            floor,
            compact_floor,
            v2_floor: self.v2_floor,
            caller: caller.clone(),
            index_floor: self.index_floor,
            judged: None,
        };
        process.outstanding.insert(request_id, op);
        self.feed(id, boot, Input::Request { id: request_id, caller, request, timeout: None });
        number
    }

    /// A member answered.
    pub(crate) fn answer(&mut self, id: MemberId, request: u64, answer: Answer) {
        let now = self.now;
        let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) else {
            return;
        };
        process.timely_renewals.remove(&request);
        if process.crowd.remove(&request) {
            return;
        }
        let judging = process.judging;
        let Some(op) = process.outstanding.remove(&request) else {
            return self.fail(format!("{id:x} answered request {request} twice or unasked: {answer:?}"));
        };
        self.stats.answered += 1;
        self.trace.note(&[5, op.number, u64::from(answer.is_ok())]);
        self.trace.line(now, || format!("{id:16x} #{} answered {answer:?}", op.number));
        let told = &mut self.history[op.number as usize - 1];
        (told.ret, told.outcome) = (now, convert::outcome(&answer));
        self.trace.record(|recorded| recorded.told(op.number, now, convert::outcome(&answer)));
        let v2 = match &op.request {
            Request::V2(request) => v2::answered(&mut self.v2_floor, &op, request, &answer, &self.model.v2)
                .map_err(|what| format!("{what}\n  asked: {op:?}\n  answered: {answer:?}")),
            _ => Ok(()),
        };
        let (from, to) = op.judged.unwrap_or(judging);
        let permitted =
            v2.and_then(|()| auth::answered(op.index_floor, from..=to, &op, &answer, &self.model));
        let checked = permitted
            .and_then(|()| self.linearizability.answered(&op, &answer, &self.model))
            .and_then(|()| {
                lease::answered(&mut self.leases, now, &op, &answer)
                    .map_err(|violation| format!("{violation}\n  asked: {op:?}\n  answered: {answer:?}"))
            });
        if let Err(what) = checked {
            self.trace.record(|recorded| {
                recorded.blamed = vec![op.number];
                // For a stale answer, the one that shows it.
                let newer =
                    |other: &&Operation| other.ret <= op.invoked && other.revision() == Some(op.floor);
                recorded.blamed.extend(self.history.iter().find(newer).map(|other| other.number));
            });
            return self.fail(what);
        }
        let id = CommandId { origin: op.member, boot: op.boot, seq: op.id };
        if let Some(applied) = self.model.results.get(&id).filter(|_| answer.is_ok()) {
            self.index_floor = self.index_floor.max(applied.index);
        }
        if let Ok(response) = &answer
            && let ResponseBody::LeaseGrant { id, .. } = response.body
        {
            self.granted.push(id);
            if self.granted.len() > 6 {
                self.granted.remove(0);
            }
        }
        match op.client {
            Some(client) => self.client_done(client, op.number, Some(&answer)),
            None => {
                self.answers.insert(op.number, answer);
            }
        }
    }

    /// A client knows its answer, or that there will be none.
    pub(crate) fn client_done(&mut self, client: usize, number: u64, answer: Option<&Answer>) {
        let at = self.now;
        let Some(asking) = self.clients.get_mut(client) else { return };
        let Some((_, call)) = asking.waiting.take_if(|(waiting, _)| *waiting == number) else { return };
        if let Some(script) = &mut asking.script {
            script.told(Told { client: client as u64, number, call, at, answer }, &mut self.scripts);
        }
        if answer.is_none() {
            self.coverage.hit(Point::OutcomeUnknown);
        }
        let think = self.options.think;
        let name = [13, client as u64, self.clients[client].asked];
        let delay = think.draw(&mut Rng::derive(self.options.seed, &name));
        self.schedule(delay, Event::ClientNext { client });
    }

    pub(crate) fn watch_open(&mut self, watcher: usize) {
        let running = self.running();
        if running.is_empty() {
            self.schedule(200 * MS, Event::WatchOpen { watcher });
            return;
        }
        let mut rng = self.watchers[watcher].rng.clone();
        let id = running[rng.below(running.len() as u64) as usize];
        // Now and then the client begins anew, somewhere else.
        let fresh = self.watchers[watcher].state.is_none() || (self.chaotic && rng.chance(1, 4));
        let request = if fresh {
            let request = watch::create(&mut self.draw(&mut rng, self.next_number));
            self.watchers[watcher].state = Some(WatchState::new(convert::watch_request(&request)));
            self.watchers[watcher].request = request.clone();
            request
        } else {
            let watcher = &mut self.watchers[watcher];
            let state = watcher.state.as_mut().expect("it was just looked at");
            watcher.request.start_revision = state.resume();
            watcher.request.clone()
        };
        self.watchers[watcher].rng = rng;
        self.next_stream += 1;
        let stream = self.next_stream;
        self.watchers[watcher].stream = stream;
        let caller = self.caller(id, &self.watchers[watcher].who);
        let now = self.now;
        self.trace.line(now, || format!("{id:16x} stream {stream} opens: {request:?}"));
        let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) else {
            return;
        };
        process.streams.insert(stream, watcher);
        let boot = process.boot;
        let asked = process.node.progress().applied;
        self.watchers[watcher].watched = Watched { caller: caller.clone(), asked, ..Watched::default() };
        if (1..self.model.revision).contains(&request.start_revision) {
            self.note_doing(id, Doing::CatchingUpWatcher);
        }
        self.feed(id, boot, Input::WatchOpen { stream });
        self.feed(id, boot, Input::WatchCreate { stream, caller, request });
    }

    /// A client asks for progress, or leaves its stream.
    pub(crate) fn watch_ask(&mut self, watcher: usize) {
        let delay = 300 * MS + self.watchers[watcher].rng.below(3 * SECOND);
        self.schedule(delay, Event::WatchAsk { watcher });
        let stream = self.watchers[watcher].stream;
        let leave = self.chaotic && self.watchers[watcher].rng.chance(1, 8);
        let holder = self.members.values_mut().find_map(|member| {
            let id = member.id;
            member.process.as_mut().filter(|process| process.streams.contains_key(&stream)).map(|p| (id, p))
        });
        let Some((id, process)) = holder else { return };
        let boot = process.boot;
        if leave {
            process.streams.remove(&stream);
            self.feed(id, boot, Input::WatchClose { stream });
            self.schedule(100 * MS, Event::WatchOpen { watcher });
        } else {
            self.feed(id, boot, Input::WatchProgress { stream });
        }
    }

    pub(crate) fn watch_response(&mut self, id: MemberId, boot: u64, stream: u64, response: &WatchResponse) {
        let now = self.now;
        self.trace.note(&[6, stream, response.revision as u64, response.events.len() as u64]);
        self.watched += response.events.len() as u64;
        self.trace.line(now, || format!("{id:16x} stream {stream} {response:?}"));
        let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) else {
            return;
        };
        let Some(watcher) = process.streams.get(&stream).copied() else { return };
        let Watcher { request, watched, .. } = &mut self.watchers[watcher];
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        let had = watched.made.is_some();
        if let Err(what) = watched.received(&range, response, process.judging.1, &self.model) {
            return self.fail(what);
        }
        self.stats.revoked += u64::from(had && watched.made.is_none() && response.compact_revision == 0);
        let Some(state) = self.watchers[watcher].state.as_mut() else { return };
        match state.received(
            &convert::sent(response),
            &self.model.replay,
            self.model.revision,
            self.model.compact,
        ) {
            Ok(Verdict::Fine) => {
                let slow = if self.watchers[watcher].slow && self.chaotic { SECOND } else { MS };
                let delay = self.watchers[watcher].rng.below(slow);
                self.schedule(
                    delay,
                    Event::Feed { member: id, boot, input: Input::WatchCredit { stream, responses: 1 } },
                );
            }
            Ok(Verdict::Canceled) => {
                process.streams.remove(&stream);
                self.feed(id, boot, Input::WatchClose { stream });
                self.schedule(100 * MS, Event::WatchOpen { watcher });
            }
            Err(what) => {
                let state = self.watchers[watcher].state.clone();
                self.fail(format!("{what}\n  stream {stream} of {id:x}: {response:?}\n  {state:?}"));
            }
        }
    }

    pub(crate) fn watch_closed(&mut self, id: MemberId, stream: u64) {
        let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) else {
            return;
        };
        if let Some(watcher) = process.streams.remove(&stream) {
            self.watchers[watcher].watched.made = None;
            self.schedule(100 * MS, Event::WatchOpen { watcher });
        }
    }

    /// After the end: everything that was acknowledged is on every member, and nobody waits.
    pub(crate) fn final_checks(&mut self) -> Result<(), String> {
        for member in self.members.values() {
            let Some(process) = &member.process else { continue };
            if let Some(op) = process.outstanding.values().next() {
                return Err(format!("liveness: {:x} never answered {op:?}", member.id));
            }
        }
        if !self.model.leases.is_empty() {
            return Err(format!("liveness: leases that nobody renews remain: {:?}", self.model.leases));
        }
        if self.model.v2.has_ttls() {
            return Err("liveness: expired nodes of the v2 store remain".to_owned());
        }
        for watcher in &self.watchers {
            let request = &watcher.request;
            let range = KeyRange::new(request.key.clone(), request.range_end.clone());
            if !watcher.watched.is_allowed(&range, &self.model) {
                if watcher.watched.made.is_some() {
                    return Err(format!("permission: a watcher outlived its own: {watcher:?}"));
                }
                continue;
            }
            let missing = watcher.state.as_ref().map_or(0, |state| state.missing(&self.model.replay));
            if missing > 0 {
                return Err(format!("watch reliable: {missing} events were never sent: {:?}", watcher.state));
            }
        }
        let ids: Vec<MemberId> = self.statuses().into_keys().collect();
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let mut asked = Vec::new();
        self.ask_about_users(&ids);
        for id in ids {
            let hash = self.ask(id, Request::HashKv { revision: 0 }, None);
            let rows = self.ask(id, Request::Range(all.clone()), None);
            let path = cairn_core::v2::Path::default();
            let tree = V2Request::Get { path, recursive: true, quorum: false, now: unix(self.now) };
            let tree = self.ask(id, Request::V2(tree), None);
            asked.push((id, hash, rows, tree));
        }
        let end = self.now + 10 * SECOND;
        self.run_to(end);
        let mut hashes = std::collections::BTreeSet::new();
        for (id, hash, rows, tree) in asked {
            let mut take = |number: u64| self.answers.remove(&number);
            let (Some(hash), Some(rows), Some(tree)) = (take(hash), take(rows), take(tree)) else {
                return Err(format!("liveness: {id:x} does not answer at the end"));
            };
            // What the tree looks like was checked when the answer came.
            match tree.map(|response| response.body) {
                Ok(ResponseBody::V2(V2Response { index, .. })) if index == self.model.v2.index() => {}
                other => return Err(format!("durability: the v2 store of {id:x} says {other:?}")),
            }
            match hash.map(|response| response.body) {
                Ok(ResponseBody::HashKv { hash, compact_revision, hash_revision }) => {
                    hashes.insert((hash, compact_revision, hash_revision));
                }
                other => return Err(format!("liveness: {id:x} does not hash: {other:?}")),
            }
            let expected = self.model.live(&KeyRange::From("\0".into()), self.model.revision);
            match rows.map(|response| response.body) {
                Ok(ResponseBody::Range(range)) if range.kvs == expected => {}
                other => return Err(format!("durability: {id:x} has {other:?}, expected {expected:?}")),
            }
        }
        if hashes.len() != 1 {
            return Err(format!("convergence: hashes differ: {hashes:?}"));
        }
        Ok(())
    }
}
