//! Stores etcd's snapshot for a comparison, without delaying etcd or the other users of this host's disk.
//!
//! The snapshot's digest is not checked, which saves a pass over the file. Damage can only make the comparison fail, and a
//! difference must appear twice.

use std::fs::File;
use std::io::{self, Write as _};
use std::time::Duration;

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::shadow::scratch_file;
use cairn_datadir::snapshot::SnapshotFile;
use cairn_datadir::takeover::check_download_space;
use cairn_rafthttp::client::SnapshotStream;
use tokio::time::{Instant, sleep_until};

/// One step of this size in this time makes 62 MiB/s. A faster transfer takes the CPU from etcd's clients. During a slower
/// one, etcd's file grows for longer.
const STEP_BYTES: usize = 256 << 10;
const STEP_TIME: Duration = Duration::from_millis(4);
/// A larger snapshot is read twice as fast, because etcd warns about a transfer below 100 MiB/s after 30 seconds.
const SLOW_BYTES_MAX: u64 = 3 << 29;
/// How much lost time the following steps may make up for.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);
/// The kernel would write the file in one burst, which delays every log on the same disk. So each step is handed to the disk at
/// once, and after this many steps the transfer waits for the disk.
const SYNC_STEPS: u64 = 64;
/// How much of the file is freed at once. The kernel does not yield the CPU while it drops the cached pages.
const SHRINK_BYTES: u64 = 1 << 20;

/// A snapshot in a file without a name. Dropping it frees the space in the background.
pub(super) struct Download(File);

impl Download {
    pub(super) async fn receive(dir: &DataDir, mut stream: SnapshotStream) -> Result<Self, String> {
        check_download_space(dir, stream.bytes)?;
        let failed = |error: io::Error| format!("cannot store the snapshot: {error}");
        let (mut download, mut buffer) = (Self(scratch_file(dir, "to-compare")?), Vec::new());
        let (mut due, step_time) =
            (Instant::now(), if stream.bytes > SLOW_BYTES_MAX { STEP_TIME / 2 } else { STEP_TIME });
        let mut offset = 0;
        for step in 1.. {
            while buffer.len() < STEP_BYTES
                && let Some(part) = stream.part().await?
            {
                buffer.extend_from_slice(&part);
            }
            let (is_last, end) = (buffer.len() < STEP_BYTES, offset + buffer.len() as u64);
            let written = tokio::task::spawn_blocking(move || {
                download.0.write_all(&buffer)?;
                cairn_platform::start_writing(&download.0, offset);
                if step % SYNC_STEPS == 0 {
                    download.0.sync_data()?;
                }
                buffer.clear();
                Ok((download, buffer))
            });
            (download, buffer) = written.await.map_err(|error| error.to_string())?.map_err(failed)?;
            if is_last {
                break;
            }
            offset = end;
            due = (due + CATCH_UP_MAX).max(Instant::now()) + step_time - CATCH_UP_MAX;
            sleep_until(due).await;
        }
        Ok(download)
    }

    pub(super) fn open(&self) -> Result<SnapshotFile, String> {
        let file = self.0.try_clone().map_err(|error| error.to_string())?;
        Ok(SnapshotFile::from_file(file, "its snapshot".into())?)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        let Ok(file) = self.0.try_clone() else { return };
        let mut bytes = file.metadata().map_or(0, |metadata| metadata.len());
        // After any failure, closing the file frees the rest.
        let _ = cairn_platform::background::spawn("shadow-cleanup", move || {
            while bytes > SHRINK_BYTES && file.set_len(bytes - SHRINK_BYTES).is_ok() {
                bytes -= SHRINK_BYTES;
                cairn_platform::background::pause();
            }
        });
    }
}
