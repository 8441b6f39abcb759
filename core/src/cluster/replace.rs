//! The steps that replace one member with another without endangering the quorum.
//!
//! The next step depends only on the member list, so an interrupted replacement resumes when it is started
//! again. The new member is identified by its peer URLs.

use crate::api::Member;
use crate::types::MemberId;
use crate::url::has_url;

/// The next step of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add the new member as a learner.
    Add,
    /// Promote the new member, once it has caught up.
    Promote(MemberId),
    /// Remove the old member.
    Remove,
    /// The old member is gone and the new member votes.
    Done,
}

/// Returns the next step in replacing `old` with a member at `peer_urls`.
///
/// `refused` means that the cluster rejected the learner because the old member is down. In that case the old
/// member is removed first.
pub fn next_step(members: &[Member], old: MemberId, peer_urls: &[String], refused: bool) -> Step {
    let is_new =
        |member: &&Member| member.id != old && member.peer_urls.iter().any(|url| has_url(peer_urls, url));
    let has_old = members.iter().any(|member| member.id == old);
    match members.iter().find(is_new) {
        None if refused && has_old => Step::Remove,
        None => Step::Add,
        Some(new) if new.is_learner => Step::Promote(new.id),
        Some(_) if has_old => Step::Remove,
        Some(_) => Step::Done,
    }
}

/// Returns whether a replacement that starts now would only remove a voter, and so lower the number of tolerated failures.
/// An interrupted replacement in a cluster of odd size leaves an even number of voters, so this is most likely a
/// repeated command in which only the old member was changed.
pub fn only_shrinks(members: &[Member], old: MemberId, peer_urls: &[String]) -> bool {
    let voters = || members.iter().filter(|member| !member.is_learner);
    next_step(members, old, peer_urls, false) == Step::Remove
        && voters().any(|member| member.id == old)
        && voters().count() % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: MemberId, is_learner: bool) -> Member {
        Member { id, peer_urls: vec![format!("http://{id}:1")], is_learner, ..Member::default() }
    }

    #[test]
    fn a_voter_of_an_odd_cluster_is_not_taken_for_the_new_member() {
        let shrinks = |size: u64, learner: u64| {
            let members: Vec<Member> = (1..=size).map(|id| member(MemberId(id), id == learner)).collect();
            only_shrinks(&members, MemberId(1), &["http://2:1".to_owned()])
        };
        assert_eq!([2, 3, 4, 5].map(|size| shrinks(size, 0)), [false, true, false, true]);
        assert_eq!([1, 2, 4].map(|learner| shrinks(4, learner)), [false, false, true]);
    }

    #[test]
    fn the_old_member_is_removed_once_the_new_one_votes_or_cannot_be_added() {
        let urls = ["http://4:1".to_owned()];
        let next = |members: &[(u64, bool)], refused| {
            let members: Vec<Member> =
                members.iter().map(|(id, learner)| member(MemberId(*id), *learner)).collect();
            next_step(&members, MemberId(3), &urls, refused)
        };
        let (one, two, old) = ((1, false), (2, false), (3, false));
        assert_eq!(next(&[one, two, old], false), Step::Add);
        assert_eq!(next(&[one, two, old, (4, true)], false), Step::Promote(MemberId(4)));
        assert_eq!(next(&[one, two, old, (4, false)], false), Step::Remove);
        assert_eq!(next(&[one, two, (4, false)], false), Step::Done);
        assert_eq!(next(&[one, two, old], true), Step::Remove);
        assert_eq!(next(&[one, two], true), Step::Add);
        assert_eq!(next(&[one, two, (4, true)], true), Step::Promote(MemberId(4)));
    }
}
