//! A table of fixed size that keeps the names with the highest load.
//!
//! A name's hash selects a set of four places, each with a weight. As in the Space-Saving algorithm, the load of a name
//! without a place goes to the lightest place. The name takes that place with a probability that grows with its share of the
//! weight, so a stream of distinct keys mostly touches one cache line per key. A name with clearly more than 0.2% of
//! the load soon gets a place and keeps it.
//!
//! Invariant: an entry counts only what its own name has received since it got its place.

use crate::counts::Counts;
use crate::name::NAME_BYTES_MAX;
use crate::summary::{Row, Vote, outvotes};

const SETS: usize = 128;
const WAYS: usize = 4;
/// A request with at least one part in this many of a place's weight always takes the place.
const CERTAIN_SHARE: u64 = 8;
/// An odd number with well-mixed bits: 2^64 divided by the golden ratio.
const MIXER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A name with its hash, which is never zero. Names with the same hash count as equal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hashed<'a> {
    hash: u64,
    tag: u8,
    bytes: &'a [u8],
}

impl<'a> Hashed<'a> {
    #[inline]
    pub(crate) fn new(seed: u64, tag: u8, bytes: &'a [u8]) -> Self {
        let start = fold(seed ^ ((bytes.len() as u64) << 8 | u64::from(tag)), MIXER);
        let absorb = |hash: u64, block: u128| fold(hash ^ block as u64, start ^ MIXER ^ (block >> 64) as u64);
        let (blocks, _) = bytes.as_chunks::<16>();
        let hash = blocks.iter().fold(start, |hash, block| absorb(hash, u128::from_le_bytes(*block)));
        Self { hash: fold(absorb(hash, last_block(bytes)), MIXER) | 1, tag, bytes }
    }
}

/// Returns a number that contains the last 16 bytes, or all bytes of a shorter name.
#[inline]
fn last_block(bytes: &[u8]) -> u128 {
    if let Some(block) = bytes.last_chunk() {
        return u128::from_le_bytes(*block);
    }
    match bytes.first_chunk().zip(bytes.last_chunk()) {
        Some((first, last)) => {
            u128::from(u64::from_le_bytes(*first)) << 64 | u128::from(u64::from_le_bytes(*last))
        }
        None => bytes.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)).into(),
    }
}

/// Mixes two numbers by folding the halves of their product.
#[inline]
fn fold(left: u64, right: u64) -> u64 {
    let product = u128::from(left) * u128::from(right);
    (product >> 64) as u64 ^ product as u64
}

#[derive(Clone, Debug)]
pub(crate) struct Table {
    sets: Vec<Set>,
    /// The index in `entries` of each used place. Entries are dense, so a quiet member touches little memory.
    indexes: Vec<[u16; WAYS]>,
    entries: Vec<Entry>,
    /// Advances with each random draw, so that the attempts of a name are independent.
    draws: u64,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
struct Set {
    /// Zero marks a free place.
    hashes: [u64; WAYS],
    weights: [u64; WAYS],
}

/// The numbers come first, so that most updates touch two cache lines.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(64))]
struct Entry {
    counts: Counts,
    port: Vote<u16>,
    partner_hash: u64,
    partner_lead: u64,
    partner: Stored,
    name: Stored,
}

#[derive(Clone, Copy, Debug)]
#[repr(C)]
struct Stored {
    tag: u8,
    len: u8,
    bytes: [u8; NAME_BYTES_MAX],
}

impl Default for Table {
    fn default() -> Self {
        Self {
            sets: vec![Set::default(); SETS],
            indexes: vec![[0; WAYS]; SETS],
            entries: Vec::with_capacity(SETS * WAYS),
            draws: 0,
        }
    }
}

impl Table {
    /// Adds counts to a name, and returns whether the name has a place. The partner of a key is its client, and that of a
    /// client is its prefix.
    #[inline]
    pub(crate) fn add(&mut self, name: Hashed<'_>, partner: Hashed<'_>, port: u16, counts: &Counts) -> bool {
        let Some(entry) = self.place(name, counts.load.max(1)) else { return false };
        entry.counts.add(counts);
        entry.port.merge(Vote { leader: port, lead: counts.load });
        if outvotes(&mut entry.partner_lead, entry.partner_hash == partner.hash, counts.load) {
            entry.partner_hash = partner.hash;
            entry.partner.set(partner);
        }
        true
    }

    pub(crate) fn rows(&self) -> Vec<Row> {
        let row = |entry: &Entry| Row {
            name: entry.name.encode(),
            counts: entry.counts,
            partner: Vote { leader: entry.partner.encode(), lead: entry.partner_lead },
            port: entry.port,
        };
        self.entries.iter().map(row).collect()
    }

    #[inline]
    fn place(&mut self, name: Hashed<'_>, load: u64) -> Option<&mut Entry> {
        let at = (name.hash >> 32) as usize % SETS;
        let set = &mut self.sets[at];
        if let Some(way) = set.hashes.iter().position(|hash| *hash == name.hash) {
            set.weights[way] += load;
            return Some(&mut self.entries[usize::from(self.indexes[at][way])]);
        }
        self.contend(at, name, load)
    }

    /// Gives the load of a name without a place to the lightest place of its set, and returns the entry if the name wins it.
    fn contend(&mut self, at: usize, name: Hashed<'_>, load: u64) -> Option<&mut Entry> {
        let set = &mut self.sets[at];
        let way = (0..WAYS).min_by_key(|way| set.weights[*way])?;
        set.weights[way] += load;
        let weight = set.weights[way];
        self.draws = self.draws.wrapping_add(MIXER);
        let random = fold(self.draws, self.draws ^ name.hash);
        let draw = ((u128::from(random) * u128::from(weight)) >> 64) as u64;
        if draw / CERTAIN_SHARE >= load {
            return None;
        }
        let index = &mut self.indexes[at][way];
        if std::mem::replace(&mut set.hashes[way], name.hash) == 0 {
            *index = self.entries.len() as u16;
            self.entries.push(Entry::new(name));
        } else {
            self.entries[usize::from(*index)] = Entry::new(name);
        }
        Some(&mut self.entries[usize::from(*index)])
    }
}

impl Entry {
    fn new(hashed: Hashed<'_>) -> Self {
        let partner = Stored { tag: 0, len: 0, bytes: [0; NAME_BYTES_MAX] };
        let mut name = partner;
        name.set(hashed);
        Self {
            counts: Counts::default(),
            port: Vote::default(),
            partner_hash: 0,
            partner_lead: 0,
            partner,
            name,
        }
    }
}

impl Stored {
    fn set(&mut self, name: Hashed<'_>) {
        self.tag = name.tag;
        self.len = name.bytes.len() as u8;
        self.bytes[..name.bytes.len()].copy_from_slice(name.bytes);
    }

    fn encode(&self) -> Vec<u8> {
        [&[self.tag], &self.bytes[..self.len.into()]].concat()
    }
}
