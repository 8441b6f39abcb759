//! What a machine needs for other people's programs: a name of its own, and a list of what it has refused.

use std::collections::BTreeSet;

use nix::errno::Errno;

use super::{Kernel, Outcome};

/// The list of refusals stops growing at this length.
const REFUSALS_MAX: usize = 50;
/// The process IDs of two machines begin this far apart.
const IDS_PER_MACHINE: u64 = 1000;

impl Kernel {
    /// Gives the machine a host name, process IDs, and the files by which programs tell machines apart.
    pub(crate) fn set_name(&mut self, name: &str) {
        name.clone_into(&mut self.name);
        self.last_id = self.last_id.max(IDS_PER_MACHINE * u64::from(self.address.octets()[3]));
        let known = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
        let files = [
            ("/etc/hostname", format!("{name}\n")),
            ("/etc/hosts", format!("127.0.0.1 localhost\n{} {name}\n{known}", self.address)),
            ("/etc/machine-id", format!("{:016x}{:016x}\n", self.rng.next_u64(), self.rng.next_u64())),
            // Java maps a shared file in a directory of this name, and uses plain memory if it finds no directory.
            ("/tmp/hsperfdata_root", String::new()),
        ];
        for directory in ["/etc", "/tmp"] {
            self.volume.mirror_directory(directory).expect("the root exists");
        }
        for (path, text) in files {
            self.volume.write(path, text.as_bytes());
        }
    }

    /// Ends a call that needs something which is not simulated. Unless the machine lists refusals, the process ends.
    pub(super) fn refuse(&mut self, what: impl Into<String>, error: Errno) -> Outcome {
        if self.refusals.is_some() { self.decline(what, error) } else { Outcome::Unsupported(what.into()) }
    }

    /// Like [`Kernel::refuse`], for an error that real systems return too. The process never ends.
    pub(super) fn decline(&mut self, what: impl Into<String>, error: Errno) -> Outcome {
        let has_room = |refusals: &&mut BTreeSet<String>| refusals.len() < REFUSALS_MAX;
        if let Some(refusals) = self.refusals.as_mut().filter(has_room) {
            refusals.insert(what.into());
        }
        error.into()
    }
}
