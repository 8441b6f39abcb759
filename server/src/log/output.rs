//! Log outputs: standard streams, files, rotated files and the systemd journal.
//!
//! Lines are written whole. A failed write is dropped, because logging must not stop the server and the
//! failure cannot be reported anywhere. A stalled reader does not block the server either (see [`Stream`]).

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::json::timestamp;
use super::stream::Stream;
use super::{LogLevel, LogOutput, Rotation, open_error};

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// One open output.
pub(super) enum Sink {
    Stderr(Stream<io::Stderr>),
    Stdout(Stream<io::Stdout>),
    Journal(UnixDatagram),
    /// A file, which may be a named pipe.
    File(Stream<File>),
    #[cfg(test)]
    Writer(Box<dyn Write + Send>),
    Rotated(RotatedFile),
}

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sink")
    }
}

impl Sink {
    pub(super) fn open(output: &LogOutput, rotation: Option<Rotation>) -> Result<Sink, String> {
        let failure =
            |path: &str, error: io::Error| format!("open sink {path:?}: {}", open_error(path, &error));
        match output {
            LogOutput::Stderr => Ok(Self::stderr()),
            LogOutput::Stdout => Ok(Sink::Stdout(Stream::new(io::stdout()))),
            LogOutput::Journal => {
                let connected = UnixDatagram::unbound().and_then(|socket| {
                    socket.connect(JOURNAL_SOCKET)?;
                    Ok(socket)
                });
                // Fall back to standard error if there is no journal.
                Ok(connected.map_or_else(|_| Self::stderr(), Sink::Journal))
            }
            LogOutput::File(path) => match rotation {
                Some(rotation) => RotatedFile::open(Path::new(path), rotation)
                    .map(Sink::Rotated)
                    .map_err(|e| failure(path, e)),
                None => open_append(Path::new(path), DEFAULT_MODE)
                    .map(|file| Sink::File(Stream::new(file)))
                    .map_err(|error| failure(path, error)),
            },
        }
    }

    fn stderr() -> Sink {
        Sink::Stderr(Stream::new(io::stderr()))
    }

    /// Returns the number of dropped lines once a stalled reader has resumed.
    pub(super) fn recovered(&mut self) -> Option<u64> {
        match self {
            Sink::Stderr(stream) => stream.recovered(),
            Sink::Stdout(stream) => stream.recovered(),
            Sink::File(stream) => stream.recovered(),
            Sink::Journal(_) | Sink::Rotated(_) => None,
            #[cfg(test)]
            Sink::Writer(_) => None,
        }
    }

    pub(super) fn write(&mut self, level: LogLevel, line: &str) {
        let written = match self {
            Sink::Stderr(stream) => stream.write(line),
            Sink::Stdout(stream) => stream.write(line),
            Sink::File(stream) => stream.write(line),
            Sink::Journal(socket) => socket.send(&journal_entry(level, line)).map(drop),
            #[cfg(test)]
            Sink::Writer(writer) => writer.write_all(line.as_bytes()),
            Sink::Rotated(file) => file.write(line.as_bytes()),
        };
        drop(written);
    }
}

/// Encodes an entry in the journal's native protocol. The message is length-prefixed, because a console line
/// may contain a newline.
fn journal_entry(level: LogLevel, line: &str) -> Vec<u8> {
    let priority = match level {
        LogLevel::Debug => 7,
        LogLevel::Info => 6,
        LogLevel::Warn => 4,
        LogLevel::Error => 3,
        LogLevel::Panic | LogLevel::Fatal => 2,
    };
    let line = line.trim_end_matches('\n');
    let mut entry = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=etcd\nMESSAGE\n").into_bytes();
    entry.extend((line.len() as u64).to_le_bytes());
    entry.extend(line.as_bytes());
    entry.push(b'\n');
    entry
}

/// The mode of a new log file, before the umask.
const DEFAULT_MODE: u32 = 0o666;

fn open_append(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(mode).open(path)
}

/// A file that is renamed when it is full. Old files are named as by etcd's rotation library:
/// `name-2006-01-02T15-04-05.000.ext`.
#[derive(Debug)]
pub(crate) struct RotatedFile {
    path: PathBuf,
    file: File,
    size: u64,
    last_rotation: SystemTime,
    rotation: Rotation,
    /// The thread that compresses the newest old file.
    compression: Option<JoinHandle<()>>,
}

impl RotatedFile {
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<RotatedFile> {
        Self::with_file(open_append(path, DEFAULT_MODE)?, path, rotation)
    }

