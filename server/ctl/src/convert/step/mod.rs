//! The decisions of `convert`, as pure functions of a survey.
//!
//! A replacement adds a learner, promotes it, and removes the old member. The old member leaves first if it has the new
//! member's peer URLs, or if it is down, because the cluster then refuses a learner.
//!
//! Invariants:
//! - A voter is removed only while all other voters respond, and never while it leads.
//! - A replacement takes the cluster at most one voter below its size, and is done only at that size.

#[cfg(test)]
mod tests;

use cairn_core::api::Member;
use cairn_core::types::MemberId;
use cairn_core::url::{has_url, normalize_host};
use serde::{Deserialize, Serialize};

use super::survey::{Program, Side, Survey, Surveyed};

/// The refusal of any change after the finish.
pub(super) const FINISHED: &str =
    "the cluster is not being converted; use \"member replace\", or restore a snapshot with etcd";

/// The characters that structure the value of `--initial-cluster`.
const SEPARATORS: [char; 2] = [',', '='];

/// The replacement of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replacement {
    pub(super) old: MemberId,
    pub(super) name: String,
    /// These URLs identify the new member.
    pub(super) peer_urls: Vec<String>,
    /// Empty for a shadow whose URL is unknown.
    pub(super) client_url: String,
    /// The number of voters at the end.
    pub(super) voters: usize,
    /// Whether the new member takes over the old member's peer URLs.
    pub(super) is_in_place: bool,
    /// The side for which `convert run` has stopped the host's member and moved its data away.
    pub(super) vacated_for: Option<Side>,
}

/// The next step of a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Add,
    /// The learner has to be started.
    Start(MemberId),
    /// Promote the learner, once it has caught up and is verified.
    Promote(MemberId),
    /// The new member votes, but does not serve yet, as the text says.
    AwaitService(String),
    MoveLeader(MemberId),
    /// Remove the old member.
    Remove,
    /// Remove a learner that was meant for the other side.
    Discard(MemberId),
    /// The cluster is not healthy enough for the next step, as the text says.
    Wait(String),
    Refuse(String),
    /// The text describes the new member.
    Done(String),
}

/// What follows in a conversion while no replacement is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Replace(Replacement),
    Wait(String),
    Refuse(String),
    Done,
}

/// Chooses the next replacement on the way to `side`. `size` is the number of voters that the cluster is meant to have.
pub(super) fn choose(survey: &Survey, side: Side, size: Option<usize>) -> Choice {
    if survey.is_converted() {
        return if side == Side::Cairn { Choice::Done } else { Choice::Refuse(FINISHED.to_owned()) };
    }
    if let Err(why) = survey.check_voters(None) {
        return Choice::Wait(why);
    }
    let (voters, learners) = (survey.voters().count(), survey.learners().collect::<Vec<_>>());
    let learner = match learners[..] {
        [learner] if learner.side() == Some(side) => Some(&learner.member),
        _ => None,
    };
    // A stopped member goes first, and the leader last, which saves changes of the leader.
    let old = survey.voters().filter(|it| it.side() != Some(side)).min_by_key(|it| {
        let shares_host = learner.is_some_and(|new| same_host(&new.peer_urls, &it.member.peer_urls));
        (it.program != Program::Stopped, !shares_host, it.member.id == survey.leader)
    });
    let replacement = |old: MemberId, new: &Member, voters| Replacement {
        old,
        name: new.name.clone(),
        peer_urls: new.peer_urls.clone(),
        client_url: new.client_urls.first().cloned().unwrap_or_default(),
        voters,
        is_in_place: old == new.id,
        vacated_for: None,
    };
    let chosen = match (learner, old.map(|old| &old.member)) {
        // An interrupted replacement has already removed its member.
        (Some(new), _) if size.unwrap_or(voters | 1) == voters + 1 => {
            return Choice::Replace(replacement(MemberId::NONE, new, voters + 1));
        }
        (Some(new), Some(old)) => Ok(Choice::Replace(replacement(old.id, new, voters))),
        (None, None) if side == Side::Etcd => Ok(Choice::Done),
        (_, None) => survey.check_no_learner().map(|()| Choice::Done),
        (None, Some(old)) => {
            survey.check_no_learner().map(|()| Choice::Replace(replacement(old.id, old, voters)))
        }
    };
    chosen.and_then(|choice| survey.check_size(size).map(|()| choice)).unwrap_or_else(Choice::Refuse)
}

