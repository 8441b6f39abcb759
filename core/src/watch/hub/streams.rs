//! The open streams, by their IDs.
//!
//! Invariant: every pass over all streams counts as work, so the tests of growth notice one in a frequent path.

use std::collections::BTreeMap;
use std::collections::btree_map::{Iter, Keys, Values};
use std::ops::{Deref, DerefMut};

use super::super::stream::Stream;
use crate::work;

/// A map whose passes hide the uncounted ones of [`BTreeMap`].
#[derive(Debug, Default)]
pub(super) struct Streams(BTreeMap<u64, Stream>);

impl Streams {
    pub(super) fn iter(&self) -> Iter<'_, u64, Stream> {
        self.counted().iter()
    }

    pub(super) fn keys(&self) -> Keys<'_, u64, Stream> {
        self.counted().keys()
    }

    pub(super) fn values(&self) -> Values<'_, u64, Stream> {
        self.counted().values()
    }

    fn counted(&self) -> &BTreeMap<u64, Stream> {
        work::add(self.0.len());
        &self.0
    }
}

impl Deref for Streams {
    type Target = BTreeMap<u64, Stream>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Streams {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
