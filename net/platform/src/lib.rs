//! What Cairn needs of the operating system and of C libraries.
//!
//! The top level has the system calls that only Linux has, or their fallbacks for other systems, such as macOS. Both
//! have the same items. The fallbacks are compiled on Linux too, so that tests can run them.
//!
//! Invariant: durability depends on none of these calls, and every caller survives their failure. Syncs use the standard
//! library, which flushes the drive's cache on macOS too (`F_FULLFSYNC`). The syncs of `rustix` and `nix` do not.

pub mod background;
pub mod fallback;
#[cfg(target_os = "linux")]
mod linux;
pub mod nss;
#[allow(unsafe_code)]
pub mod x509;

#[cfg(not(target_os = "linux"))]
pub use self::fallback::*;
#[cfg(target_os = "linux")]
pub use self::linux::*;

#[cfg(test)]
mod tests {
    use std::fs::TryLockError;

    use super::*;

    #[test]
    fn a_name_has_one_holder_at_a_time() {
        let [name, other] = ["a", "b"].map(|end| format!("cairn-platform-{}-{end}", std::process::id()));
        for lock in [try_lock_name, fallback::try_lock_name] {
            let held = lock(&name).unwrap();
            assert!(matches!(lock(&name), Err(TryLockError::WouldBlock)));
            lock(&other).unwrap();
            drop(held);
            lock(&name).unwrap();
        }
        for name in [name, other] {
            std::fs::remove_file(fallback::lock_path(&name)).unwrap();
        }
    }
}
