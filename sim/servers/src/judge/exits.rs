//! Decides whether a server may exit by itself. A fault must explain the exit, and the error must fit that fault.

use cairn_sim::judge::{Harm, Standing};

use super::Excuse;

const NO_SPACE: &[&str] = &["o space left", "not enough space"];
const JOINING: &[&str] =
    &["cannot fetch cluster info", "incompatible with current running cluster", "error validating peerURLs"];
const BOOTSTRAPPED: &[&str] = &["already been bootstrapped"];
const REMOVED: &[&str] = &["removed"];
/// The words with which an error advises a replacement.
pub(crate) const REPLACEMENT: &[&str] =
    &["emove this member", "remove member", "eplace this member", "eplace the member"];
/// The words with which an error advises to move a member's remaining files away, so that the member heals.
pub(crate) const HEALING: &[&str] = &["heal this one"];
const HEALING_FLAGS: &[&str] = &["--initial-cluster-state=existing heals this member"];
const RECOVERY: &[&str] = &["cairnctl salvage", "estore a snapshot"];

/// What had happened to a member when its server exited.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Circumstances {
    pub(crate) standing: Standing,
    pub(crate) harm: Harm,
    /// The member has served an audit with this data directory.
    pub(crate) has_served: bool,
    /// The member has the flags of a member that joins.
    pub(crate) joins: bool,
    pub(crate) joins_etcd_as_voter: bool,
    /// The member was started with `--force-new-cluster`.
    pub(crate) is_forced: bool,
    /// The member's files may know of no other voter.
    pub(crate) may_be_alone: bool,
    /// A file operation of this process has failed.
    pub(crate) had_failure: bool,
    /// The volume has been short of space while this process ran.
    pub(crate) lacked_space: bool,
}

/// Returns the excuse for an exit, or `None` if the exit is needless or has a wrong message.
pub(crate) fn explain(member: &Circumstances, code: i32, error: &str) -> Option<Excuse> {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
    let is_removed = matches!(member.standing, Standing::Outside | Standing::Removing);
    let is_new = member.joins && !member.has_served;
    // Until the addition is confirmed, a peer may still list the removed member that had these URLs.
    let is_unconfirmed = matches!(member.standing, Standing::Adding { .. });
    let is_damaged = member.harm != Harm::None;
    let advises_remedy = says(REPLACEMENT) || says(HEALING) || says(HEALING_FLAGS) || says(RECOVERY);
    let causes = [
        (is_removed, code == 0 || says(REMOVED) || says(BOOTSTRAPPED) || says(JOINING), Excuse::Removed),
        (member.had_failure, says(&["Input/output error"]), Excuse::FailedOperation),
        (member.harm == Harm::Wiped, advises_remedy || says(JOINING), Excuse::Wiped),
        (member.harm == Harm::Severe, advises_remedy, Excuse::BeyondRepair),
        (is_damaged && member.may_be_alone, advises_remedy, Excuse::DamagedAlone),
        (member.joins_etcd_as_voter, says(&["can join etcd only as a learner"]), Excuse::VoterBesideEtcd),
        // The recovery fails for this exit, unless its source was no intact voter.
        (member.is_forced, says(&["never joined it or was removed"]), Excuse::UnfitRemains),
        (is_new, says(JOINING), Excuse::Joining),
        (is_unconfirmed, says(BOOTSTRAPPED), Excuse::Joining),
        (member.lacked_space && (is_damaged || !member.has_served), says(NO_SPACE), Excuse::NoSpaceToStart),
    ];
    let found = causes.into_iter().find(|(has_happened, is_reported, _)| *has_happened && *is_reported);
    found.map(|(_, _, excuse)| excuse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_needs_both_a_fault_and_its_message() {
        let healthy = Circumstances { standing: Standing::Voter, has_served: true, ..Default::default() };
        let harmed = Circumstances { harm: Harm::Severe, ..healthy };
        let advice = "the log is damaged; replace this member";
        assert_eq!(explain(&harmed, 1, advice), Some(Excuse::BeyondRepair));
        assert_eq!(explain(&healthy, 1, advice), None);
        assert_eq!(explain(&harmed, 1, "invalid index"), None);
    }

    #[test]
    fn a_member_that_has_served_survives_a_full_disk() {
        let full = Circumstances {
            standing: Standing::Voter,
            has_served: true,
            lacked_space: true,
            ..Default::default()
        };
        let error = "No space left on device";
        assert_eq!(explain(&full, 1, error), None);
        let new = Circumstances { has_served: false, ..full };
        assert_eq!(explain(&new, 1, error), Some(Excuse::NoSpaceToStart));
    }
}
