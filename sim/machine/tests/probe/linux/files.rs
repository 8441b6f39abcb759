//! A random sequence of operations on a few files, directories and descriptors, many of them invalid.
//!
//! The results leave out what differs between Linux's file systems: inode numbers, times, allocated blocks, the order of
//! entries, and the length, the links and the offset of a directory.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read as _, Seek as _, SeekFrom, Write as _};
use std::mem::MaybeUninit;
use std::os::unix::fs::FileExt as _;

use cairn_core::rng::Rng;
use rustix::fs::{
    self, Access, AtFlags, FallocateFlags, FileType, FlockOperation, Mode, OFlags, RawDir, RenameFlags, Stat,
};

use super::{digest, payload, pick, report};

const STEPS: usize = 150;
const SLOTS: usize = 4;
const PATHS: [&str; 9] = ["a", "b", "c", "d", "e", "d/a", "d/e", "d/e/a", "e/b"];
const ODD_PATHS: [&str; 8] = ["", ".", "a/", "d/", "d/.", "d/..", "d/../a", "./d//a"];
const OFFSETS: [u64; 6] = [0, 1, 100, 4095, 4096, 20_000];

struct Sequence {
    rng: Rng,
    root: File,
    slots: [Option<File>; SLOTS],
}

/// Works in a new directory below the working directory.
pub(super) fn run(seed: u64) {
    println!("seed {seed}");
    rustix::process::umask(Mode::from(0o022));
    let root = seed.to_string();
    std::fs::create_dir_all(format!("{root}/d/e")).expect("the working directory is writable");
    let root = File::open(root).expect("the directory exists");
    let mut sequence = Sequence { rng: Rng::new(seed), root, slots: Default::default() };
    for _ in 0..STEPS {
        let slot = sequence.rng.below(SLOTS as u64) as usize;
        if sequence.rng.chance(1, 3) {
            sequence.use_names(slot);
        } else if sequence.slots[slot].is_none() || sequence.rng.chance(1, 8) {
            sequence.open(slot);
        } else {
            sequence.use_descriptor(slot);
        }
    }
}

impl Sequence {
    fn path(&mut self) -> String {
        match self.rng.below(40) {
            0 => "n".repeat(256),
            1..7 => pick(&mut self.rng, &ODD_PATHS).to_owned(),
            _ => pick(&mut self.rng, &PATHS).to_owned(),
        }
    }

    fn open(&mut self, slot: usize) {
        let path = self.path();
        let mut flags = pick(&mut self.rng, &[OFlags::RDONLY, OFlags::WRONLY, OFlags::RDWR, OFlags::RDWR]);
        // Kernels disagree about O_CREAT with O_DIRECTORY.
        flags |= pick(&mut self.rng, &[OFlags::CREATE, OFlags::CREATE, OFlags::empty(), OFlags::DIRECTORY]);
        for flag in [OFlags::EXCL, OFlags::TRUNC, OFlags::APPEND] {
            flags.set(flag, self.rng.chance(1, 6));
        }
        let mode = pick(&mut self.rng, &[0o600, 0o666, 0o777]);
        self.slots[slot] = None;
        let opened = fs::openat(&self.root, &path, flags, Mode::from(mode));
        let result = opened.map(|descriptor| self.slots[slot] = Some(descriptor.into()));
        report(format_args!("open {slot} {path:?} {flags:?} {mode:o}"), result.map_err(Into::into));
    }

    fn use_names(&mut self, slot: usize) {
        let path = self.path();
        let other = self.path();
        let rng = &mut self.rng;
        let root = &self.root;
        // The descriptor may be a file, or a directory that has been moved or removed.
        let (start, label) = match &self.slots[slot] {
            Some(file) if !path.is_empty() && rng.chance(1, 4) => (file, format!("{path:?} from {slot}")),
            _ => (root, format!("{path:?}")),
        };
        let none = AtFlags::empty();
        let (operation, result) = match rng.below(12) {
            0 | 1 => ("mkdir".to_owned(), fs::mkdirat(start, &path, Mode::from(0o777))),
            2 => ("unlink".to_owned(), fs::unlinkat(start, &path, none)),
            3 => ("rmdir".to_owned(), fs::unlinkat(start, &path, AtFlags::REMOVEDIR)),
            4 => (format!("link as {other:?}"), fs::linkat(start, &path, root, &other, none)),
            5..8 => {
                // Linux does not specify the error for renaming a file to its own directory with a trailing slash.
                let is_nested = path.trim_end_matches('/').contains('/') || !std::ptr::eq(start, root);
                if is_nested && (path.ends_with('/') || other.ends_with('/')) {
                    return;
                }
                let plain = RenameFlags::empty();
                let flags = pick(rng, &[plain, plain, RenameFlags::NOREPLACE, RenameFlags::EXCHANGE]);
                (
                    format!("rename to {other:?} {flags:?}"),
                    fs::renameat_with(start, &path, root, &other, flags),
                )
            }
            8 => ("may execute".to_owned(), fs::accessat(start, &path, Access::EXEC_OK, none)),
            9 => ("chmod".to_owned(), fs::chmodat(start, &path, Mode::from(0o750), none)),
            10 => return report(format_args!("stat {label}"), describe(fs::statat(start, &path, none))),
            _ => return report(format_args!("list {label}"), list(start, &path, pick(rng, &[32, 64, 1000]))),
        };
        report(format_args!("{operation} {label}"), result.map_err(Into::into));
    }

