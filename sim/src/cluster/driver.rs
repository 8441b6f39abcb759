//! The event loop around a node. It passes inputs to the node and performs the node's outputs, and makes no
//! decisions of its own.

use cairn_core::api::{ResponseBody, WatchBatch};
use cairn_core::mvcc::Compaction;
use cairn_core::node::{Input, NodeEvent, Output, Role};
use cairn_core::types::MemberId;
use cairn_core::work;

use super::Cluster;
use crate::checks::{Checks, is_fatal, stall, stopped};
use crate::coverage::{Activity, Point};
use crate::disk::{LogJob, StorageJob};
use crate::history::Reply;
use crate::rule::Rule;
use crate::time::{SECOND, unix};
use crate::world::{Event, Tag, World};

/// An output that the cluster passes on to a client.
pub(crate) enum ToClient {
    Reply { request: u64, reply: Reply },
    Watch { stream: u64, batch: WatchBatch },
    CloseWatch { stream: u64 },
}

impl Cluster {
    /// Adds an input to a process's inbox. A paused process handles it after it resumes.
    pub(crate) fn feed(&mut self, world: &mut World, id: MemberId, boot: u64, input: Input) {
        let delay = self.slowdowns.scheduling_delay(world, id);
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(process) = member.process.as_mut().filter(|process| process.boot == boot) else { return };
        process.event_loop.inbox.push_back(input);
        if !process.event_loop.scheduled && !member.paused {
            process.schedule(world, delay);
        }
    }

    /// Runs the first half of an event loop iteration: passes all inputs to the node, then collects and
    /// checks its outputs. The caller must [perform](Cluster::perform) the outputs. Returns `None` if the
    /// process cannot run now or a check fails.
    pub(crate) fn poll(
        &mut self,
        world: &mut World,
        checks: &mut Checks,
        (id, boot): (MemberId, u64),
        is_wakeup: bool,
    ) -> Option<Vec<Output>> {
        let now = world.now;
        let member = self.members.get_mut(&id)?;
        let process = member.process.as_mut()?;
        let event_loop = &mut process.event_loop;
        if member.paused {
            event_loop.scheduled = false;
            return None;
        }
        if process.boot != boot || is_wakeup && event_loop.wake_at > now {
            return None;
        }
        if event_loop.busy_until > now {
            let retry = if is_wakeup {
                Event::Wake { member: id, boot }
            } else {
                Event::Process { member: id, boot }
            };
            world.schedule(event_loop.busy_until - now, retry);
            return None;
        }
        event_loop.scheduled &= is_wakeup;

        let (node, observed) = (&mut process.node, &mut process.observed);
        let (local, inputs) = (process.clock.local(now), event_loop.inbox.len() as u64);
        world.trace.step(Tag::Iteration, &[now, id.0, local.0, inputs]);
        node.set_wall_clock(local, unix(now));
        let generation = process.reads.generation();
        node.set_read_generations(generation, generation);
        let (work_before, applied_before) = (work::done(), node.progress().applied);
        let had_stopped = member.has_stopped
            && !event_loop.inbox.iter().any(|input| matches!(input, Input::Diverged { .. }));
        if !world.faults_enabled {
            member.disk.keep_pages();
        }
        for input in event_loop.inbox.drain(..) {
            checks.note_input(now, observed, &input);
            node.handle(local, input);
        }
        if inputs == 0 {
            node.handle(local, Input::Wakeup);
        }
        let outputs: Vec<Output> = std::iter::from_fn(|| node.poll()).collect();
        observed.applied_range = (applied_before, node.progress().applied);
        if node.progress().applied >= node.progress().committed {
            member.disk.evict_pages();
        }
        let work = work::done() - work_before;
        event_loop.busy_until = now + work * world.options.limits.unit;

        member.applied_max = member.applied_max.max(applied_before);
        let repair = process.before_repair.filter(|_| !is_fatal(&outputs));
        let checked = stall::check_work(&world.options, id, work, inputs)
            .and_then(|()| repair.map_or(Ok(()), |before| before.check(id, node, &outputs)))
            .and_then(|()| {
                if had_stopped {
                    stopped::check_outputs(id, &process.calls.pending, &outputs)
                } else {
                    Ok(())
                }
            })
            .and_then(|()| checks.check_iteration(world, id, node, observed, &outputs));
        checked.map(|()| outputs).map_err(|violation| world.fail(violation)).ok()
    }

