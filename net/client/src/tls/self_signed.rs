//! Generates a self-signed certificate for `--auto-tls` and `--peer-auto-tls`. It encrypts traffic but does
//! not authenticate the member.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};

use super::{TlsError, files};

/// Returns the paths of the certificate and key in `directory`, which etcd may have created. If they are
/// missing or expired, generates a certificate for `hosts` that is valid for `years`.
///
/// # Errors
/// The directory is not writable, or its files are damaged.
pub fn create(directory: &Path, hosts: &[String], years: u64) -> Result<(PathBuf, PathBuf), TlsError> {
    let (cert, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    if cert.exists() && key.exists() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if files::identity(&cert, &key)?.certificate.days_left(now as i64) >= 0 {
            return Ok((cert, key));
        }
        tracing::warn!(path = %cert.display(), "the generated certificate has expired, generating a new one");
    }
    let failed = |error: rcgen::Error| TlsError(format!("cannot generate a certificate: {error}"));
    let mut params = CertificateParams::new(hosts.to_vec()).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.not_before = std::time::SystemTime::now().into();
    let days = u32::try_from(years.max(1).saturating_mul(365)).unwrap_or(u32::MAX).min(1_000_000);
    params.not_after = params.not_before + std::time::Duration::from_secs(u64::from(days) * 24 * 60 * 60);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    // etcd uses P-521, but Chromium does not support that curve and could not show the status page.
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let made = params.self_signed(&pair).map_err(failed)?;
    let store = || {
        fs::create_dir_all(directory)?;
        // The certificate goes first and returns last, so that no crash leaves it beside another key.
        let _ = fs::remove_file(&cert);
        sync_dir(directory)?;
        write(directory, &key, 0o600, &pair.serialize_pem())?;
        write(directory, &cert, 0o644, &made.pem())
    };
    store().map_err(|error| TlsError(format!("{}: {error}", directory.display())))?;
    tracing::info!(path = %cert.display(), "created cert file");
    tracing::info!(path = %key.display(), "created key file");
    Ok((cert, key))
}

/// Replaces a file in `directory` atomically and durably.
fn write(directory: &Path, path: &Path, mode: u32, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    // The mode applies only when a file is created, so remove any old file.
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    sync_dir(directory)
}

/// Syncs a directory, if its file system supports that.
fn sync_dir(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}
