//! Deletes the files that etcd had before a swap, once they can no longer help to explain a difference.

use cairn_datadir::data_dir::DataDir;
use cairn_datadir::takeover;

/// A failure is only logged, because the next start, a revert and the finish all try again.
pub(super) async fn delete(dir: &DataDir) {
    let dir = dir.clone();
    match tokio::task::spawn_blocking(move || takeover::delete_outdated(&dir)).await {
        Ok(Ok(0)) | Err(_) => {}
        Ok(Ok(_)) => tracing::info!("deleted the outdated files of etcd"),
        Ok(Err(error)) => tracing::warn!(%error, "cannot delete the outdated files of etcd"),
    }
}