    /// Performs one output of a node, or returns it if it is meant for a client. Does nothing if an earlier
    /// output ended the process.
    pub(crate) fn perform(&mut self, world: &mut World, id: MemberId, output: Output) -> Option<ToClient> {
        let process = self.members.process_mut(id)?;
        match &mut process.event_loop.outputs_left {
            Some(0) => {
                self.crash(world, id);
                return None;
            }
            Some(left) => *left -= 1,
            None => {}
        }
        world.trace.step(Tag::Output, &[id.0, trace_code(&output)]);
        let boot = process.boot;
        let missing = |what: &str| Rule::Assertion.violated(format!("{id:x} refers to a missing {what}"));
        match output {
            Output::Reply { id: request, result } => {
                if let Ok(response) = &result
                    && let ResponseBody::Snapshot { view } = response.body
                {
                    process.node.take_view(view);
                }
                return Some(ToClient::Reply { request, reply: result });
            }
            Output::Watch { stream, batch } => return Some(ToClient::Watch { stream, batch }),
            Output::CloseWatch { stream } => return Some(ToClient::CloseWatch { stream }),

            Output::Append { seq, append } => {
                world.trace.words(&[seq, append.entries.len() as u64]);
                world.log(|| {
                    let ids = append.entries.iter().map(|entry| format!("{}.{}", entry.term, entry.index));
                    let ids: Vec<String> = ids.collect();
                    format!("{id:16x} append {seq}: {:?} {ids:?} {:?}", append.log_start, append.hard_state)
                });
                self.queue_log_job(world, id, LogJob::Append { seq, append });
            }
            Output::Repair { seq, entries } => self.queue_log_job(world, id, LogJob::Repair { seq, entries }),
            Output::ReleaseLog { index } => self.queue_log_job(world, id, LogJob::Release { index }),

            Output::Flush { flush } => {
                let batch = flush.into_batch();
                world.log(|| format!("{id:16x} flush of {} rows", batch.changes.len()));
                self.queue_storage_job(world, id, StorageJob::Flush { batch });
            }
            Output::Compact { from, to } => {
                world.log(|| format!("{id:16x} compaction from {from} to {to}"));
                self.note_activity(world, id, Activity::Compacting);
                // With little memory, a pass needs several rounds.
                let pass = Compaction { from, to }.start_within(256 * world.options.compact_rows);
                self.queue_storage_job(world, id, StorageJob::Compact { pass });
            }
            Output::Defragment => {
                self.note_activity(world, id, Activity::Defragmenting);
                self.queue_storage_job(world, id, StorageJob::Defragment);
            }
            Output::InstallSnapshot => {
                self.note_activity(world, id, Activity::InstallingSnapshot);
                self.queue_storage_job(world, id, StorageJob::Install);
            }
            Output::DiscardSnapshot => self.queue_storage_job(world, id, StorageJob::Discard),

            Output::StartRead { id: request } => match process.node.take_read(request) {
                Some(task) => {
                    process.calls.background_reads += 1;
                    world.coverage.add(Point::ColdRead, u64::from(task.is_cold()));
                    if let Some(op) = process.calls.pending.get_mut(&request) {
                        op.authorized_at = Some(process.observed.applied_range);
                    }
                    self.queue_read(world, id, request, task);
                }
                None => world.fail(missing("read task")),
            },
            Output::StartJob { id: job } => match process.node.take_job(job) {
                Some(job) => self.queue_job(world, id, boot, job),
                None => world.fail(missing("job")),
            },

            Output::Send { to, message } => self.send(world, id, to, message),
            Output::SendSnapshot { to, view, header } => match process.node.take_view(view) {
                Some(view) => {
                    process.peers.snapshots_in_flight += 1;
                    let delay = world.options.transfer.draw(&mut world.rng);
                    self.note_activity(world, id, Activity::SendingSnapshot);
                    world.schedule(
                        delay,
                        Event::Snapshot { from: id, boot, to, header, view: Box::new(view) },
                    );
                }
                None => world.fail(missing("snapshot view")),
            },
            Output::SetPeer { id: peer, .. } => {
                process.peers.known.insert(peer);
                if self.network.is_open((id, peer)) {
                    process.peers.connected.insert(peer);
                    world.feed_later(id, boot, Input::PeerConnected { peer });
                }
            }
            Output::RemovePeer { id: peer } => {
                process.peers.known.remove(&peer);
                process.peers.removed.insert(peer);
                process.peers.connected.remove(&peer);
            }
            Output::SetProtocol { peer, is_etcd: true } => drop(process.peers.runs_cairn.remove(&peer)),
            Output::SetProtocol { peer, is_etcd: false } => drop(process.peers.runs_cairn.insert(peer)),
            Output::SetRelay { to, via } => {
                process.peers.relays.remove(&to);
                process.peers.relays.extend(via.map(|via| (to, via)));
            }

            // Only the checks use this output.
            Output::Auth(_) => {}
            Output::Event(event) => self.handle_node_event(world, id, boot, &event),
            Output::Fatal(fatal) => self.exit(world, id, &fatal),
        }
        None
    }

