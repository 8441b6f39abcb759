//! How a history began, and what protects its members after a wipe.
//! [`Lineage`](crate::identity::Lineage) has the facts that release 0.4.0 keeps too.
//!
//! Invariant: the annals may lack what an older release has applied, but all that they have is true. No command's result
//! depends on them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::identity::{Absence, Change, HistoryId};
use crate::types::{ClusterId, MemberId};

const FORMAT: u8 = 1;
/// The number of earlier names that are recorded.
const ANCESTORS_MAX: usize = 32;

/// The replicated record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Annals {
    /// The history began without data, instead of with a restore or a takeover.
    pub(crate) is_founded_empty: bool,
    /// The names that forced starts have replaced, oldest first.
    pub(crate) ancestors: Vec<HistoryId>,
    /// The absence that each member's last return has ended.
    pub(crate) returns: BTreeMap<MemberId, Absence>,
    /// The other cluster that a member's flags would found after a wipe.
    pub(crate) flags: BTreeMap<MemberId, ClusterId>,
}

impl Annals {
    /// Applies a change to the history with this `name`, and forgets former members. Returns whether the change concerns the annals.
    pub(crate) fn apply(&mut self, change: Change, name: Option<HistoryId>, cluster: &Cluster) -> bool {
        match change {
            Change::Name(_) | Change::Bind(..) => return false,
            Change::Fork(_) => self.record_fork(name),
            Change::Return(returned) => _ = self.returns.insert(returned.member, returned.absence),
            Change::Flags(member, founded) => _ = self.flags.insert(member, founded),
        }
        self.returns.retain(|member, _| cluster.member(*member).is_some());
        self.flags.retain(|member, _| cluster.member(*member).is_some());
        true
    }

    /// Records the name that a forced start replaces.
    fn record_fork(&mut self, earlier: Option<HistoryId>) {
        self.is_founded_empty = false;
        self.returns.clear();
        self.ancestors.extend(earlier);
        if self.ancestors.len() > ANCESTORS_MAX {
            self.ancestors.remove(0);
        }
    }

    /// Encodes the row: a format byte followed by bincode.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        bincode::serde::encode_into_std_write(self, &mut out, bincode::config::standard())
            .expect("the annals always encode into memory");
        out.into()
    }

    /// Decodes a row, unless a later release has written it.
    pub(crate) fn decode(row: &[u8]) -> Option<Self> {
        let (annals, _) = crate::decode::from_slice(row.strip_prefix(&[FORMAT])?).ok()?;
        Some(annals)
    }
}
