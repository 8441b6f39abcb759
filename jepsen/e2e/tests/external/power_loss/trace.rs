//! Records the file operations of a program with `strace`, so that no operation can bypass the model.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_e2e::ctl::output;
use cairn_harness::programs;

use super::disk::{Entry, Inode, InodeId, Operation, Recording, set_entries};

/// A question mark allows for architectures without that call.
const CALLS: &str = "trace=openat,?mkdir,mkdirat,?rename,?renameat,renameat2,?unlink,unlinkat,?rmdir,write,pwrite64,lseek,\
                     ftruncate,fallocate,fsync,fdatasync";

/// Builds a recording, and follows the names as the program sees them.
struct Parser<'a> {
    root: &'a Path,
    recording: Recording,
    tree: BTreeMap<Entry, InodeId>,
    lengths: BTreeMap<InodeId, u64>,
    /// The position of each file descriptor.
    positions: BTreeMap<String, u64>,
}

/// Runs `program`, and returns its operations below `root`. `scratch` receives the trace and links to the old files.
pub(super) fn record(program: &Command, root: &Path, scratch: &Path) -> Recording {
    let recording =
        Recording { inodes: vec![Inode::Directory], initial: BTreeMap::new(), operations: Vec::new() };
    let mut parser = Parser {
        root,
        recording,
        tree: BTreeMap::new(),
        lengths: BTreeMap::new(),
        positions: BTreeMap::new(),
    };
    parser.add_old_files(0, root, scratch);
    parser.recording.initial = parser.tree.clone();

    let trace = scratch.join("trace");
    let mut strace = programs::command(programs::find("strace").unwrap());
    // The trace has only successful calls, with all strings in hexadecimal and the path of each file descriptor.
    strace
        .args(["-f", "-qq", "-z", "-xx", "-y", "-s", "100000000", "-e", "signal=none", "-e", CALLS, "-o"])
        .arg(&trace);
    strace.arg(program.get_program()).args(program.get_args());
    output(strace.envs(program.get_envs().filter_map(|(name, value)| Some((name, value?)))));
    fs::read_to_string(trace).unwrap().lines().for_each(|line| parser.parse(line));
    parser.recording
}

/// Decodes the first run of `\xNN` escapes in an argument.
fn decode(argument: &str) -> Vec<u8> {
    let escapes =
        argument.as_bytes()[argument.find('\\').unwrap_or(argument.len())..].as_chunks::<4>().0.iter();
    let digit = |byte: u8| if byte > b'9' { byte - b'a' + 10 } else { byte - b'0' };
    escapes
        .take_while(|escape| escape[0] == b'\\')
        .map(|escape| digit(escape[2]) << 4 | digit(escape[3]))
        .collect()
}

fn path(argument: &str) -> PathBuf {
    String::from_utf8(decode(argument)).unwrap().into()
}

