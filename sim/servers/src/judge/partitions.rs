//! Recognises partitions that need no relay, in which every member of the majority must serve.

use cairn_sim::judge::{Effect, Situation};

/// Returns an equivalent situation without cut links, in which the members outside the largest group are down. Returns
/// `None` if the links do not split the members into separate groups.
pub(crate) fn without_minorities(situation: &Situation) -> Option<Situation> {
    let members = situation.members();
    let group = |host: usize| {
        let reached = members.iter().copied().filter(|peer| !situation.has(host, Effect::CutTo(*peer)));
        Vec::from_iter(reached)
    };
    if members.iter().any(|host| group(*host).into_iter().any(|peer| group(peer) != group(*host))) {
        return None;
    }
    let votes =
        |group: &Vec<usize>| group.iter().filter(|host| situation.standings[**host].may_vote()).count();
    let largest = members.iter().map(|host| group(*host)).max_by_key(votes)?;
    let mut simpler = situation.clone();
    // Cuts that involve a proxy remain, so that such a situation is not calm.
    let is_member = |host: &usize| members.contains(host);
    simpler
        .effects
        .retain(|(from, effect)| !matches!(effect, Effect::CutTo(to) if is_member(from) && is_member(to)));
    let outside = members.iter().filter(|host| !largest.contains(host));
    simpler.effects.extend(outside.map(|host| (*host, Effect::Down)));
    Some(simpler)
}

#[cfg(test)]
mod tests {
    use cairn_sim::judge::Standing;

    use super::*;

    fn serving(cuts: &[(usize, usize)]) -> Option<Vec<usize>> {
        let mut situation = Situation::default();
        situation.standings[..3].fill(Standing::Voter);
        situation.effects.extend(cuts.iter().map(|(from, to)| (*from, Effect::CutTo(*to))));
        Some(without_minorities(&situation)?.promise()?.hosts)
    }

    #[test]
    fn only_separate_groups_are_simplified() {
        assert_eq!(serving(&[(0, 1), (1, 0), (0, 2), (2, 0)]), Some(vec![1, 2]));
        assert_eq!(serving(&[(0, 1), (1, 0)]), None);
        assert_eq!(serving(&[(0, 1), (0, 2)]), None);
    }
}