    /// Opens a file that only its owner can read. An existing file keeps its mode unless all users have access.
    pub(crate) fn open_private(path: &Path, rotation: Rotation) -> io::Result<RotatedFile> {
        let file = open_append(path, 0o600)?;
        // A link such as /dev/stdout leads to a file that another process owns.
        let found = path.symlink_metadata()?;
        if found.is_file()
            && found.permissions().mode() & 0o007 != 0
            && let Err(error) = file.set_permissions(Permissions::from_mode(0o600))
        {
            tracing::warn!(path = %path.display(), %error, "cannot make the file private");
        }
        Self::with_file(file, path, rotation)
    }

    fn with_file(file: File, path: &Path, rotation: Rotation) -> io::Result<RotatedFile> {
        let size = file.metadata()?.len();
        Ok(RotatedFile {
            path: path.to_owned(),
            file,
            size,
            last_rotation: SystemTime::UNIX_EPOCH,
            rotation,
            compression: None,
        })
    }

    pub(crate) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let length = line.len() as u64;
        if self.size > 0 && self.size + length > self.rotation.size_bytes_max {
            self.rotate(SystemTime::now())?;
        }
        self.file.write_all(line)?;
        self.size += length;
        Ok(())
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        // Names have millisecond resolution and must be strictly increasing, because the oldest files are
        // found by name.
        let mut at = now.max(self.last_rotation + Duration::from_millis(1));
        while self.backup_path(at).exists() {
            at += Duration::from_millis(1);
        }
        self.last_rotation = at;
        let target = self.backup_path(at);
        self.finish_compression();
        std::fs::rename(&self.path, &target)?;
        self.file = open_append(&self.path, self.file.metadata()?.permissions().mode() & 0o777)?;
        self.size = 0;
        self.remove_old(now)?;
        if self.rotation.compress {
            // After a failure, the old file stays uncompressed.
            self.compression = std::thread::Builder::new().spawn(move || drop(compress(&target))).ok();
        }
        Ok(())
    }

    /// Waits until the newest old file is compressed, so that each old file has one name.
    pub(super) fn finish_compression(&mut self) {
        if let Some(thread) = self.compression.take() {
            let _ = thread.join();
        }
    }

    fn parts(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.map(|p| p.to_string_lossy().into_owned());
        let ext = text(self.path.extension()).map_or(String::new(), |ext| format!(".{ext}"));
        (format!("{}-", text(self.path.file_stem()).unwrap_or_default()), ext)
    }

    fn backup_path(&self, at: SystemTime) -> PathBuf {
        let stamp = timestamp(at).replace(':', "-");
        let stamp = &stamp[..23];
        let (prefix, ext) = self.parts();
        self.path.with_file_name(format!("{prefix}{stamp}{ext}"))
    }

    fn remove_old(&self, now: SystemTime) -> io::Result<()> {
        let (prefix, ext) = self.parts();
        let directory = match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let mut stamped: Vec<(String, PathBuf)> = std::fs::read_dir(directory)?
            .filter_map(|entry| {
                let path = entry.ok()?.path();
                let name = path.file_name()?.to_str()?;
                let rest = name.strip_prefix(&prefix)?;
                let stamp = rest.strip_suffix(&format!("{ext}.gz")).or(rest.strip_suffix(&ext))?;
                // Delete only files that rotation created.
                let is_stamp =
                    stamp.len() == 23 && stamp.as_bytes()[10] == b'T' && stamp.starts_with(char::is_numeric);
                is_stamp.then(|| (stamp.to_owned(), path.clone()))
            })
            .collect();
        stamped.sort();
        let oldest_kept = match self.rotation.age_days_max {
            0 => String::new(),
            days => now
                .checked_sub(Duration::from_secs(days.saturating_mul(86_400)))
                .map_or(String::new(), |limit| timestamp(limit).replace(':', "-")),
        };
        let surplus = match self.rotation.backups_max {
            0 => 0,
            keep => stamped.len().saturating_sub(usize::try_from(keep).unwrap_or(usize::MAX)),
        };
        for (at, (stamp, path)) in stamped.iter().enumerate() {
            if at < surplus || stamp.as_str() < oldest_kept.as_str() {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// Replaces a file with `NAME.gz`.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    let mut source = File::open(path)?;
    let target = open_append(Path::new(&name), source.metadata()?.permissions().mode() & 0o777)?;
    let mut encoder = GzEncoder::new(target, Compression::fast());
    let written = io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()?.sync_all());
    std::fs::remove_file(if written.is_ok() { path } else { Path::new(&name) })
}
