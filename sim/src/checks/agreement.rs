//! Checks that the members agree on the replicated state that the model lacks.
//!
//! One member reaches an index by applying entries, another by a restart and a third by a snapshot. So this also checks that
//! the stored rows rebuild everything that a member keeps in memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use cairn_checkers::Violation;
use cairn_core::api::{AlarmMember, Member, ResponseBody};
use cairn_core::feature::Feature;
use cairn_core::node::Status;
use cairn_core::types::{Index, MemberId};

use crate::history::Reply;
use crate::rule::Rule;

/// The part of a status that depends only on the applied index.
#[derive(Debug, PartialEq, Eq)]
struct Shared {
    members: Vec<Member>,
    removed_members: Vec<MemberId>,
    alarms: Vec<AlarmMember>,
    features: Vec<Feature>,
    cluster_version: Option<String>,
    etcd_version: Option<String>,
    is_in_transition: bool,
    has_data: bool,
}

/// The first report of each state and of each hash, with which all later ones must agree.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    states: BTreeMap<Index, Rc<Shared>>,
    /// The hashes, by their compact revision and their revision.
    hashes: BTreeMap<(i64, i64), u32>,
}

impl Agreement {
    pub(super) fn check_status(&mut self, status: Status) -> Result<(), Violation> {
        let (id, index) = (status.member_id, status.applied);
        let found = Shared {
            members: status.members,
            removed_members: status.removed_members,
            alarms: status.alarms,
            features: status.features,
            cluster_version: status.cluster_version,
            etcd_version: status.etcd_version,
            is_in_transition: status.is_in_transition,
            has_data: status.has_data,
        };
        // Few entries change this state, so most indexes share that of an earlier one.
        let state = match self.states.range(..=index).next_back() {
            Some((_, known)) if **known == found => known.clone(),
            Some((at, known)) if *at == index => {
                return Rule::AppliedState
                    .fail(format!("{id:x} has {found:x?} at index {index}, others have {known:x?}"));
            }
            _ => Rc::new(found),
        };
        self.states.insert(index, state);
        Ok(())
    }

    /// Checks that a history has one hash, whichever member computes it, and whenever.
    pub(super) fn check_reply(&mut self, reply: &Reply) -> Result<(), Violation> {
        let Ok(ResponseBody::HashKv { hash, compact_revision, hash_revision }) =
            reply.as_ref().map(|response| &response.body)
        else {
            return Ok(());
        };
        let known = *self.hashes.entry((*compact_revision, *hash_revision)).or_insert(*hash);
        if known == *hash { Ok(()) } else { Rule::Convergence.fail(format!("an earlier hash was {known}")) }
    }
}
