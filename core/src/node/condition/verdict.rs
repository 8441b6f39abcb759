//! The verdict on a member's health. The probes, gRPC's health service, pods, `doctor` and sick peers all read it.
//!
//! Invariant: the verdict is about the member itself. Passing requests on to a peer does not improve it.

use super::{Condition, Contact, Disk, Health, Limit, Limits, Log, Need, Refer, Referral, Standing, Step};
use crate::error::Error;
use crate::referral;

/// A member's condition, and its comparison with the other voters.
#[derive(Clone, Copy, Debug)]
pub struct Verdict {
    /// The member's modes.
    pub condition: Condition,
    /// Present if other members serve better.
    pub referral: Option<Referral>,
}

impl Verdict {
    /// Returns the fault that makes this member worse than its peers.
    pub fn fault(self) -> Option<String> {
        Some(self.referral_of(Need::Alarms)?.error().to_string())
    }

    /// Returns the referral if the member cannot serve a request with this need.
    pub fn referral_of(self, need: Need) -> Option<Referral> {
        self.referral.filter(|referral| match need {
            // A member that is only behind serves, so the request's own read decides.
            Need::Alarms => referral.is_own_fault() && Some(referral.mode) != Contact::Behind.name(),
            // A member that is far behind still reaches the leader.
            Need::Renewal if self.condition.contact == Contact::FarBehind && !referral.stops_etcd => {
                referral.refer == Refer::Everything
            }
            Need::Write | Need::Read | Need::Renewal => referral.refer >= Refer::Quorum,
            Need::LocalRead | Need::Status => referral.refer == Refer::Everything,
        })
    }

    /// Like [`Self::fault`], but also names a fault that the peers share, if it keeps the member out of Raft.
    pub fn unreadiness(self) -> Option<String> {
        let duties = self.condition.duties();
        match duties.health {
            Health::Hung(stall) => Some(stall.to_string()),
            Health::Absent if self.condition.log == Log::Lost => {
                Log::Lost.name().map(|mode| referral::reason(mode).to_owned())
            }
            Health::Absent if duties.serve.has(Limit::Repair) => Some(Error::Repairing.to_string()),
            Health::Absent => Some("the member's log is damaged and not repaired yet".to_owned()),
            _ if self.condition.step == Step::Founding => {
                Some("the member is empty, and waits for every initial member to start".to_owned())
            }
            Health::Healthy | Health::Cramped | Health::Slow => self.fault(),
        }
    }

    /// Returns whether a member of etcd would have exited, so that no client would wait for it.
    pub fn stops_etcd(self) -> bool {
        self.condition.duties().health == Health::Absent || self.referral.is_some_and(|it| it.stops_etcd)
    }

    /// Returns whether the member would help to commit writes after the loss of a peer.
    pub fn adds_fault_tolerance(self) -> bool {
        let Condition { log, disk, .. } = self.condition;
        let is_writable = !self.condition.duties().serve.has(Limit::ReadOnly);
        let has_fault = self.condition.referral().is_some_and(|it| Some(it.mode) != Contact::Behind.name());
        !has_fault && is_writable && log == Log::Intact && disk == Disk::Free
    }

    /// Returns whether the member serves its clients as well as any peer could.
    pub fn has_recovered(self) -> bool {
        self.referral.is_none() && self.condition.duties().refer == Refer::Nothing
    }

    /// Returns whether a peer could serve this member's clients. The clients of a learner or of a stopped member must get
    /// that member's refusals.
    pub fn may_pass_on(self) -> bool {
        let limits = self.condition.duties().serve;
        !matches!(self.condition.contact, Contact::CutOff | Contact::NoQuorum)
            && matches!(self.condition.standing, Standing::Voter | Standing::Unlisted)
            && !limits.has(Limit::Learner)
            && !limits.has(Limit::Migration)
    }

    /// Returns whether the member accepts the requests that a sick peer passes on.
    pub fn serves_peers(self) -> bool {
        let duties = self.condition.duties();
        self.referral.is_none()
            && self.condition.standing == Standing::Voter
            && duties.serve == Limits::default()
            && duties.refer <= Refer::PassOnly
            && duties.health <= Health::Slow
    }
}
