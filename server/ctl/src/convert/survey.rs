//! What each member of a cluster runs at one moment, and the checks that need nothing else.

use std::fmt;

use cairn_core::api::Member;
use cairn_core::error::Error;
use cairn_core::types::{ClusterId, MemberId};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::printable;

/// The two ends of a conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Side {
    Cairn,
    Etcd,
}

/// What a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Etcd {
        version: String,
        is_downgrading: bool,
    },
    Cairn {
        in_transition: bool,
    },
    /// A Cairn voter that differs from etcd. It votes, but serves no clients.
    Stopped,
    /// The member is a learner or does not respond, as the text says.
    Unknown(String),
}

#[derive(Clone, Debug)]
pub(super) struct Surveyed {
    pub(super) member: Member,
    pub(super) program: Program,
}

/// The members of a cluster at one moment.
#[derive(Clone, Debug)]
pub(super) struct Survey {
    pub(super) cluster: ClusterId,
    pub(super) members: Vec<Surveyed>,
    /// The leader that most recently claimed that role, or 0.
    pub(super) leader: MemberId,
}

/// Returns the numbers with which a version begins.
pub(super) fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect()
}

impl Side {
    /// Returns the name of the program's binary.
    pub(super) fn binary(self) -> &'static str {
        if self == Self::Cairn { "cairn" } else { "etcd" }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Cairn { "Cairn" } else { "etcd" })
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Etcd { version, .. } => write!(f, "runs etcd {}", printable(version)),
            Self::Cairn { .. } => f.write_str("runs Cairn"),
            Self::Stopped => f.write_str("runs Cairn, and has stopped serving"),
            Self::Unknown(why) => f.write_str(&printable(why)),
        }
    }
}

impl fmt::Display for Surveyed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.member.name.is_empty() { "unstarted" } else { &self.member.name };
        write!(f, "member {:x} ({}) {}", self.member.id, printable(name), self.program)
    }
}

impl Surveyed {
    pub(super) fn serves(&self) -> bool {
        matches!(self.program, Program::Etcd { .. } | Program::Cairn { .. })
    }

    /// Returns whether this is a voter that does not respond.
    pub(super) fn is_absent(&self) -> bool {
        !self.member.is_learner && matches!(self.program, Program::Unknown(_))
    }

    /// Returns the member's side, unless it is absent or has never been started.
    pub(super) fn side(&self) -> Option<Side> {
        match self.program {
            Program::Etcd { .. } => Some(Side::Etcd),
            Program::Cairn { .. } | Program::Stopped => Some(Side::Cairn),
            Program::Unknown(_) if self.is_absent() || self.member.name.is_empty() => None,
            // Unlike a learner of etcd, a shadow publishes no client URL.
            Program::Unknown(_) if self.member.client_urls.is_empty() => Some(Side::Cairn),
            Program::Unknown(_) => Some(Side::Etcd),
        }
    }
}

impl Survey {
    pub(super) fn find(&self, id: MemberId) -> Option<&Surveyed> {
        self.members.iter().find(|it| it.member.id == id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Surveyed> {
        self.members.iter().filter(|it| !it.member.is_learner)
    }

    pub(super) fn learners(&self) -> impl Iterator<Item = &Surveyed> {
        self.members.iter().filter(|it| it.member.is_learner)
    }

    /// Returns whether a member of etcd serves.
    pub(super) fn has_etcd(&self) -> bool {
        self.members.iter().any(|it| matches!(it.program, Program::Etcd { .. }))
    }

    pub(super) fn is_converted(&self) -> bool {
        self.members.iter().any(|it| it.program == Program::Cairn { in_transition: false })
    }

    pub(super) fn table(&self) -> String {
        let line =
            |it: &Surveyed| format!("{it}{}", if it.member.id == self.leader { ", and leads" } else { "" });
        self.members.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Checks that there is a leader, and that all voters respond, except for the one that is about to leave.
    pub(super) fn check_voters(&self, leaving: Option<MemberId>) -> Result<(), String> {
        let has_several = self.voters().filter(|it| it.is_absent()).count() > 1;
        match self.voters().find(|it| it.is_absent() && Some(it.member.id) != leaving) {
            Some(absent) if has_several => Err(format!(
                "{absent}; start the members that are down, or remove all but one of them with \"member remove\""
            )),
            Some(absent) => Err(format!("{absent}; start it, or replace it first")),
            None if self.leader.is_none() => Err(Error::NoLeader.to_string()),
            None => Ok(()),
        }
    }

    pub(super) fn check_no_learner(&self) -> Result<(), String> {
        match self.learners().next() {
            Some(learner) => Err(format!(
                "{learner}; start it and complete \"convert replace\" with --peer-urls {}, or remove it",
                printable(&learner.member.peer_urls.join(","))
            )),
            None => Ok(()),
        }
    }

    /// Checks that no replacement is half done. Few clusters are meant to have an even number of voters, so the operator
    /// must confirm such a number as `expected`.
    pub(super) fn check_size(&self, expected: Option<usize>) -> Result<(), String> {
        let voters = self.voters().count();
        match expected {
            Some(expected) if expected != voters => Err(format!(
                "the cluster has {voters} voters instead of {expected}; complete the open replacement with \"convert replace\""
            )),
            None if voters.is_multiple_of(2) => Err(format!(
                "the cluster has {voters} voters, as after an interrupted replacement. Repeat that command in its directory, \
                 which has the plan file, or add the missing member with \"convert replace\". If the number is intended, \
                 add --voters {voters}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks the cluster that the end of the conversion would leave.
    pub(super) fn check_finish(&self, expected: Option<usize>) -> Result<(), String> {
        self.check_no_learner()?;
        match self.members.iter().find(|it| !matches!(it.program, Program::Cairn { .. })) {
            Some(other) => Err(format!("every member must run Cairn and serve clients, but {other}")),
            None => self.check_size(expected),
        }
    }
}
