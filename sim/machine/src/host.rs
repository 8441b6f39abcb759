//! The host's files as a machine sees them: a read-only layer below the volume.
//!
//! A directory of the host is copied to the volume, empty, when a path first leads through it. Every directory that a
//! program uses is therefore on the volume, and new files need no special case.
//!
//! **Invariant:** this module only reads, and shows only regular files, directories and symbolic links.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use crate::program::Program;
use crate::volume::{ROOT, Volume};

/// These directories describe the host, and change from run to run.
const HIDDEN: [&str; 3] = ["proc", "sys", "dev"];
const LINKS_MAX: usize = 40;

#[derive(Debug)]
pub(crate) struct HostFiles {
    pub(crate) working_directory: String,
    /// The canonical paths of further hidden files.
    pub(crate) hidden: BTreeSet<PathBuf>,
    /// The entries of the host's `/tmp` that are visible.
    temporary: BTreeSet<String>,
}

impl HostFiles {
    pub(crate) fn new(working_directory: String) -> Self {
        let mut files = Self {
            working_directory: working_directory.clone(),
            hidden: BTreeSet::new(),
            temporary: BTreeSet::new(),
        };
        files.reveal_paths_in(&working_directory);
        files
    }

    /// Shows the entries of `/tmp` that a command names.
    pub(crate) fn reveal(&mut self, program: &Program) {
        self.reveal_paths_in(&program.path.to_string_lossy());
        for text in program.args.iter().chain(program.env.iter().map(|(_, value)| value)) {
            self.reveal_paths_in(text);
        }
    }

    fn reveal_paths_in(&mut self, text: &str) {
        for path in text.split([':', ',', '=']) {
            if let Some(rest) = path.strip_prefix("/tmp/") {
                self.temporary.extend(rest.split('/').next().map(str::to_owned));
            }
        }
    }

    /// Describes a visible file. The path is a result of [`HostFiles::resolve`].
    pub(crate) fn metadata(&self, path: &str) -> Option<Metadata> {
        let mut parts = path.split('/').filter(|part| !part.is_empty());
        match (parts.next(), parts.next()) {
            (Some(first), _) if HIDDEN.contains(&first) => return None,
            (Some("tmp"), Some(name))
                if self.working_directory != "/tmp" && !self.temporary.contains(name) =>
            {
                return None;
            }
            _ if self.hidden.contains(Path::new(path)) => return None,
            _ => {}
        }
        let metadata = fs::symlink_metadata(path).ok()?;
        (metadata.is_file() || metadata.is_dir() || metadata.is_symlink()).then_some(metadata)
    }

    /// Returns the names and the modes of the visible entries of a directory.
    pub(crate) fn entries(&self, directory: &str) -> Vec<(String, u32)> {
        if !self.metadata(&format!("{directory}/")).is_some_and(|metadata| metadata.is_dir()) {
            return Vec::new();
        }
        let entries = fs::read_dir(format!("{directory}/")).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let with_mode = |name: String| {
            let metadata = self.metadata(&format!("{directory}/{name}"))?;
            Some((name, metadata.mode()))
        };
        names.filter_map(with_mode).collect()
    }

    /// Removes the symbolic links and the inner dots from an absolute path, whose last component need not exist.
    /// A link in that component is followed only with `follows`.
    pub(crate) fn resolve(&self, volume: &mut Volume, path: &str, follows: bool) -> Result<String, Errno> {
        let mut resolved = String::new();
        // The next component is the last element.
        let mut rest: Vec<String> = path.rsplit('/').map(str::to_owned).collect();
        let mut links = 0;
        while let Some(part) = rest.pop() {
            let is_last = rest.iter().all(String::is_empty);
            match part.as_str() {
                // Some calls treat these endings specially.
                "" | "." | ".." if is_last => resolved = format!("{resolved}/{part}"),
                ".." => resolved.truncate(resolved.rfind('/').unwrap_or(0)),
                _ => {}
            }
            if ["", ".", ".."].contains(&part.as_str()) {
                continue;
            }
            let next = format!("{resolved}/{part}");
            match (volume.find(ROOT, &next), self.metadata(&next)) {
                (Ok(id), _) if is_last || volume.is_directory(id) => {}
                (Ok(_), _) => return Err(Errno::ENOTDIR),
                (Err(_), Some(link)) if link.is_symlink() && (follows || !rest.is_empty()) => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(Errno::ELOOP);
                    }
                    let target = fs::read_link(&next).map_err(|error| errno(&error))?;
                    if target.is_absolute() {
                        resolved.clear();
                    }
                    rest.extend(target.to_string_lossy().rsplit('/').map(str::to_owned));
                    continue;
                }
                (Err(_), Some(directory)) if directory.is_dir() => volume.mirror_directory(&next)?,
                (Err(_), Some(_)) if !rest.is_empty() => return Err(Errno::ENOTDIR),
                (Err(error), None) if !is_last => return Err(error),
                (Err(_), _) => {}
            }
            resolved = next;
        }
        Ok(resolved)
    }
}

/// Returns the number of an error of the host.
pub(crate) fn errno(error: &std::io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}