impl Parser<'_> {
    fn add_inode(&mut self, inode: Inode) -> InodeId {
        self.recording.inodes.push(inode);
        self.recording.inodes.len() - 1
    }

    fn add_old_files(&mut self, directory: InodeId, path: &Path, scratch: &Path) {
        for entry in fs::read_dir(path).unwrap().map(Result::unwrap) {
            let copy = scratch.join(self.recording.inodes.len().to_string());
            let inode = self.add_inode(if entry.path().is_dir() {
                Inode::Directory
            } else {
                Inode::Old(copy.clone())
            });
            self.tree.insert((directory, entry.file_name().into_string().unwrap()), inode);
            if entry.path().is_dir() {
                self.add_old_files(inode, &entry.path(), scratch);
            } else {
                fs::hard_link(entry.path(), copy).unwrap();
            }
        }
    }

    /// Returns `None` for a path outside the root, and for a deleted file.
    fn inode(&self, path: &Path) -> Option<InodeId> {
        let mut names = path.strip_prefix(self.root).ok()?.iter();
        names.try_fold(0, |directory, name| self.tree.get(&(directory, name.to_str()?.to_owned())).copied())
    }

    fn entry(&self, path: &Path) -> Option<Entry> {
        Some((self.inode(path.parent()?)?, path.file_name()?.to_str()?.to_owned()))
    }

    fn rename(&mut self, entries: Vec<(Entry, Option<InodeId>)>) {
        let inodes =
            entries.iter().flat_map(|(entry, new)| [self.tree.get(entry).copied(), *new]).flatten().collect();
        set_entries(&mut self.tree, &entries);
        self.recording.operations.push(Operation::Name { entries, inodes });
    }

    fn set_len(&mut self, inode: InodeId, len: u64) {
        self.lengths.insert(inode, len);
        self.recording.operations.push(Operation::SetLen { inode, len });
    }

    fn parse(&mut self, line: &str) {
        let (call, result) = line.rsplit_once(" = ").unwrap();
        let (name, arguments) = call.trim_end().strip_suffix(')').unwrap().split_once('(').unwrap();
        let (name, arguments) = (name.rsplit(' ').next().unwrap(), arguments.split(", ").collect::<Vec<_>>());
        if name == "openat" {
            self.positions.remove(result.split('<').next().unwrap());
        }
        if ["open", "mkdir", "rename", "unlink", "rmdir"].iter().any(|prefix| name.starts_with(prefix)) {
            self.parse_names(name, &arguments);
        } else if let Some(inode) = self.inode(&path(arguments[0])) {
            self.parse_file(name, &arguments, inode, result.parse().unwrap());
        }
    }

    fn parse_names(&mut self, name: &str, arguments: &[&str]) {
        // A relative path follows the descriptor of its directory.
        let paths = (0..arguments.len()).filter(|at| arguments[*at].starts_with('"'));
        let paths = paths.map(|at| path(arguments[at.saturating_sub(1)]).join(path(arguments[at])));
        let Some(entries) = paths.map(|path| self.entry(&path)).collect::<Option<Vec<Entry>>>() else {
            return;
        };
        let has_flag = |flag: &str| arguments.iter().any(|argument| argument.contains(flag));
        let (entry, existing) = (entries[0].clone(), self.tree.get(&entries[0]).copied());
        match (name, existing) {
            ("openat", Some(inode)) if has_flag("O_TRUNC") => self.set_len(inode, 0),
            ("openat", Some(_)) => {}
            ("openat" | "mkdir" | "mkdirat", _) => {
                let inode = self.add_inode(if name == "openat" { Inode::New } else { Inode::Directory });
                self.rename(vec![(entry, Some(inode))]);
            }
            ("unlink" | "unlinkat" | "rmdir", _) => self.rename(vec![(entry, None)]),
            _ => {
                let exchanged = self.tree.get(&entries[1]).copied().filter(|_| has_flag("RENAME_EXCHANGE"));
                self.rename(vec![(entry, exchanged), (entries[1].clone(), existing)]);
            }
        }
    }

    fn parse_file(&mut self, name: &str, arguments: &[&str], inode: InodeId, result: u64) {
        let number = |at: usize| arguments[at].parse::<u64>().unwrap();
        let position = self.positions.entry(arguments[0].split('<').next().unwrap().to_owned()).or_default();
        let len = self.lengths.entry(inode).or_default();
        match name {
            "lseek" => *position = result,
            "fsync" | "fdatasync" => self.recording.operations.push(Operation::Sync { inode }),
            _ if !matches!(self.recording.inodes[inode], Inode::New) => panic!("{name} changes an old file"),
            "ftruncate" => self.set_len(inode, number(1)),
            "fallocate" if arguments[1] == "0" && number(2) + number(3) > *len => {
                self.set_len(inode, number(2) + number(3))
            }
            "fallocate" => {}
            _ => {
                let offset =
                    if name == "write" { std::mem::replace(position, *position + result) } else { number(3) };
                *len = (offset + result).max(*len);
                let bytes = decode(arguments[1])[..result as usize].to_vec();
                self.write(inode, offset, bytes);
            }
        }
    }

    /// Merges consecutive writes of zeros. The log preallocates a segment with hundreds of them.
    fn write(&mut self, inode: InodeId, offset: u64, bytes: Vec<u8>) {
        let is_zeros = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
        match self.recording.operations.last_mut() {
            Some(Operation::Write { inode: file, offset: start, bytes: earlier })
                if (*file, *start + earlier.len() as u64) == (inode, offset)
                    && is_zeros(&bytes)
                    && is_zeros(&earlier[earlier.len().saturating_sub(bytes.len())..]) =>
            {
                earlier.extend(bytes);
            }
            _ => self.recording.operations.push(Operation::Write { inode, offset, bytes }),
        }
    }
}
