//! Persists the HTTP proxy's peer URLs across restarts, in `DATA/proxy/cluster` and in etcd's format.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use cairn_datadir::data_dir::{create_dir, private_file, sync_dir};
use serde::{Deserialize, Serialize};

/// The file with the peer URLs.
#[derive(Debug)]
pub(super) struct PeersFile {
    path: PathBuf,
}

#[derive(Deserialize, Serialize)]
struct Content {
    #[serde(rename = "PeerURLs")]
    peer_urls: Vec<String>,
}

impl PeersFile {
    /// Locates the file in a data directory, and creates its parent directory if necessary.
    pub(super) fn open(root: &Path) -> Result<Self, String> {
        let directory = root.join("proxy");
        create_dir(&directory)
            .map_err(|error| format!("cannot create directory {}: {error}", directory.display()))?;
        Ok(Self { path: directory.join("cluster") })
    }

    /// Returns the file's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the stored URLs, or returns `None` if there are none.
    pub(super) fn read(&self) -> Result<Option<Vec<String>>, String> {
        let text = match fs::read(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("cannot read {}: {error}", self.path.display())),
        };
        let content: Content = serde_json::from_slice(&text).map_err(|error| {
            format!(
                "{} is damaged ({error}); remove it, and start with --initial-cluster or --discovery",
                self.path.display()
            )
        })?;
        // Release 0.2.0 may have stored an empty list.
        Ok(Some(content.peer_urls).filter(|urls| !urls.is_empty()))
    }

    /// Replaces the stored URLs atomically.
    pub(super) fn write(&self, peer_urls: &[String]) -> Result<(), String> {
        let new = self.path.with_extension("bak");
        let content =
            serde_json::to_vec(&Content { peer_urls: peer_urls.to_vec() }).map_err(|e| e.to_string())?;
        let write = || {
            let mut file = private_file(&new)?;
            file.set_len(0)?;
            file.write_all(&content)?;
            file.sync_all()?;
            fs::rename(&new, &self.path)?;
            sync_dir(self.path.parent().unwrap_or(Path::new(".")))
        };
        write().map_err(|error: std::io::Error| format!("cannot write {}: {error}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_survive_a_restart_and_damage_is_reported() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = PeersFile::open(directory.path()).expect("a new file");
        assert_eq!(file.read(), Ok(None));
        for urls in [vec!["http://a:1".to_owned(), "http://b:1".to_owned()], vec!["http://c:1".to_owned()]] {
            file.write(&urls).expect("written");
            assert_eq!(PeersFile::open(directory.path()).expect("the same file").read(), Ok(Some(urls)));
        }
        assert_eq!(fs::read_to_string(file.path()).expect("text"), r#"{"PeerURLs":["http://c:1"]}"#);
        file.write(&[]).expect("written");
        assert_eq!(file.read(), Ok(None));
        fs::write(file.path(), "{").expect("damaged");
        assert!(file.read().expect_err("not JSON").contains("is damaged"));
    }
}
