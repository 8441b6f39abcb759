//! A copy of a data directory in memory. Blocks of zeros are left out, so a preallocated log costs nothing.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use cairn_harness::Result;

/// The size of a device's block.
pub(crate) const BLOCK: u64 = 4096;

/// The contents of one block. The last block of a file is padded with zeros.
pub(crate) type Block = [u8; BLOCK as usize];

pub(crate) const ZEROS: Block = [0; BLOCK as usize];

/// A directory's contents, by their relative paths.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    directories: Vec<PathBuf>,
    pub(crate) files: BTreeMap<PathBuf, FileImage>,
}

/// A file's contents.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileImage {
    length: u64,
    blocks: BTreeMap<u64, Block>,
}

impl Image {
    /// Copies the directory of a member that is not running.
    pub(crate) fn capture(root: &Path) -> Result<Self> {
        let (mut image, mut pending) = (Self::default(), vec![PathBuf::new()]);
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(root.join(&directory))? {
                let entry = entry?;
                let path = directory.join(entry.file_name());
                if entry.file_type()?.is_dir() {
                    pending.push(path);
                } else {
                    image.files.insert(path, FileImage::new(&fs::read(entry.path())?));
                }
            }
            image.directories.push(directory);
        }
        Ok(image)
    }

    /// Creates the directory `root` with these contents.
    pub(crate) fn restore(&self, root: &Path) -> Result<()> {
        for directory in &self.directories {
            DirBuilder::new().mode(0o700).create(root.join(directory))?;
        }
        for (path, image) in &self.files {
            let file = fs::File::options().write(true).create_new(true).mode(0o600).open(root.join(path))?;
            for (number, block) in &image.blocks {
                file.write_all_at(block, number * BLOCK)?;
            }
            file.set_len(image.length)?;
        }
        Ok(())
    }

    /// Returns the file and the bytes of each occurrence of `text`.
    pub(crate) fn find(&self, text: &str) -> Vec<(&Path, Range<u64>)> {
        let mut found = Vec::new();
        for (path, file) in &self.files {
            let bytes =
                (0..file.written()).map(|number| &file.block(number)[..]).collect::<Vec<_>>().concat();
            let starts = (0..).zip(bytes.windows(text.len())).filter(|(_, part)| *part == text.as_bytes());
            found.extend(starts.map(|(start, _)| (path.as_path(), start..start + text.len() as u64)));
        }
        found
    }
}

impl FileImage {
    fn new(bytes: &[u8]) -> Self {
        let mut blocks = BTreeMap::new();
        for (number, part) in (0..).zip(bytes.chunks(ZEROS.len())) {
            if part != &ZEROS[..part.len()] {
                blocks.entry(number).or_insert(ZEROS)[..part.len()].copy_from_slice(part);
            }
        }
        Self { length: bytes.len() as u64, blocks }
    }

    /// Returns the number of blocks.
    pub(crate) fn count(&self) -> u64 {
        self.length.div_ceil(BLOCK)
    }

    /// Returns the number of blocks before the zeros at the file's end.
    pub(crate) fn written(&self) -> u64 {
        self.blocks.last_key_value().map_or(0, |(number, _)| number + 1)
    }

    pub(crate) fn block(&self, number: u64) -> &Block {
        self.blocks.get(&number).unwrap_or(&ZEROS)
    }
}

/// Returns whether a path in a data directory belongs to the log.
pub(crate) fn is_log(path: &Path) -> bool {
    path.starts_with("member/wal")
}
