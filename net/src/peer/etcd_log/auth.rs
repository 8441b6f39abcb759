//! Translates changes of users and roles. The numbers are those of the fields in `raft_log.proto` and `rpc.proto`.

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use bcrypt::Version;
use cairn_core::api::{AuthOp, Permission, PermissionKind, Secret};
use cairn_core::bolt::text::{IMPOSSIBLE, text};
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::types::KeyRange;
use sha2::{Digest as _, Sha256};

use super::wire::Message;

/// Go's decoder accepts surplus bits in the last character.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
const PASSWORD_BYTES_MAX: usize = 72;

/// How the password of an entry becomes a hash.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hasher {
    /// Numbers that no other entry has.
    pub(super) unique: [u64; 3],
    pub(super) cost: u32,
    /// A takeover does not know the release.
    pub(super) release: Option<EtcdRelease>,
}

impl Hasher {
    /// Returns the hash for a request, or `None` if etcd refuses the password.
    ///
    /// In etcd 3.5 and later, the entry contains the hash. In 3.4 it contains the password, which each member hashes with its
    /// own salt. Cairn's members must all compute the same hash, so the salt is derived from the unique numbers. The salt need
    /// not be secret, but it must not depend on the password, because it would then allow cheap guessing.
    fn hash(self, name: &str, password: &[u8], encoded: &[u8], may_be_empty: bool) -> Option<Secret> {
        let release = self.release.unwrap_or(EtcdRelease::NEWEST);
        if release.logs_hashes() && (!encoded.is_empty() || password.is_empty() && may_be_empty) {
            let encoded: Vec<u8> = encoded.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect();
            return BASE64.decode(encoded).ok().map(|hash| Secret(text(&hash)));
        }
        if password.len() > PASSWORD_BYTES_MAX
            && self.release.is_some_and(EtcdRelease::refuses_long_passwords)
        {
            return None;
        }
        let mut digest = Sha256::new();
        self.unique.iter().for_each(|number| digest.update(number.to_be_bytes()));
        digest.update(name);
        let salt = *digest.finalize().first_chunk()?;
        let hash = bcrypt::hash_with_salt(password, self.cost.clamp(4, 31), salt).ok()?;
        Some(Secret(hash.format_for_version(Version::TwoA)))
    }
}

/// Translates the request in the field `number` of an entry. Returns `None` if it can change nothing.
pub(super) fn change(number: u64, wire: &Message<'_>, hasher: Hasher) -> Option<AuthOp> {
    let name = wire.text(1);
    Some(match number {
        1000 => AuthOp::Enable,
        1011 => AuthOp::Disable,
        1100 if wire.message(3).flag(1) => AuthOp::UserAdd { name, password: None },
        1100 => {
            let password = Some(hasher.hash(&name, wire.slice(2), wire.slice(4), false)?);
            AuthOp::UserAdd { name, password }
        }
        1101 => AuthOp::UserDelete { name },
        1103 => {
            let hash = hasher.hash(&name, wire.slice(2), wire.slice(3), true);
            // Since 3.5, a user without a password still counts as changed.
            let refused =
                hasher.release.is_none_or(EtcdRelease::logs_hashes).then(|| Secret(IMPOSSIBLE.to_owned()));
            AuthOp::UserChangePassword { password: hash.or(refused)?, name }
        }
        1104 => AuthOp::UserGrantRole { user: name, role: wire.text(2) },
        1105 => AuthOp::UserRevokeRole { user: name, role: wire.text(2) },
        1200 => AuthOp::RoleAdd { name },
        1201 => AuthOp::RoleDelete { name },
        1203 => {
            let granted = wire.messages(2).next()?;
            let range = KeyRange::new(granted.bytes(2), granted.bytes(3));
            let permission = Permission { kind: PermissionKind::of_number(granted.int(1)), range };
            AuthOp::RoleGrantPermission { role: name, permission }
        }
        1204 => {
            AuthOp::RoleRevokePermission { role: name, range: KeyRange::new(wire.bytes(2), wire.bytes(3)) }
        }
        _ => return None,
    })
}
