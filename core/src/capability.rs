//! Parts of the peer protocol that older releases lack.
//!
//! Both ends of every connection announce their capabilities. Unlike a [`crate::feature::Feature`], a capability
//! concerns only the two members that use it.
//!
//! Invariant: a capability is never stored or logged, so it never prevents a downgrade.

use std::collections::BTreeSet;

/// A group of peer messages. A member sends them only if [`crate::node::Node::peer_supports`] allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capability {
    /// Reports about links, and messages that pass through a third member.
    Relay,
    /// Reports about a follower's storage, and turns to defragment.
    Condition,
    /// The mark on the messages of a member with an empty log, and the refusal of such a member.
    Blank,
    /// Reports of how short of disk space a follower is.
    Space,
    /// The leader's reports about the grace period of leases.
    Grace,
    /// The notice of a member that has stopped serving. It is also used during a transition.
    Stop,
    /// The voters' reports of their progress. They are also sent during a transition.
    Progress,
    /// As a leader, the member disarms [`crate::api::AlarmMember::FULL_DISKS`]. This needs no message.
    Disarm,
    /// Messages that carry their sender's [identity](crate::identity). They are also sent during a transition.
    Identity,
    /// The return of a member that has lost data.
    Return,
}

impl Capability {
    /// All capabilities of this version.
    pub const ALL: &[Self] = &[
        Self::Relay,
        Self::Condition,
        Self::Blank,
        Self::Space,
        Self::Grace,
        Self::Stop,
        Self::Progress,
        Self::Disarm,
        Self::Identity,
        Self::Return,
    ];

    /// Returns [`Capability::ALL`] as a set.
    pub fn all() -> BTreeSet<Self> {
        Self::ALL.iter().copied().collect()
    }

    /// Returns the name that members announce.
    pub fn name(self) -> &'static str {
        match self {
            Self::Relay => "relay",
            Self::Condition => "condition",
            Self::Blank => "blank",
            Self::Space => "space",
            Self::Grace => "grace",
            Self::Stop => "stop",
            Self::Progress => "progress",
            Self::Disarm => "disarm",
            Self::Identity => "identity",
            Self::Return => "return",
        }
    }

    /// Formats a member's announcement, a comma-separated list of names.
    pub fn announce(capabilities: &BTreeSet<Self>) -> String {
        capabilities.iter().map(|capability| capability.name()).collect::<Vec<_>>().join(",")
    }

    /// Parses an announcement, ignoring unknown names.
    pub fn announced(text: &str) -> BTreeSet<Self> {
        let is_named = |capability: &Self| text.split(',').any(|name| name.trim() == capability.name());
        Self::ALL.iter().copied().filter(is_named).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_may_name_capabilities_of_a_later_version() {
        assert_eq!(Capability::announced(&Capability::announce(&Capability::all())), Capability::all());
        assert_eq!(Capability::announced("later, relay"), BTreeSet::from([Capability::Relay]));
        assert_eq!(Capability::announced(""), BTreeSet::new());
    }
}