    fn handle_node_event(&mut self, world: &mut World, id: MemberId, boot: u64, event: &NodeEvent) {
        world.log(|| format!("{id:16x} {event:?}"));
        world.trace.record(|recorded| recorded.mark_event(world.now, id.0, event));
        match event {
            NodeEvent::Identified(identity) => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.identity = *identity;
                }
            }
            NodeEvent::Withdrawn(proof)
                if !self.members[&id].damage.is_some_and(|damage| damage.leaves_no_log) =>
            {
                world.fail(
                    Rule::History.violated(format!("{id:x} has its log, but withdraws: {}", proof.detail)),
                );
            }
            NodeEvent::OtherHistory { peer } => {
                world.fail(
                    Rule::History.violated(format!("{id:x} takes {peer:x} for a member of another history")),
                );
            }
            // No message would open the connections that this member waits for.
            NodeEvent::FoundersAwaited { .. } => self.redial(world),
            NodeEvent::RemovedSelf => {
                let delay = world.rng.below(2 * SECOND);
                world.schedule(delay, Event::Stop { member: id, boot });
            }
            NodeEvent::SnapshotInstalled { .. } => {
                world.stats.snapshots += 1;
                world.coverage.hit(Point::SnapshotInstalled);
                if self
                    .members
                    .process(id)
                    .is_some_and(|process| process.node.progress().role == Role::Learner)
                {
                    self.note_activity(world, id, Activity::Learning);
                }
            }
            NodeEvent::LeaseExpired { .. } => {
                world.stats.expired_leases += 1;
                self.note_activity(world, id, Activity::ExpiringLease);
            }
            NodeEvent::BecameLeader { .. } => {
                self.elections += 1;
                self.release_stragglers(world);
            }
            NodeEvent::BecameCandidate { .. } => self.note_activity(world, id, Activity::Campaigning),
            NodeEvent::TransitionFinished { members } => self.check_converted(world, members),
            NodeEvent::RelayStarted { .. } => world.coverage.hit(Point::RelayStarted),
            NodeEvent::AlarmRaised { .. } => self.note_activity(world, id, Activity::NoSpace),
            NodeEvent::AutoDefragStarted { .. } => {
                world.coverage.hit(Point::AutoDefragmented);
                self.check_defragments_alone(world, id);
            }
            NodeEvent::SpaceRecovered => {
                world.coverage.hit(Point::AlarmCleared);
                self.check_below_quota(world, id);
            }
            NodeEvent::CompactionFinished { .. } => world.stats.compactions += 1,
            NodeEvent::DatabaseRepaired { .. } => {
                let Some(member) = self.members.get_mut(&id) else { return };
                member.is_suspect = false;
                let was_lost = member.process.as_ref().is_some_and(|process| process.before_repair.is_some());
                world.coverage.add(Point::DatabaseRepaired, u64::from(was_lost));
            }
            NodeEvent::LogEntryDiscarded { index, .. } => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.durable.discarded(*index);
                }
            }
            NodeEvent::LogEntryUnavailable(_) => {
                if let Some(process) = self.members.process_mut(id) {
                    process.is_unrepairable = true;
                }
            }
            _ => {}
        }
    }

    /// Checks that no other member is defragmenting automatically. A removed member no longer counts for the leader,
    /// so the check ends with the first membership change.
    fn check_defragments_alone(&self, world: &mut World, id: MemberId) {
        let mut processes = self.members.values().filter_map(|member| member.process.as_ref());
        let other = processes.find(|process| process.member != id && process.node.is_auto_defragmenting());
        if let Some(other) = other.filter(|_| world.stats.membership_changes == 0) {
            world.fail(Rule::Upkeep.violated(format!("{id:x} and {:x} defragment together", other.member)));
        }
    }

    /// Checks that a leader that clears NOSPACE has at least a twentieth of its quota free.
    fn check_below_quota(&self, world: &mut World, id: MemberId) {
        let in_use = self.members.process(id).map_or(0, |process| process.node.status().db_size_in_use);
        if world.options.quota_bytes.is_some_and(|quota| in_use > quota - quota / 20) {
            world.fail(Rule::Upkeep.violated(format!("{id:x} clears NOSPACE with {in_use} bytes in use")));
        }
    }
}

/// Returns the number that represents an output's kind in the trace hash.
fn trace_code(output: &Output) -> u64 {
    match output {
        Output::Append { .. } => 0,
        Output::Send { .. } => 1,
        Output::SendSnapshot { .. } => 2,
        Output::Reply { .. } => 3,
        Output::StartRead { .. } => 4,
        Output::Watch { .. } => 5,
        Output::CloseWatch { .. } => 6,
        Output::Flush { .. } => 7,
        Output::Compact { .. } => 8,
        Output::Defragment => 9,
        Output::InstallSnapshot => 10,
        Output::DiscardSnapshot => 11,
        Output::ReleaseLog { .. } => 12,
        Output::SetPeer { .. } => 13,
        Output::RemovePeer { .. } => 14,
        Output::Event(_) => 15,
        Output::Fatal(_) => 16,
        Output::Repair { .. } => 17,
        Output::StartJob { .. } => 18,
        Output::Auth(_) => 19,
        Output::SetRelay { .. } => 30,
        Output::SetProtocol { .. } => 31,
    }
}
