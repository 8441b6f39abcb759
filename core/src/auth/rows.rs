//! The stored form of the auth state: one status row, and one row per user and per role.
//!
//! Invariant: each value starts with a format byte, and rows written by earlier releases stay readable.

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Auth, Role, User};

const FORMAT: u8 = 1;
/// The first byte of a key is the row's kind. The name follows, except in the status row.
const STATUS: u8 = b's';
const USER: u8 = b'u';
const ROLE: u8 = b'r';

/// A row to store, or to delete if the value is `None`.
pub type AuthRow = (Bytes, Option<Bytes>);

#[derive(Serialize, Deserialize)]
struct Status {
    enabled: bool,
    revision: u64,
}

impl Auth {
    /// Rebuilds the state from its rows.
    ///
    /// # Errors
    /// This version cannot read one of the rows.
    pub fn load(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<Self, String> {
        let mut auth = Self::default();
        for (key, value) in rows {
            let (&kind, name) = key.split_first().ok_or("an auth row has no key")?;
            let name = String::from_utf8(name.to_vec()).map_err(|error| error.to_string())?;
            match kind {
                STATUS => {
                    let status: Status = decode(&value)?;
                    (auth.enabled, auth.revision) = (status.enabled, status.revision);
                }
                USER => drop(auth.users.insert(name, decode::<User>(&value)?)),
                ROLE => drop(auth.roles.insert(name, decode::<Role>(&value)?)),
                other => return Err(format!("an auth row has the unknown kind {other}")),
            }
        }
        let names: Vec<String> = auth.users.keys().cloned().collect();
        names.iter().for_each(|name| auth.derive_grants(name));
        Ok(auth)
    }

    /// Builds the state from imported data, such as an etcd database.
    pub fn from_parts(
        enabled: bool,
        revision: u64,
        users: impl IntoIterator<Item = (String, User)>,
        roles: impl IntoIterator<Item = (String, Role)>,
    ) -> Self {
        let (users, roles) = (users.into_iter().collect(), roles.into_iter().collect());
        let mut auth = Self { enabled, revision, users, roles, ..Self::default() };
        let names: Vec<String> = auth.users.keys().cloned().collect();
        names.iter().for_each(|name| auth.derive_grants(name));
        auth
    }

    /// Returns every row of the state.
    pub fn rows(&self) -> Vec<AuthRow> {
        let users = self.users.keys().map(|name| self.user_row(name));
        let roles = self.roles.keys().map(|name| self.role_row(name));
        std::iter::once(self.status_row()).chain(users).chain(roles).collect()
    }

    pub(super) fn status_row(&self) -> AuthRow {
        let status = Status { enabled: self.enabled, revision: self.revision };
        (Bytes::from_static(&[STATUS]), Some(encode(&status)))
    }

    pub(super) fn user_row(&self, name: &str) -> AuthRow {
        (key(USER, name), self.users.get(name).map(encode))
    }

    pub(super) fn role_row(&self, name: &str) -> AuthRow {
        (key(ROLE, name), self.roles.get(name).map(encode))
    }
}

fn key(kind: u8, name: &str) -> Bytes {
    [&[kind], name.as_bytes()].concat().into()
}

fn encode(value: &impl Serialize) -> Bytes {
    let mut out = vec![FORMAT];
    bincode::serde::encode_into_std_write(value, &mut out, bincode::config::standard())
        .expect("a row always encodes into memory");
    out.into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let (&format, body) = bytes.split_first().ok_or("auth row is empty")?;
    if format != FORMAT {
        return Err(format!("unsupported auth row format {format} (expected {FORMAT})"));
    }
    let (value, used) = crate::decode::from_slice(body).map_err(|error| error.to_string())?;
    if used == body.len() { Ok(value) } else { Err("auth row has trailing bytes".to_owned()) }
}
