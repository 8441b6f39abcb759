//! Finds leaves without following pointers, by examining every block of a damaged database.
//!
//! A stray is a leaf below a lost branch, or a leaf of an earlier commit whose blocks were not reused yet. A leaf stores
//! neither its table, its age nor its checksum, so the caller judges its rows. Earlier copies of a lost branch usually
//! still have the checksum.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::head::Head;
use super::node::{BLOCK, Node, Pointer, u32_at};
use super::pages::{HEAD_BLOCKS, Pages, read_exact};

/// A leaf that the commit does not lead to.
#[derive(Clone, Debug)]
pub struct Stray {
    pub(super) at: Pointer,
    /// Whether a branch or a head has the leaf's checksum. Otherwise only the leaf's layout was checked.
    pub is_verified: bool,
    /// The lowest key that the leaf was responsible for, if a branch records it.
    pub from: Option<Bytes>,
    /// The first key of the next leaf's range, if a branch records it.
    pub to: Option<Bytes>,
}

/// Returns the leaves outside the readable part of the commit `head`.
pub(super) fn find(pages: &Pages, head: Option<&Head>) -> Vec<Stray> {
    let (mut reached, mut damaged) = (BTreeMap::new(), BTreeSet::new());
    let mut waiting: Vec<Pointer> = head.iter().flat_map(|head| head.roots).flatten().collect();
    while let Some(at) = waiting.pop() {
        match pages.read(at) {
            Ok(node) if reached.insert(at.block, at.blocks).is_none() && node.level() > 0 => {
                waiting.extend((0..node.len()).map(|item| node.pointer(item)));
            }
            Ok(_) => {}
            Err(_) => drop(damaged.insert(at.block)),
        }
    }

    let blocks = u32::try_from(pages.file.len().unwrap_or(0) / BLOCK as u64).unwrap_or(u32::MAX);
    let (mut nodes, mut branches, mut block) = (BTreeMap::new(), Vec::new(), HEAD_BLOCKS);
    while block < blocks {
        if let Some(count) = reached.get(&block) {
            block += count;
            continue;
        }
        if let Some((at, node)) = parse(pages, block, blocks - block) {
            if node.level() > 0 {
                branches.push(at);
            }
            nodes.insert(block, Stray { at, is_verified: false, from: None, to: None });
        }
        block += 1;
    }

    let mut verify = |at: Pointer, from: Option<&[u8]>, to: Option<&[u8]>| {
        if let Some(stray) = nodes.get_mut(&at.block).filter(|stray| stray.at == at) {
            stray.is_verified = true;
            stray.from = stray.from.take().or_else(|| from.map(Bytes::copy_from_slice));
            stray.to = stray.to.take().or_else(|| to.map(Bytes::copy_from_slice));
        }
    };
    Head::all(&*pages.file).flat_map(|head| head.roots).flatten().for_each(|root| verify(root, None, None));
    for branch in branches.iter().filter_map(|at| pages.read(*at).ok()) {
        let bound = |item: usize| (1..branch.len()).contains(&item).then(|| branch.key(item));
        (0..branch.len()).for_each(|item| verify(branch.pointer(item), bound(item), bound(item + 1)));
    }

    // Within a verified node, a value merely resembles a node. An unverified node that contains another node has been
    // overwritten in part.
    let (mut strays, mut verified_end) = (Vec::new(), 0);
    for (block, stray) in &nodes {
        let (end, inside) = (block + stray.at.blocks, block + 1..block + stray.at.blocks);
        let is_overwritten =
            nodes.range(inside.clone()).next().is_some() || reached.range(inside).next().is_some();
        let is_plausible = stray.is_verified || !is_overwritten && !damaged.contains(block);
        if *block >= verified_end && is_plausible {
            verified_end = if stray.is_verified { end } else { verified_end };
            if branches.binary_search_by_key(block, |at| at.block).is_err() {
                strays.push(stray.clone());
            }
        }
    }
    strays
}

/// Returns the node that starts at `block` and takes at most `blocks_max` blocks, if its layout is valid.
fn parse(pages: &Pages, block: u32, blocks_max: u32) -> Option<(Pointer, Node)> {
    let (offset, mut start) = (u64::from(block) * BLOCK as u64, [0; Node::START_BYTES]);
    read_exact(&*pages.file, offset, &mut start).ok()?;
    let len = u32_at(&start, 4) as usize;
    let blocks =
        u32::try_from(len.div_ceil(BLOCK)).ok().filter(|blocks| (1..=blocks_max).contains(blocks))?;
    let mut bytes = Node::may_start_with(&start).then(|| vec![0; blocks as usize * BLOCK])?;
    read_exact(&*pages.file, offset, &mut bytes).ok()?;
    let sum = crc32fast::hash(&bytes[..len]);
    let node = Node::check(bytes.into(), sum).ok()?;
    let is_sorted = node.level() > 0 || (1..node.len()).all(|item| node.key(item - 1) < node.key(item));
    is_sorted.then_some((Pointer { block, blocks, sum }, node))
}
