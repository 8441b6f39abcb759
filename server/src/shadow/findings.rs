//! What earlier comparisons have found, and later comparisons must clear up.
//!
//! Invariant: a member that has differed counts as differing until a comparison that covers as much agrees with that same
//! member, or until the member leaves. A restart loses the differences, so the shadow then looks for them again.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::api::Member;
use cairn_core::types::MemberId;
use cairn_datadir::shadow::compare::Doubt;

use super::compare::Kind;
use crate::metrics::Problem;

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The members that differ from the shadow, and whether only a snapshot can show that difference.
    dissenters: BTreeMap<MemberId, bool>,
    /// The shadow's password hashes whose difference from a member's is explained, with their users.
    explained: BTreeSet<(String, u32)>,
    /// After a restart, the members that have agreed since, and whether a snapshot has shown that.
    agreed_since_restart: Option<BTreeMap<MemberId, bool>>,
}

impl Findings {
    pub(super) fn new(has_restarted: bool) -> Self {
        Self { agreed_since_restart: has_restarted.then(BTreeMap::new), ..Self::default() }
    }

    /// Forgets the members that have left.
    pub(super) fn retain(&mut self, voters: &[Member]) {
        self.dissenters.retain(|id, _| voters.iter().any(|voter| voter.id == *id));
    }

    /// Returns whether a comparison must include `member`, even if another member agrees.
    pub(super) fn must_ask(&self, member: MemberId, kind: Kind) -> bool {
        let may_have_differed = self.agreed_since_restart.as_ref().is_some_and(|agreed| match kind {
            Kind::Changes { .. } => false,
            Kind::Hash => !agreed.contains_key(&member),
            Kind::Snapshot => agreed.get(&member) != Some(&true),
        });
        may_have_differed || self.dissenters.contains_key(&member)
    }

    /// Returns the problem that keeps every comparison from passing.
    pub(super) fn dissent(&self) -> Option<Problem> {
        self.dissenters.keys().next().copied().map(dissent_of)
    }

    pub(super) fn differs(&mut self, member: MemberId, kind: Kind) -> Problem {
        *self.dissenters.entry(member).or_default() |= matches!(kind, Kind::Snapshot);
        dissent_of(member)
    }

    pub(super) fn agrees(&mut self, member: MemberId, kind: Kind) {
        if let Some(agreed) = &mut self.agreed_since_restart
            && !matches!(kind, Kind::Changes { .. })
        {
            *agreed.entry(member).or_default() |= matches!(kind, Kind::Snapshot);
        }
        self.dissenters.retain(|id, needs_snapshot| match kind {
            _ if *id != member => true,
            Kind::Changes { .. } => true,
            Kind::Hash => *needs_snapshot,
            Kind::Snapshot => false,
        });
    }

    /// Returns the doubts that remain after a comparison with one more member, if any.
    ///
    /// A password that etcd 3.4 has set has its own salt on each member, also after an upgrade. A hash is therefore in doubt
    /// only if all members have the same other hash, and `salts_differ` is false.
    pub(super) fn narrow(
        &mut self,
        earlier: Option<BTreeSet<Doubt>>,
        found: BTreeSet<Doubt>,
        salts_differ: bool,
    ) -> Option<BTreeSet<Doubt>> {
        let earlier = earlier.unwrap_or_else(|| found.clone());
        let explained =
            earlier.union(&found).filter(|it| salts_differ || earlier.contains(it) != found.contains(it));
        self.explained.extend(explained.map(|doubt| (doubt.user.clone(), doubt.ours)));
        let remaining =
            found.into_iter().filter(|doubt| !self.explained.contains(&(doubt.user.clone(), doubt.ours)));
        Some(remaining.collect()).filter(|remaining: &BTreeSet<_>| !remaining.is_empty())
    }
}

fn dissent_of(member: MemberId) -> Problem {
    Problem::lasting(format!(
        "the shadow differs from member {member:x}, but too few members have confirmed that; start any member that is down, \
         or replace that member if the shadow's log says that etcd's members disagree"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_member_can_clear_a_difference() {
        let (mut findings, changes) = (Findings::default(), Kind::Changes { after: 1, until: 2 });
        for (found_by, too_weak, cleared_by) in [
            (changes, changes, Kind::Hash),
            (Kind::Hash, changes, Kind::Snapshot),
            (Kind::Snapshot, Kind::Hash, Kind::Snapshot),
        ] {
            findings.differs(MemberId(1), found_by);
            findings.agrees(MemberId(2), Kind::Snapshot);
            findings.agrees(MemberId(1), too_weak);
            assert!(findings.dissent().is_some(), "{found_by:?}");
            findings.agrees(MemberId(1), cleared_by);
            assert!(findings.dissent().is_none(), "{found_by:?}");
        }
        findings.differs(MemberId(1), Kind::Snapshot);
        findings.retain(&[]);
        assert!(findings.dissent().is_none());
    }

    #[test]
    fn a_restart_compares_with_each_member_once() {
        let asked = |findings: &Findings| {
            [Kind::Hash, Kind::Snapshot].map(|kind| findings.must_ask(MemberId(1), kind))
        };
        assert_eq!(asked(&Findings::new(false)), [false, false]);
        let mut findings = Findings::new(true);
        findings.agrees(MemberId(2), Kind::Snapshot);
        findings.agrees(MemberId(1), Kind::Changes { after: 1, until: 2 });
        assert_eq!(asked(&findings), [true, true]);
        findings.agrees(MemberId(1), Kind::Hash);
        assert_eq!(asked(&findings), [false, true]);
        findings.agrees(MemberId(1), Kind::Snapshot);
        assert_eq!(asked(&findings), [false, false]);
    }

    #[test]
    fn a_password_is_in_doubt_while_all_members_have_the_same_other_hash() {
        let doubt = |ours, theirs| BTreeSet::from([Doubt { user: "ann".to_owned(), ours, theirs }]);
        let mut findings = Findings::default();
        let first = findings.narrow(None, doubt(1, 2), false);
        assert_eq!(findings.narrow(first.clone(), doubt(1, 2), false), Some(doubt(1, 2)));
        assert_eq!(findings.narrow(first.clone(), doubt(1, 3), false), None);
        // The explanation lasts, but only for that hash.
        assert_eq!(findings.narrow(None, doubt(1, 2), false), None);
        assert_eq!(findings.narrow(None, doubt(4, 2), false), Some(doubt(4, 2)));
        assert_eq!(findings.narrow(None, doubt(4, 2), true), None);
        assert_eq!(Findings::default().narrow(first, BTreeSet::new(), false), None);
    }
}
