//! Resolves the paths in calls to a file of the volume, a file of the host, or a simulated device.

use std::os::unix::fs::PermissionsExt as _;

use nix::errno::Errno;
use nix::libc;

use super::{Caller, Kernel, Kind, Outcome, Return};
use crate::host::HostFiles;
use crate::volume::{EMPTY, Name, ROOT, is_ordinary};

/// A directory's descriptor, and the address of a path that may be relative to it. With the address 0, the descriptor
/// itself is meant.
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
    HostName,
    Statistics,
    AuxiliaryVector,
}

/// Returns the file of a call whose `flags` may permit an empty path.
pub(super) fn at_or_descriptor(caller: Caller, (directory, path): At, flags: u64) -> At {
    let is_empty = flags as i32 & libc::AT_EMPTY_PATH != 0 && caller.memory.read(path, 1) == Ok(vec![0]);
    (directory, if is_empty { 0 } else { path })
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
            "" if address != 0 => return Err(Errno::ENOENT.into()),
            "/dev/null" => Some(Device::Null),
            "/dev/random" | "/dev/urandom" => Some(Device::Random),
            "/dev/stdin" => Some(Device::Standard(0)),
            "/dev/stdout" => Some(Device::Standard(1)),
            "/dev/stderr" => Some(Device::Standard(2)),
            "/proc/sys/kernel/random/boot_id" => Some(Device::BootId),
            "/proc/sys/kernel/hostname" => Some(Device::HostName),
            "/proc/self/stat" if self.host.is_some() => Some(Device::Statistics),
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
        // A file, or a directory that has been removed, leads to no file of the host.
        let Ok(directory) = self.volume.path_of(start) else { return Ok(Place::Volume(start, path)) };
        let path = format!("{directory}/{path}");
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

    /// Returns a name that a call may create, remove or replace, and whether a slash follows it.
    pub(super) fn name(&mut self, caller: Caller, at: At) -> Return<(Name, bool)> {
        let Place::Volume(start, path) = self.locate(caller, at, false)? else {
            return Err(Errno::EROFS.into());
        };
        let name = self.volume.split(start, &path)?;
        let is_on_host = |host: &HostFiles| path.starts_with('/') && host.metadata(&path).is_some();
        if is_ordinary(&name) && self.host.as_ref().is_some_and(is_on_host) {
            return Err(Errno::EROFS.into());
        }
        Ok((name, path.ends_with('/')))
    }

    /// Like [`Kernel::name`], for a name that must not exist yet.
    pub(super) fn new_name(&mut self, caller: Caller, at: At) -> Return<(Name, bool)> {
        match self.name(caller, at) {
            Err(Outcome::Failed(Errno::EROFS)) => Err(Errno::EEXIST.into()),
            Ok((name, _)) if !is_ordinary(&name) || self.volume.look_up(&name)?.is_some() => {
                Err(Errno::EEXIST.into())
            }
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
