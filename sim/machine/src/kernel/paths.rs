//! Resolves the paths in calls to a file of the volume, a file of the host, or a simulated device.

use std::os::unix::fs::PermissionsExt as _;

use nix::errno::Errno;
use nix::libc;

use super::{Caller, Kernel, Kind, Outcome, Return};
use crate::volume::{EMPTY, Name, ROOT};

/// A directory's descriptor, and the address of a path that may be relative to it. The address 0 is an empty path.
pub(super) type At = (u64, u64);

pub(super) const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// The target of a path.
#[derive(Debug)]
pub(super) enum Place {
    /// A directory's inode and a path from there, whose last component need not exist.
    Volume(u64, String),
    /// A regular file or a symbolic link of the host.
    Host(String),
    Device(Device),
    /// An open object that is not on the volume.
    Object(u64),
}

/// A file of `/dev` or `/proc`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Device {
    Null,
    Random,
    /// Another name for a descriptor.
    Standard(u64),
    BootId,
    AuxiliaryVector,
}

impl Kernel {
    /// A symbolic link in the last component is followed only with `follows`.
    pub(super) fn locate(
        &mut self,
        caller: Caller,
        (directory, address): At,
        follows: bool,
    ) -> Return<Place> {
        let mut path = if address == 0 { String::new() } else { caller.memory.string(address)? };
        let device = match path.as_str() {
            "/dev/null" => Some(Device::Null),
            "/dev/random" | "/dev/urandom" => Some(Device::Random),
            "/dev/stdin" => Some(Device::Standard(0)),
            "/dev/stdout" => Some(Device::Standard(1)),
            "/dev/stderr" => Some(Device::Standard(2)),
            "/proc/sys/kernel/random/boot_id" => Some(Device::BootId),
            "/proc/self/auxv" => Some(Device::AuxiliaryVector),
            // Without this device, AWS-LC collects entropy from the time stamp counter, which takes seconds here.
            "/dev/sysgenid" => return Ok(Place::Volume(EMPTY, String::new())),
            _ => None,
        };
        if let Some(device) = device {
            return Ok(Place::Device(device));
        }
        let mut start = ROOT;
        if path.starts_with('/') {
            if self.host.is_some() && path == OWN_EXECUTABLE {
                return Ok(Place::Host(self.process(caller.process).tracee.executable()));
            }
        } else if directory as i32 == libc::AT_FDCWD {
            if path.is_empty() {
                return Err(Errno::ENOENT.into());
            }
            path = format!("{}/{path}", self.process(caller.process).working_directory);
        } else {
            let id = self.resolve(caller, directory)?;
            match &self.objects[&id].kind {
                Kind::File(file) if path.is_empty() => return Ok(Place::Volume(file.inode, path)),
                Kind::File(file) => start = file.inode,
                _ if path.is_empty() => return Ok(Place::Object(id)),
                _ => return Err(Errno::ENOTDIR.into()),
            }
        }
        let Some(host) = &self.host else { return Ok(Place::Volume(start, path)) };
        let path = format!("{}/{path}", self.volume.path_of(start)?);
        let path = host.resolve(&mut self.volume, &path, follows)?;
        let is_on_host = self.volume.find(ROOT, &path).is_err() && host.metadata(&path).is_some();
        Ok(if is_on_host { Place::Host(path) } else { Place::Volume(ROOT, path) })
    }

    /// Returns an inode of the volume. Any other file cannot be changed.
    pub(super) fn find(&mut self, caller: Caller, at: At) -> Return {
        match self.locate(caller, at, true)? {
            Place::Volume(start, path) => Ok(self.volume.find(start, &path)?),
            _ => Err(Errno::EROFS.into()),
        }
    }

    /// Returns a name that a call may remove or replace.
    pub(super) fn name(&mut self, caller: Caller, at: At) -> Return<Name> {
        let Place::Volume(start, path) = self.locate(caller, at, false)? else {
            return Err(Errno::EROFS.into());
        };
        if self.host.as_ref().is_some_and(|host| host.metadata(&path).is_some()) {
            return Err(Errno::EROFS.into());
        }
        Ok(self.volume.name(start, &path)?)
    }

    /// Returns a name that does not exist yet.
    pub(super) fn new_name(&mut self, caller: Caller, at: At) -> Return<Name> {
        match self.name(caller, at) {
            Err(Outcome::Failed(Errno::EROFS)) => Err(Errno::EEXIST.into()),
            Ok(name) if self.volume.get(&name).is_some() => Err(Errno::EEXIST.into()),
            other => other,
        }
    }

    /// Checks that a file exists, and that it permits the access `mode`.
    pub(super) fn access(&mut self, caller: Caller, at: At, mode: i32) -> Return {
        let permissions = match self.locate(caller, at, true)? {
            Place::Volume(start, path) => {
                let inode = self.volume.inode(self.volume.find(start, &path)?);
                if inode.is_directory { 0o777 } else { inode.mode }
            }
            Place::Host(_) if mode & libc::W_OK != 0 => return Err(Errno::EROFS.into()),
            Place::Host(path) => std::fs::metadata(path)?.permissions().mode().into(),
            Place::Device(_) | Place::Object(_) => 0,
        };
        if mode & libc::X_OK != 0 && permissions & 0o111 == 0 { Err(Errno::EACCES.into()) } else { Ok(0) }
    }

    pub(super) fn read_link(&mut self, caller: Caller, at: At, buffer: u64, len: u64) -> Return {
        let target = match self.locate(caller, at, false)? {
            Place::Host(path) if caller.memory.string(at.1)? == OWN_EXECUTABLE => path,
            Place::Host(path) => std::fs::read_link(path)?.to_string_lossy().into_owned(),
            _ => return self.access(caller, at, libc::F_OK).and(Err(Errno::EINVAL.into())),
        };
        caller.copy_out(buffer, &target.as_bytes()[..target.len().min(len as usize)])
    }

    pub(super) fn change_directory(&mut self, caller: Caller, at: At) -> Return {
        let Place::Volume(start, path) = self.locate(caller, at, true)? else {
            return Err(Errno::ENOTDIR.into());
        };
        let path = self.volume.path_of(self.volume.find(start, &path)?)?;
        self.process(caller.process).working_directory = path;
        Ok(0)
    }

    pub(super) fn working_directory(&mut self, caller: Caller, buffer: u64, len: u64) -> Return {
        let path = format!("/{}\0", self.process(caller.process).working_directory.trim_start_matches('/'));
        if path.len() as u64 > len {
            Err(Errno::ERANGE.into())
        } else {
            caller.copy_out(buffer, path.as_bytes())
        }
    }
}
