//! The file `member/snap/db.password`, which has two lines: the bcrypt hashes of a new password for `root`, and of the old one.
//!
//! A change to the database or the log would make one member differ from its peers. The member therefore proposes the
//! password at its next start, and deletes the file afterwards.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::PathBuf;

use cairn_core::api::Secret;
use cairn_core::auth::ROOT;
use cairn_core::error::Fatal;
use cairn_core::node::OfflineState;

use crate::data_dir::{DataDir, new_private_file, sync_parent};
use crate::member_files::MemberFiles;
use crate::shadow::Marker;

/// The length of a bcrypt hash.
const HASH_LEN: usize = 60;

/// A change of the password that waits for the member's next start.
#[derive(Debug)]
pub struct Reset {
    /// The hash of the new password.
    pub new: Secret,
    /// The hash to replace. A forgotten file must not undo a later change of the password.
    pub old: Secret,
}

/// Checks that the member's next start can reset the password, and returns its current hash. The member may be running.
///
/// # Errors
/// The member's files are unusable, a conversion is unfinished, or `root` cannot have a password.
pub fn check(dir: &DataDir) -> Result<Secret, Fatal> {
    let root = MemberFiles::read(dir, |files| {
        let mut offline = OfflineState::open(files.ids, files.backend)?;
        offline.apply_entries(&files.log.entries)?;
        Ok(offline.state().auth().user(ROOT).cloned())
    })?;
    if Marker::read(dir)?.is_in_transition() {
        return Err(Fatal::other("the password cannot be reset before \"cairnctl convert finish\""));
    }
    match root.map(|root| root.password) {
        Some(Some(hash)) => Ok(hash),
        Some(None) => Err(Fatal::other(
            "the user root was created without a password; log in with a client certificate whose common name is root",
        )),
        None => Err(Fatal::other(format!(
            "{} has no user root, so authentication is off, or this member has not caught up",
            dir.root().display()
        ))),
    }
}

/// Stores a reset for the member's next start.
///
/// # Errors
/// The directory cannot be written.
pub fn store(dir: &DataDir, reset: &Reset) -> Result<(), Fatal> {
    let path = path(dir);
    let unfinished = path.with_added_extension("tmp");
    let write = || -> io::Result<()> {
        let mut file = new_private_file(&unfinished)?;
        // The member must be able to read the file, also if another user runs the tool.
        let owner = fs::metadata(dir.backend())?;
        if file.metadata()?.uid() != owner.uid() {
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
        write!(file, "{}\n{}", reset.new.0, reset.old.0)?;
        // The file is durable before the rename, so that a start never finds a part of it.
        file.sync_all()?;
        fs::rename(&unfinished, &path)?;
        sync_parent(&path)
    };
    write().map_err(|error| {
        let _ = fs::remove_file(&unfinished);
        Fatal::io(format!("cannot write {}", path.display()), &error)
    })
}

/// Returns the stored reset, if there is one.
///
/// # Errors
/// The file is unreadable or damaged.
pub fn pending(dir: &DataDir) -> Result<Option<Reset>, Fatal> {
    let path = path(dir);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Fatal::io(path.display(), &error)),
    };
    match text.split_once('\n') {
        Some((new, old)) if new.len() == HASH_LEN && new.starts_with("$2a$") => {
            Ok(Some(Reset { new: Secret(new.to_owned()), old: Secret(old.to_owned()) }))
        }
        _ => Err(Fatal::corrupt(format!(
            "{} is damaged; run cairnctl reset-root-password again",
            path.display()
        ))),
    }
}

/// Deletes the stored reset durably, if there is one.
///
/// # Errors
/// The directory cannot be written.
pub fn clear(dir: &DataDir) -> Result<(), Fatal> {
    let path = path(dir);
    match fs::remove_file(&path).and_then(|()| sync_parent(&path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Fatal::io(path.display(), &error)),
        _ => Ok(()),
    }
}

fn path(dir: &DataDir) -> PathBuf {
    dir.backend_with_suffix("password")
}