/// Returns the host in the first of `urls`.
pub(super) fn host(urls: &[String]) -> &str {
    let url = urls.first().map_or("", String::as_str);
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

fn same_host(a: &[String], b: &[String]) -> bool {
    normalize_host(host(a)) == normalize_host(host(b))
}

impl Replacement {
    fn has_new_urls(&self, member: &Member) -> bool {
        member.peer_urls.iter().any(|url| has_url(&self.peer_urls, url))
    }

    pub(super) fn new_member<'a>(&self, survey: &'a Survey) -> Option<&'a Surveyed> {
        survey.members.iter().find(|it| it.member.id != self.old && self.has_new_urls(&it.member))
    }

    /// Returns whether this replacement has changed the members, and has to change them again.
    pub(super) fn is_open(&self, survey: &Survey) -> bool {
        match (survey.find(self.old), self.new_member(survey)) {
            (Some(_), new) => new.is_some(),
            (None, Some(new)) => new.member.is_learner,
            (None, None) => survey.voters().count() < self.voters,
        }
    }

    /// Returns whether the old member's removal, which may be under way, still fits the cluster and the way to `side`.
    pub(super) fn is_due(&self, survey: &Survey, side: Side) -> bool {
        let fits = |old: &Surveyed| old.side() != Some(side) && self.has_new_urls(&old.member);
        survey.find(self.old).is_some_and(fits)
            && survey.learners().next().is_none()
            && survey.voters().count() == self.voters
    }

    /// Returns a member that has other peer URLs, but that a stop of the replacement's host would hit.
    fn occupant<'a>(&self, survey: &'a Survey) -> Option<&'a Surveyed> {
        survey.members.iter().filter(|it| !self.has_new_urls(&it.member)).find(
            |Surveyed { member, .. }| {
                member.id == self.old
                    || has_url(&member.client_urls, &self.client_url)
                    || member.name == self.name && same_host(&member.peer_urls, &self.peer_urls)
            },
        )
    }

    /// Checks a replacement that the operator has described, and determines the cluster's size. `open` is the open
    /// replacement of the plan file, and `is_removed` confirms an old member that the cluster does not have.
    pub(super) fn admit(
        mut self,
        survey: &Survey,
        open: Option<&Self>,
        is_removed: bool,
    ) -> Result<Self, String> {
        if survey.is_converted() {
            return Err(FINISHED.to_owned());
        }
        let (old, new, voters) = (survey.find(self.old), self.new_member(survey), survey.voters().count());
        match new {
            Some(new) if !new.member.name.is_empty() && new.member.name != self.name => {
                return Err(format!("{new}, and has the peer URLs that were given for {:?}", self.name));
            }
            Some(_) => {}
            None => survey.check_no_learner()?,
        }
        if let Some(old) = old.filter(|old| old.member.is_learner) {
            return Err(format!("{old}; give the ID of a voter"));
        }
        self.is_in_place = old.is_some_and(|old| self.has_new_urls(&old.member));
        self.voters = match open {
            Some(open) if open.old == self.old => {
                self.is_in_place |= open.is_in_place && open.peer_urls == self.peer_urls;
                open.voters
            }
            Some(open) if open.voters != voters => {
                return Err(format!(
                    "the replacement of member {:x} by {:?} is open; \"convert plan\" shows how to complete it",
                    open.old, open.name
                ));
            }
            _ if old.is_some() || new.is_some_and(|new| !new.member.is_learner) => voters,
            // An earlier command may have removed the member, but that usually leaves an even number of voters.
            _ if is_removed || voters.is_multiple_of(2) => voters + 1,
            _ => {
                return Err(format!(
                    "the cluster has no member {:x}; add --removed if it has been removed",
                    self.old
                ));
            }
        };
        match self.next(survey) {
            Step::Wait(why) | Step::Refuse(why) => Err(why),
            _ => Ok(self),
        }
    }

    /// Like [`Self::next`], for a new member that must run the program of `side`.
    pub(super) fn next_towards(&self, survey: &Survey, side: Side) -> Step {
        let new = self.new_member(survey);
        if let Some(occupant) = self.occupant(survey).filter(|_| self.is_in_place && new.is_none()) {
            return Step::Refuse(format!(
                "{occupant}, and a stop of {:?} could hit that member; delete the plan file if it is outdated, or use \
                 \"convert replace\"",
                self.name
            ));
        }
        match new.filter(|new| new.member.is_learner) {
            // An unstarted learner's host may still run the old member, or a program of the other side.
            Some(new) if self.is_in_place && new.side().or(self.vacated_for) != Some(side) => {
                Step::Discard(new.member.id)
            }
            Some(new) if new.side().is_some_and(|found| found != side) => {
                Step::Refuse(format!("{new} that does not run {side}; remove it"))
            }
            _ => self.next(survey),
        }
    }

    pub(super) fn next(&self, survey: &Survey) -> Step {
        let (old, new) = (survey.find(self.old), self.new_member(survey));
        if survey.is_converted() {
            return Step::Refuse(FINISHED.to_owned());
        }
        match new {
            Some(new) if !new.member.is_learner => return self.complete(survey, new),
            Some(new) if new.member.name.is_empty() => return Step::Start(new.member.id),
            None if self.name.contains(SEPARATORS) => {
                let name = &self.name;
                return Step::Refuse(format!(
                    "the name {name:?} does not fit into --initial-cluster; give \"convert replace\" another name"
                ));
            }
            _ => {}
        }
        if let Err(why) = self.check_others(survey) {
            return Step::Wait(why);
        }
        match (old, new) {
            (Some(old), None) if old.is_absent() || self.has_new_urls(&old.member) => self.remove(survey),
            (_, None) => Step::Add,
            (Some(old), Some(new))
                if old.is_absent() && new.side() == Some(Side::Cairn) && !survey.has_etcd() =>
            {
                Step::Wait(format!(
                    "{old}, and may be the last member of etcd to compare with; start it, or run \"member remove {:x}\"",
                    self.old
                ))
            }
            (_, Some(new)) => Step::Promote(new.member.id),
        }
    }

    /// Checks the voters that stay. None of them can be replaced while this replacement is open.
    fn check_others(&self, survey: &Survey) -> Result<(), String> {
        match survey.voters().find(|it| it.is_absent() && it.member.id != self.old) {
            Some(absent) if self.is_open(survey) => Err(format!(
                "{absent}; start it, or run \"member remove {:x}\" and replace it afterwards",
                absent.member.id
            )),
            _ => survey.check_voters(Some(self.old)),
        }
    }

    /// Returns the value of `--initial-cluster` for the learner `id`. That value merges members with one name, and only
    /// the learner's own name matters, so another member's ID stands in for a name that is ambiguous.
    pub(super) fn initial_cluster(&self, survey: &Survey, id: MemberId) -> String {
        let name_of = |member: &Member| if member.id == id { self.name.clone() } else { member.name.clone() };
        let entries = survey.members.iter().flat_map(|Surveyed { member, .. }| {
            let mut name = name_of(member);
            let is_shared = survey.members.iter().filter(|it| name_of(&it.member) == name).count() > 1;
            if member.id != id && (is_shared || name.contains(SEPARATORS)) {
                name = format!("{:x}", member.id);
            }
            member.peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        entries.collect::<Vec<_>>().join(",")
    }

    /// Returns the step that follows once the new member votes.
    fn complete(&self, survey: &Survey, new: &Surveyed) -> Step {
        let has_old = survey.find(self.old).is_some();
        if has_old && survey.voters().count() <= self.voters {
            return Step::Refuse(format!(
                "the member with these peer URLs already votes, so the cluster would only lose a voter; give the name and the \
                 URLs of a new member, or run \"member remove {:x}\" if that is intended",
                self.old
            ));
        }
        match &new.program {
            Program::Unknown(_) => Step::AwaitService(new.to_string()),
            Program::Stopped => Step::Refuse(new.to_string()),
            _ if has_old => self.check_others(survey).map_or_else(Step::Wait, |()| self.remove(survey)),
            _ => self.check_size(survey).unwrap_or_else(|| Step::Done(new.to_string())),
        }
    }

    fn remove(&self, survey: &Survey) -> Step {
        // A leader of Cairn would soon hand over to etcd.
        let others = survey.voters().filter(|it| it.serves() && it.member.id != self.old);
        let Some(successor) = others.max_by_key(|it| it.side() == Some(Side::Etcd)) else {
            let text = "the only member cannot leave first; give the new member other ports or another host";
            let is_alone = survey.voters().count() == 1;
            return Step::Refuse(
                if is_alone { text } else { "no other member serves; replace those first" }.into(),
            );
        };
        let leads = survey.leader == self.old;
        self.check_size(survey).unwrap_or(if leads {
            Step::MoveLeader(successor.member.id)
        } else {
            Step::Remove
        })
    }

    fn check_size(&self, survey: &Survey) -> Option<Step> {
        let (voters, size) = (survey.voters().count(), self.voters);
        let text = format!("the cluster has {voters} voters instead of {size}; add the missing member first");
        (voters < size).then_some(Step::Refuse(text))
    }
}
