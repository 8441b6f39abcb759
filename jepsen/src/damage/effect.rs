//! The damage that a device causes to the blocks of one file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use cairn_core::rng::Rng;
use cairn_harness::{Member, Result};

use super::image::{BLOCK, Block, Image, ZEROS};
use crate::testbed::Disk;

/// A kind of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The blocks read as zeros.
    Zeros,
    /// The blocks have their contents of an earlier time.
    OldData,
    /// The blocks fail with EIO until they are overwritten.
    Unreadable,
    /// The file ends before the blocks.
    Cut,
    /// The blocks begin or end with garbage.
    Torn,
}

/// The damage to one file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Effect {
    file: PathBuf,
    change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Overwritten(BTreeMap<u64, Block>),
    Unreadable { first: u64, end: u64 },
    Cut { first: u64 },
}

impl Effect {
    /// Returns the effect of damage to `blocks` of a file in `image`, unless it changes no byte. Old data comes from
    /// `earlier`.
    pub(crate) fn new(
        kind: Kind,
        [image, earlier]: [&Image; 2],
        file: &Path,
        blocks: Range<u64>,
        rng: &mut Rng,
    ) -> Option<Self> {
        let current = &image.files[file];
        let (first, end) = (blocks.start, blocks.end.min(current.count()));
        let overwrite = |contents: &mut dyn FnMut(u64) -> Block| {
            let blocks = (first..end).map(|number| (number, contents(number)));
            let changed: BTreeMap<_, _> =
                blocks.filter(|(number, new)| new != current.block(*number)).collect();
            (!changed.is_empty()).then_some(Change::Overwritten(changed))
        };
        let change = match kind {
            Kind::Zeros => overwrite(&mut |_| ZEROS)?,
            Kind::OldData => {
                overwrite(&mut |number| earlier.files.get(file).map_or(ZEROS, |old| *old.block(number)))?
            }
            Kind::Torn => overwrite(&mut |number| torn(*current.block(number), rng))?,
            Kind::Unreadable => Change::Unreadable { first, end },
            Kind::Cut => Change::Cut { first },
        };
        Some(Self { file: file.to_owned(), change })
    }

    /// Returns whether any of these bytes of a file lies in a damaged block.
    pub(crate) fn touches(&self, file: &Path, bytes: Range<u64>) -> bool {
        let is_damaged = |number| match &self.change {
            Change::Overwritten(blocks) => blocks.contains_key(&number),
            Change::Unreadable { first, end } => (*first..*end).contains(&number),
            Change::Cut { first } => number >= *first,
        };
        file == self.file && (bytes.start / BLOCK..bytes.end.div_ceil(BLOCK)).any(is_damaged)
    }

    /// Returns whether `text` is still readable in one of the damaged blocks.
    pub(crate) fn spares(&self, text: &str) -> bool {
        let Change::Overwritten(blocks) = &self.change else { return false };
        blocks.values().any(|block| block.windows(text.len()).any(|part| part == text.as_bytes()))
    }

    /// Damages the directory of a member that is not running. For unreadable blocks, the directory moves to a new
    /// disk, which the caller must drop before the member's cluster.
    pub(crate) fn apply(&self, member: &mut Member) -> Result<Option<Disk>> {
        let file = File::options().write(true).open(member.data_dir.join(&self.file))?;
        let metadata = file.metadata()?;
        match &self.change {
            Change::Overwritten(blocks) => {
                blocks.iter().try_for_each(|(number, block)| file.write_all_at(block, number * BLOCK))?;
                file.set_len(metadata.len())?;
            }
            Change::Cut { first } => file.set_len(first * BLOCK)?,
            Change::Unreadable { first, end } => {
                let [mount_point, storage] =
                    ["disk", "files"].map(|name| member.data_dir.with_extension(name));
                fs::create_dir(&storage)?;
                fs::rename(&member.data_dir, storage.join("data"))?;
                member.data_dir = mount_point.join("data");
                let bad_blocks = (*first..*end).map(|number| (metadata.ino(), number)).collect();
                return Disk::mount(mount_point, &storage, bad_blocks).map(Some);
            }
        }
        Ok(None)
    }
}

/// Fills the block before or after a random offset with garbage. The offset lies before the block's padding.
fn torn(mut block: Block, rng: &mut Rng) -> Block {
    let used = block.iter().rposition(|byte| *byte != 0).unwrap_or(block.len() - 1);
    let (start, end) = block.split_at_mut(1 + rng.below(used as u64) as usize);
    let garbage = if rng.chance(1, 2) { start } else { end };
    garbage.iter_mut().for_each(|byte| *byte ^= 1 + rng.below(255) as u8);
    block
}
