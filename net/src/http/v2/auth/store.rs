//! Stores v2 users and roles in a reserved directory of the v2 store, so that they are replicated and
//! included in snapshots.
//!
//! Each member caches the records in memory and watches the directory.
//!
//! Invariant: a change made through this member is in its cache before the client gets the response.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::api::{Secret, V2Op, V2Request, V2Result};
use cairn_core::error::Error;
use cairn_core::v2::import::AUTH_DIRECTORY;
use cairn_core::v2::{Command, Expected, KeyNode, Path, Watch};
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::sync::OnceCell;

use super::super::{V2Call, V2Http};
use super::security::{Role, Security, User};
use crate::admit::auth::Passwords;
use crate::clock::now;

/// The reserved directory. A client that names it gets "key not found".
const ROOT: &[u8] = AUTH_DIRECTORY;
/// The delay before a failed reload is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The bcrypt cost of etcd's v2 API, which ignores `--bcrypt-cost`.
const COST: u32 = 10;

/// Returns whether a path is in the reserved directory.
pub(in crate::http::v2) fn is_reserved(path: &Path) -> bool {
    let rest = path.as_bytes().strip_prefix(ROOT);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// One record: a user, a role, or whether authentication is on.
#[derive(Clone, Copy, Debug)]
pub(super) enum Record<'a> {
    Enabled,
    User(&'a str),
    Role(&'a str),
}

impl Record<'_> {
    fn path(self) -> Path {
        let text = match self {
            Self::Enabled => "enabled".to_owned(),
            // The `=` keeps a name such as `..` from being interpreted as a path element.
            Self::User(name) => format!("users/={name}"),
            Self::Role(name) => format!("roles/={name}"),
        };
        Path::new(&[ROOT, b"/", text.as_bytes()].concat()).expect("three levels are allowed")
    }
}

/// This member's cache of the records.
#[derive(Debug)]
pub(in crate::http::v2) struct Store {
    security: RwLock<Arc<Security>>,
    following: OnceCell<()>,
    passwords: Passwords,
    /// For each hash, a digest of the last correct password, because bcrypt takes tens of milliseconds.
    verified: Mutex<BTreeMap<String, [u8; 32]>>,
}

impl Default for Store {
    fn default() -> Self {
        Self {
            security: RwLock::default(),
            following: OnceCell::new(),
            passwords: Passwords::new(COST),
            verified: Mutex::default(),
        }
    }
}

impl Store {
    /// Returns the number of long polls that this cache has open.
    pub(in crate::http::v2) fn own_watchers(&self) -> u64 {
        u64::from(self.following.initialized())
    }
}

/// Returns the records in a directory, by name.
fn records<T: DeserializeOwned>(directory: &KeyNode) -> BTreeMap<String, T> {
    let record = |node: &KeyNode| {
        let name = node.key.as_bytes().rsplit(|byte| *byte == b'/').next()?.strip_prefix(b"=")?;
        let record = serde_json::from_slice(node.value.as_ref()?).ok()?;
        Some((String::from_utf8_lossy(name).into_owned(), record))
    };
    directory.nodes.iter().filter_map(record).collect()
}

impl V2Http {
    /// Returns the current auth state. The first call loads it and starts watching for changes.
    pub(super) async fn security(&self) -> Result<Arc<Security>, Error> {
        let follow = || async {
            let index = self.reload().await?;
            let state = self.clone();
            tokio::spawn(async move { state.follow(index).await });
            Ok::<(), Error>(())
        };
        self.auth.following.get_or_try_init(follow).await?;
        Ok(self.auth.security.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Reloads the cache from the directory, and returns the store's index.
    async fn reload(&self) -> Result<u64, Error> {
        let path = Path::new(ROOT).expect("one level is allowed");
        let reply =
            self.read_own(V2Request::Get { path, recursive: true, quorum: false, now: now() }).await?;
        let mut security = Security::default();
        if let V2Result::Event(event) = reply.result {
            for node in &event.node.nodes {
                match node.key.as_bytes().strip_prefix(ROOT) {
                    Some(b"/enabled") => security.enabled = node.value.as_deref() == Some(b"true"),
                    Some(b"/users") => security.users = records::<User>(node),
                    Some(b"/roles") => security.roles = records::<Role>(node),
                    _ => {}
                }
            }
        }
        *self.auth.security.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(security);
        Ok(reply.index)
    }

    /// Reloads the cache after every change to the directory, including changes made through other members.
    async fn follow(self, mut index: u64) {
        let path = Path::new(ROOT).expect("one level is allowed");
        loop {
            let watch = Watch { path: path.clone(), recursive: true, since: index + 1 };
            let found = self.read_own(V2Request::Wait(watch)).await.map(|reply| reply.result);
            if matches!(found, Ok(V2Result::Nothing)) {
                continue;
            }
            if found.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            // An error usually means that the history no longer reaches back to `index`. The cache is
            // reloaded either way.
            match self.reload().await {
                Ok(now) => index = now,
                Err(Error::Stopped) => return,
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Hashes a password for storage.
    pub(super) async fn hash(&self, password: String) -> Result<String, Error> {
        Ok(self.auth.passwords.hash(password).await?.0)
    }

    /// Returns whether `password` is the user's password.
    pub(super) async fn is_password(&self, user: &User, password: &str) -> Result<bool, Error> {
        let digest: [u8; 32] = Sha256::digest(password).into();
        let verified = || self.auth.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if verified().get(&user.password) == Some(&digest) {
            return Ok(true);
        }
        let hash = Secret(user.password.clone());
        let correct = self.auth.passwords.matches(password.to_owned(), hash).await?;
        if correct {
            let hashes =
                self.security().await?.users.values().map(|user| user.password.clone()).collect::<Vec<_>>();
            let mut verified = verified();
            verified.retain(|hash, _| hashes.contains(hash));
            verified.insert(user.password.clone(), digest);
        }
        Ok(correct)
    }
}

impl V2Call {
    /// Replaces the record `old` with `new`, or removes it if `new` is `None`. Returns false if a concurrent
    /// change came first.
    pub(super) async fn write(
        &self,
        record: Record<'_>,
        old: Option<String>,
        new: Option<String>,
    ) -> Result<bool, Error> {
        let path = record.path();
        let ttl = None;
        let command = match (old, new.map(Bytes::from)) {
            (_, None) => Command::Delete { path, dir: false, recursive: false },
            (None, Some(value)) => Command::Create { path, dir: false, value, ttl },
            (Some(old), Some(value)) => {
                let expected = Expected { value: old.into(), index: 0 };
                Command::CompareAndSwap { path, expected, value, ttl, refresh: false }
            }
        };
        let reply = self.submit(V2Request::Change(V2Op { command, now: now() })).await?;
        self.reload().await?;
        Ok(matches!(reply.result, V2Result::Event(_)))
    }
}
