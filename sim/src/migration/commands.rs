//! The `migrate` commands of a run, and the network between them and the clusters.
//!
//! Requests and responses can be lost or arrive long after their timeout. A retry then creates a duplicate,
//! and a request can outlive its command.

use std::time::Duration;

use cairn_core::api::{AlarmAction, AlarmKind, MigrationOp, SwitchOp};
use cairn_core::command::Op;
use cairn_core::switch::{Call, Failure, LeaseReading, Next, Reply, SourceLeases, Switch};
use cairn_core::time::Time;
use cairn_core::types::MemberId;

use super::{CheckResult, Faults, SOURCE, World};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A running `migrate --switch` or `migrate --abort`.
pub(super) struct Command {
    pub(super) switch: Switch,
    pub(super) paused_until: Time,
    /// The pending request and its deadline.
    pub(super) pending: Option<(u64, Time)>,
    response: Option<Result<Reply, Failure>>,
    target: usize,
    id: u64,
}

pub(super) enum Message {
    Request { target: usize, call: Call },
    Response(Result<Reply, Failure>),
}

impl World {
    pub(super) fn start_command(&mut self, target: usize, abort: bool) {
        let switch =
            if abort { Switch::abort() } else { Switch::new(self.rng.next_u64(), 50 << self.rng.below(6)) };
        self.ids += 1;
        let id = self.ids;
        self.log(|| format!("command {id} starts for target {target}, abort: {abort}"));
        self.commands.push(Command {
            switch,
            paused_until: self.now,
            pending: None,
            response: None,
            target,
            id,
        });
    }

    pub(super) fn run_commands(&mut self) -> CheckResult {
        for mut command in std::mem::take(&mut self.commands) {
            let waits = command.response.is_none() && command.pending.is_some_and(|(_, end)| self.now < end);
            if waits || self.now < command.paused_until {
                self.commands.push(command);
                continue;
            }
            let response = command.response.take();
            if command.pending.take().is_some() {
                let timeout = || Err(Failure::Transient("timeout".to_owned()));
                command.switch.handle_result(self.now, response.unwrap_or_else(timeout));
            }
            match command.switch.poll() {
                Next::Call(call) => {
                    self.ids += 1;
                    self.log(|| format!("command {} sends request {}: {call:?}", command.id, self.ids));
                    command.pending = Some((self.ids, self.now + REQUEST_TIMEOUT));
                    self.send(self.ids, Message::Request { target: command.target, call });
                    self.commands.push(command);
                }
                Next::End(end) => {
                    self.log(|| {
                        format!("command {} ends: {end:?}, {:?}", command.id, command.switch.error())
                    });
                    self.check_end(&end)?;
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, request: u64, message: Message) {
        let mut at = self.now;
        if self.faults != Faults::None && self.rng.chance(self.loss_percent, 100) {
            if self.rng.chance(1, 3) {
                return;
            }
            at = self.random_time_within(20);
        }
        self.network.insert((at, request), message);
    }

    pub(super) fn deliver(&mut self) -> CheckResult {
        while let Some(entry) = self.network.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let ((_, request), message) = entry.remove_entry();
            let waiting =
                self.commands.iter().position(|command| command.pending.is_some_and(|(id, _)| id == request));
            match (message, waiting) {
                (Message::Request { target, call }, _) => {
                    if waiting.is_none() && matches!(call, Call::Apply(SwitchOp::Open { .. })) {
                        self.reached.insert("late open");
                    }
                    let result = self.serve(target, call);
                    self.log(|| format!("request {request} arrives: {result:?}"));
                    self.check_clusters()?;
                    self.send(request, Message::Response(result));
                }
                (Message::Response(result), Some(command)) => self.commands[command].response = Some(result),
                (Message::Response(_), None) => {}
            }
        }
        Ok(())
    }

    fn serve(&mut self, target: usize, call: Call) -> Result<Reply, Failure> {
        let [source, target] =
            self.sites.get_disjoint_mut([SOURCE, target]).expect("a target is not the source");
        let is_up = match call {
            Call::Status | Call::Apply(_) => target.is_up(),
            Call::CatchUp(_) | Call::Compare(_) => source.is_up() && target.is_up(),
            _ => source.is_up(),
        };
        if !is_up {
            return Err(Failure::Transient("unavailable".to_owned()));
        }
        let alarm = |action, member_id| Op::Alarm { action, member_id, alarm: AlarmKind::Corrupt };
        let result = match call {
            Call::Status => Ok(Reply::Status(target.status())),
            Call::Apply(op) => target.migrate(MigrationOp::Switch(op)).map(Reply::Status),
            Call::Alarms => Ok(Reply::Alarms(source.state.alarms().map(|alarm| alarm.member_id).collect())),
            Call::Fence(attempt) => {
                source.apply(alarm(AlarmAction::Activate, MemberId(attempt.0))).map(|_| Reply::Done)
            }
            Call::Unfence(attempt) => {
                source.apply(alarm(AlarmAction::Deactivate, MemberId(attempt.0))).map(|_| Reply::Done)
            }
            Call::Revision => Ok(Reply::Revision(source.state.store().revision())),
            Call::CatchUp(_) => {
                let (status, revision) = (target.status(), source.state.store().revision());
                let mut changes = source.changes_after(status.revision);
                if self.faults == Faults::All && self.rng.chance(1, 15) {
                    changes.pop();
                }
                let copy = MigrationOp::Copy { after: status.last, changes, revision, compacted: 0 };
                target.migrate(copy).map(|_| Reply::Done)
            }
            Call::Compare(revision) if source.hash(revision) == target.hash(revision) => Ok(Reply::Done),
            Call::Compare(_) => {
                self.reached.insert("hashes differ");
                drop(target.migrate(MigrationOp::Clear { rows_max: u32::MAX }));
                return Err(Failure::Permanent("the hashes differ".to_owned()));
            }
            Call::ReadUnwatched => Ok(Reply::Unwatched(source.unwatched())),
        };
        result.map_err(|error| Failure::Permanent(error.to_string()))
    }

    /// Runs one round of `migrate --release-leases`.
    pub(super) fn release_ended_leases(&mut self, target: usize) {
        let [source, target] =
            self.sites.get_disjoint_mut([SOURCE, target]).expect("a target is not the source");
        if !source.serves_clients() || !target.is_up() {
            return;
        }
        let (lessor, now) = (source.state.lessor(), self.now);
        let live = self.source_leases.get_or_insert_with(|| SourceLeases::new(lessor.leases()));
        for id in live.due(now) {
            let (granted_ttl, ttl) = lessor.time_to_live(id, now).unwrap_or((0, -1));
            if live.handle_reading(LeaseReading { id, ttl, granted_ttl, sent: now, received: now }) {
                self.reached.insert("lease ended at the source");
                let release = SwitchOp::Release { leases: vec![id] };
                target.migrate(MigrationOp::Switch(release)).expect("the target is open");
            }
        }
    }
}
