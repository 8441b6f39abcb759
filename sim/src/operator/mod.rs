//! The simulated operator. It changes the membership, starts added members, stops removed members, replaces
//! damaged members, disarms alarms, and performs rolling upgrades and conversions from etcd.

mod compression;
mod conversion;
pub(crate) mod health;
pub(crate) mod membership;
mod upgrade;

use cairn_core::api::{AlarmAction, AlarmKind, AlarmMember, AlarmRequest, Request};
use cairn_core::backend::Batch;
use cairn_core::node::{Input, Status};
use cairn_core::wal::LogStart;

pub(crate) use self::membership::{add_request, change_once, change_randomly};
use crate::clients::Requests;
use crate::cluster::{Cluster, Members};
use crate::coverage::{Activity, Point};
use crate::judge::Excuse;
use crate::model::Model;
use crate::time::{MS, SECOND};
use crate::world::{Event, World};

const RECONCILE_INTERVAL: u64 = 500 * MS;

/// Periodically inspects the cluster and brings it back to its intended state.
#[derive(Debug)]
pub struct Operator {
    /// When the operator last worked on replacing a damaged member.
    pub(crate) last_replacement: u64,
}

impl Operator {
    /// Creates the operator and schedules its first steps.
    pub(crate) fn start(world: &mut World) -> Self {
        world.schedule(RECONCILE_INTERVAL, Event::Reconcile);
        if world.options.membership_changes {
            world.schedule(SECOND, Event::ChangeMembership);
        }
        Self { last_replacement: 0 }
    }

    /// Runs one inspection and schedules the next.
    pub(crate) fn reconcile(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        requests: &mut Requests,
        model: &Model,
    ) {
        if let Some(status) = newest_status(&cluster.members) {
            stop_removed_members(world, &mut cluster.members, &status);
            start_added_members(world, cluster, model, &status);
            health::inspect_damaged_members(world, cluster);
            if world.options.members > 1 {
                self.replace_broken_members(world, cluster, requests, &status);
            }
            disarm_alarms(world, cluster, requests, &status);
            compression::advance(world, cluster, requests, &status);
        }
        upgrade::advance(world, cluster, requests);
        conversion::advance(world, cluster, requests);
        world.schedule(RECONCILE_INTERVAL, Event::Reconcile);
    }

    /// Takes the next step of a replacement, as the error messages advise: remove the broken member, add a
    /// learner, and promote the learner.
    fn replace_broken_members(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        requests: &mut Requests,
        status: &Status,
    ) {
        let broken: Vec<_> =
            cluster.members.current().filter(|member| member.broken).map(|member| member.id).collect();
        for &id in &broken {
            self.last_replacement = world.now;
            if status.members.iter().any(|member| member.id == id) {
                membership::request_change(world, cluster, requests, Request::MemberRemove { id });
            }
        }
        if world.options.membership_changes || !broken.is_empty() {
            return;
        }
        let request = match status.members.iter().find(|member| member.is_learner) {
            Some(learner) => Request::MemberPromote { id: learner.id },
            None if status.members.len() < world.options.members => {
                membership::add_request(1, world.next_id(), true)
            }
            None => return,
        };
        self.last_replacement = world.now;
        membership::request_change(world, cluster, requests, request);
    }
}

/// Returns the status with the highest applied index. A member that knows of its own removal is ignored: it
/// may be the only one that knows, and must not be stopped before the others can do without it.
fn newest_status(members: &Members) -> Option<Status> {
    let statuses = members.statuses().into_values();
    statuses
        .filter(|status| !status.removed_members.contains(&status.member_id))
        .max_by_key(|status| status.applied)
}

fn stop_removed_members(world: &mut World, members: &mut Members, status: &Status) {
    for id in &status.removed_members {
        let Some(member) = members.get_mut(id).filter(|member| !member.removed) else { continue };
        world.coverage.add(Point::MemberReplaced, u64::from(member.broken));
        match &member.process {
            // The member may never see its removal in the log. It learns of it when a peer rejects its
            // connection.
            Some(process) if world.fault_rng.chance(1, 8) => {
                world.schedule(0, Event::Feed { member: *id, boot: process.boot, input: Input::Removed });
            }
            Some(_) => {}
            None => member.removed = true,
        }
    }
}

fn start_added_members(world: &mut World, cluster: &mut Cluster, model: &Model, status: &Status) {
    for member in &status.members {
        if !cluster.members.contains_key(&member.id)
            && (!world.faults_enabled || world.fault_rng.chance(1, 2))
        {
            let name = format!("joined{}", cluster.members.len());
            cluster.create(world, model, member.id, name, &Batch::default(), LogStart::default());
            // Damage waits for the learner's snapshot, because the voters do not know the learner durably yet.
            if member.is_learner && world.options.damage {
                world.coverage.excuse(Excuse::NewLearner);
            } else if member.is_learner {
                cluster.note_activity(world, member.id, Activity::Learning);
            }
        }
    }
}

/// Disarms all alarms: sometimes while faults are injected, and afterwards unless the leader must do that.
fn disarm_alarms(world: &mut World, cluster: &mut Cluster, requests: &mut Requests, status: &Status) {
    if world.faults_enabled && !world.fault_rng.chance(1, 8) {
        return;
    }
    for alarm in &status.alarms {
        let ends_itself = *alarm == AlarmMember::FULL_DISKS
            || alarm.alarm == AlarmKind::NoSpace && world.options.disarms_itself();
        if ends_itself && !world.faults_enabled {
            continue;
        }
        let request = AlarmRequest {
            action: AlarmAction::Deactivate,
            member_id: alarm.member_id,
            alarm: Some(alarm.alarm),
        };
        if let Some(id) = cluster.members.pick_running(&mut world.fault_rng) {
            requests.send_as_operator(world, cluster, id, Request::Alarm(request));
        }
    }
}