    fn use_descriptor(&mut self, slot: usize) {
        let rng = &mut self.rng;
        let mut file = self.slots[slot].as_ref().expect("the slot is open");
        let is_directory = file.metadata().is_ok_and(|metadata| metadata.is_dir());
        let offset = pick(rng, &OFFSETS);
        let bytes = payload(rng);
        let len = bytes.len();
        let label = |operation: &str| format!("{operation} {slot} (offset {offset}, {len} bytes)");
        match rng.below(16) {
            0 | 1 => report(label("write"), file.write(&bytes)),
            2 => report(label("writev"), file.write_vectored(&[IoSlice::new(&bytes), IoSlice::new(b"end")])),
            3 => report(label("pwrite"), file.write_at(&bytes, offset)),
            4 => report(label("read"), digest(len, |buffer| file.read(buffer))),
            5 => {
                let read = |buffer: &mut [u8]| {
                    let (first, second) = buffer.split_at_mut(3);
                    file.read_vectored(&mut [IoSliceMut::new(first), IoSliceMut::new(second)])
                };
                report(label("readv"), digest(3 + len, read));
            }
            6 => report(label("pread"), digest(len, |buffer| file.read_at(buffer, offset))),
            7 | 8 if !is_directory => {
                let positions = [
                    SeekFrom::Start(offset),
                    SeekFrom::Current(0),
                    SeekFrom::Current(-100),
                    SeekFrom::End(-1),
                ];
                let position = pick(rng, &positions);
                report(format_args!("seek {slot} {position:?}"), file.seek(position));
            }
            9 => report(label("truncate"), file.set_len(offset)),
            10 => {
                let keep = FallocateFlags::KEEP_SIZE;
                let flags = pick(rng, &[FallocateFlags::empty(), keep, keep | FallocateFlags::PUNCH_HOLE]);
                let result = fs::fallocate(file, flags, offset, len as u64);
                report(label(&format!("allocate {flags:?}")), result.map_err(Into::into));
            }
            11 => {
                use FlockOperation::{NonBlockingLockExclusive, NonBlockingLockShared, Unlock};
                let operation = pick(rng, &[NonBlockingLockExclusive, NonBlockingLockShared, Unlock]);
                report(format_args!("{operation:?} {slot}"), fs::flock(file, operation).map_err(Into::into));
            }
            12 => {
                let target = rng.below(SLOTS as u64) as usize;
                let result = file.try_clone().map(|copy| self.slots[target] = Some(copy));
                report(format_args!("dup {slot} to {target}"), result);
            }
            13 => report(format_args!("fstat {slot}"), describe(fs::fstat(file))),
            _ => report(format_args!("contents {slot}"), digest(40_000, |buffer| file.read_at(buffer, 0))),
        }
    }
}

fn describe(stat: rustix::io::Result<Stat>) -> io::Result<String> {
    let stat = stat?;
    Ok(match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => format!("{:o}", stat.st_mode),
        _ => format!("{:o}, {} bytes, {} links", stat.st_mode, stat.st_size, stat.st_nlink),
    })
}

/// Lists a directory through a buffer of `capacity` bytes.
fn list(start: &File, path: &str, capacity: usize) -> io::Result<Vec<String>> {
    let directory = fs::openat(start, path, OFlags::DIRECTORY, Mode::empty())?;
    let mut buffer = vec![MaybeUninit::uninit(); capacity];
    let mut entries = RawDir::new(directory, &mut buffer);
    let mut names = Vec::new();
    while let Some(entry) = entries.next() {
        let entry = entry?;
        names.push(format!("{:?} {}", entry.file_type(), entry.file_name().to_string_lossy()));
    }
    names.sort();
    Ok(names)
}
