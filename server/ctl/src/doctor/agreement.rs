//! Decides whether the views of several endpoints with one cluster ID describe one cluster.
//!
//! Views differ for a while after an election or a change of the membership. They conflict only if no delay can explain both.

use cairn_diagnosis::{Cluster, Member, Relation, Report};

/// The cluster as the member at one URL sees it.
#[derive(Clone)]
pub(super) struct View {
    pub(super) url: String,
    pub(super) cluster: Cluster,
    /// Whether the member has listed the membership. Otherwise its metrics may name only some peers.
    pub(super) has_membership: bool,
    pub(super) start_time: Option<f64>,
}

/// Returns the position of the view that knows most, and is most current.
pub(super) fn reference(views: &[View]) -> Option<usize> {
    let rank = |view: &View| {
        let progress = view.report().map(|report| (report.applied, report.has_leader()));
        (view.has_voters(), view.has_membership, progress)
    };
    (0..views.len()).max_by_key(|at| rank(&views[*at]))
}

/// Returns, for each view, why it cannot be merged with the [`reference()`].
pub(super) fn conflicts(views: &[View]) -> Vec<Option<(Relation, String)>> {
    let Some(reference) = reference(views).map(|at| &views[at]) else { return Vec::new() };
    let conflict = |view: &View| {
        let first =
            [reference].into_iter().chain(views).find(|it| it.cluster.member == view.cluster.member)?;
        if view.start_time.zip(first.start_time).is_some_and(|(own, other)| own != other) {
            let why =
                format!("Another process at {} has the same member ID {}.", first.url, view.cluster.member);
            return Some((Relation::OtherSide, why));
        }
        relation(view, reference)
            .map(|relation| (relation, format!("{} {}", view.describe(), reference.describe())))
    };
    views.iter().map(conflict).collect()
}

fn relation(view: &View, reference: &View) -> Option<Relation> {
    let has_own_leader = view.leader().is_some() && view.leader() != reference.leader();
    if !reference.lists(view) {
        let has_other_leader = view.has_leader() && (view.leader().is_none() || has_own_leader);
        let is_complete = reference.has_membership && reference.has_voters();
        return match (has_other_leader, is_complete) {
            (true, _) if is_complete || reference.has_leader() => Some(Relation::OtherSide),
            (false, true) => Some(Relation::Outsider),
            _ => None,
        };
    }
    // A term has one leader. The term 0 is unknown.
    let shares_term = view.term() > 0 && view.term() == reference.term() && reference.leader().is_some();
    let excludes_reference = view.has_voters() && !view.lists(reference);
    (has_own_leader && (shares_term || excludes_reference)).then_some(Relation::OtherSide)
}

impl View {
    fn report(&self) -> Option<&Report> {
        self.cluster.find(&self.cluster.member)?.report.as_ref()
    }

    fn has_leader(&self) -> bool {
        self.report().is_some_and(Report::has_leader)
    }

    /// Returns the leader's ID, which a follower's metrics lack.
    fn leader(&self) -> Option<&str> {
        self.report().filter(|report| report.has_leader())?.leader.as_deref()
    }

    fn term(&self) -> u64 {
        self.report().map_or(0, |report| report.term)
    }

    /// A member that waits for the cluster's data lists only itself, as a learner.
    fn has_voters(&self) -> bool {
        self.cluster.members.iter().any(|member| !member.learner)
    }

    fn lists(&self, other: &Self) -> bool {
        self.cluster.find(&other.cluster.member).is_some()
    }

    fn describe(&self) -> String {
        let mut names: Vec<&str> = self.cluster.members.iter().map(Member::label).collect();
        names.sort_unstable();
        let leader = match self.leader() {
            Some(id) => format!("the leader {}", self.cluster.find(id).map_or(id, Member::label)),
            None if self.has_leader() => "a leader".to_owned(),
            None => "no leader".to_owned(),
        };
        format!("{} has {leader}, and lists {}.", self.url, names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Parses `OWN MEMBERS LEADER TERM APPLIED`. A learner has a capital, and the leader `?` is known only from metrics.
    fn view(text: &str) -> View {
        let words: Vec<&str> = text.split(' ').collect();
        let [term, applied] = [3, 4].map(|at| words[at].parse::<u64>().unwrap());
        let report =
            json!({ "leader": (words[2] != "?").then_some(words[2]), "term": term, "applied": applied });
        let members = words[1].chars().map(|letter| {
            let id = letter.to_lowercase().to_string();
            json!({ "id": id, "learner": letter.is_uppercase(), "report": (id == words[0]).then_some(&report) })
        });
        let cluster = json!({ "member": words[0], "members": members.collect::<Vec<_>>() });
        let cluster = serde_json::from_value(cluster).unwrap();
        View {
            url: words[0].to_owned(),
            cluster,
            has_membership: words.get(5) != Some(&"metrics"),
            start_time: None,
        }
    }

    fn outline(views: &[View]) -> String {
        let conflicts = views.iter().zip(conflicts(views));
        let mut found: Vec<_> =
            conflicts.filter_map(|(view, it)| Some(format!("{}:{:?}", view.url, it?.0))).collect();
        found.sort();
        found.join(" ")
    }

    #[test]
    fn views_conflict_only_if_no_delay_explains_them_in_either_order() {
        for (what, texts, expected) in [
            ("an election", ["a abc a 2 9", "b abc b 3 10"], ""),
            ("a lagging member", ["a abcD a 2 9", "b abc a 2 5"], ""),
            ("a new member that is ahead", ["d abcD a 2 9", "b abc a 2 5"], ""),
            ("a member that is cut off", ["d abcd d 3 9", "b abc 0 2 5"], ""),
            ("a member without data", ["a abc a 2 9", "c C 0 0 0"], ""),
            ("members that have not met", ["a a 0 0 5 metrics", "b b 0 0 4 metrics"], ""),
            ("a forced member", ["a abc a 2 9", "c c c 3 8"], "c:OtherSide"),
            ("a forced member that is ahead", ["a abc b 2 8", "c c c 3 9"], "a:OtherSide"),
            ("a forced member beside no quorum", ["a abc 0 2 9", "c c c 3 8"], "c:OtherSide"),
            ("a split without a login", ["a abc ? 2 9 metrics", "c c c 3 8 metrics"], "c:OtherSide"),
            ("the same from the other side", ["a abc ? 2 8 metrics", "c c c 3 9 metrics"], "a:OtherSide"),
            ("two leaders of one term", ["a abc a 2 9", "b abc b 2 8"], "b:OtherSide"),
            ("a member that was left behind", ["a abc 0 2 8", "c c c 3 9"], "a:Outsider"),
            ("a removed member", ["a ab a 2 9", "c abC 0 2 9"], "c:Outsider"),
        ] {
            let mut views = texts.map(view);
            assert_eq!(outline(&views), expected, "{what}");
            views.reverse();
            assert_eq!(outline(&views), expected, "{what}, reversed");
        }
    }

    #[test]
    fn two_urls_of_one_member_must_lead_to_one_process() {
        let started = |time| View { start_time: time, ..view("a a a 2 9") };
        assert_eq!(outline(&[Some(1.0), Some(1.0), None].map(started)), "");
        assert_eq!(outline(&[Some(1.0), Some(2.0)].map(started)), "a:OtherSide");
    }
}
