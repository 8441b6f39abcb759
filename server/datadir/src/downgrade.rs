//! `cairnctl downgrade prepare`: makes a stopped member's directory fit for releases before 0.3.0.
//!
//! Those releases refuse some logs that later ones accept. They also keep no side files up to date, so a later release
//! would find outdated ones after the next upgrade.
//!
//! Invariant: nothing is changed unless the log and the database are intact. This release can still start afterwards.

use cairn_core::backend::Backend as _;
use cairn_core::error::Fatal;
use cairn_core::node::{Recovered, check_continuity, unapplied_log};
use cairn_core::types::Index;
use cairn_core::wal::{END_FILE, TailReport, Wal};

use crate::data_dir::DataDir;
use crate::read_only::{check_owner, open_read_only, read_log, refuse_etcd};
use crate::records;
use crate::reserve::Reserve;
use crate::start::Findings;
use crate::wal_disk::FsDisk;

/// Prepares the directory.
///
/// # Errors
/// The member is running, or its files need a repair.
pub fn prepare(dir: &DataDir) -> Result<(), Fatal> {
    refuse_etcd(dir)?;
    let _locked = dir.open_existing()?;
    // Those releases would ignore a stored refusal.
    let findings = Findings::collect(dir, false)?;
    findings.decide()?;
    findings.standing_refusal().map_or(Ok(()), Err)?;
    check_intact(dir)?;

    // The opening erases a torn write, and the release deletes the damaged files of a rebuilt log.
    let disk = FsDisk::open(dir.wal()).map_err(|error| Fatal::io(dir.wal().display(), &error))?;
    let (mut wal, _) = Wal::open(disk, crate::miniature::wal_options())?;
    wal.release(Index::ZERO)?;
    drop(wal);

    Reserve::new(dir).release();
    records::set_founder(dir, false)?;
    records::clear_identity(dir)?;
    records::remove(&dir.wal().join(END_FILE))
}

fn check_intact(dir: &DataDir) -> Result<(), Fatal> {
    let unrepaired = |what: &str| {
        Fatal::corrupt(format!(
            "{} is not ready for a downgrade: {what}; start the member with this release, and let it finish the repair",
            dir.root().display()
        ))
    };
    let log = read_log(dir)?;
    if matches!(log.tail, TailReport::Rebuilt { .. }) {
        return Err(unrepaired("the log is damaged"));
    }
    let backend = open_read_only(dir).and_then(|backend| backend.verify().map(|()| backend));
    let backend = backend.map_err(|error| unrepaired(&error.message))?;
    check_owner(dir, log.metadata.member_id, &*backend.view()?)?;
    let log = Recovered::from(log);
    let rest = check_continuity(backend, &log).and_then(|applied| unapplied_log(log, applied));
    if rest.map_err(|error| unrepaired(&error.message))?.promised.is_some() {
        return Err(unrepaired("the log lacks entries"));
    }
    Ok(())
}
