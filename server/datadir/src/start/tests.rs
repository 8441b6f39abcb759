use std::fs;

use cairn_core::identity::{DirectoryId, HistoryId, Identity};
use cairn_core::types::MemberId;
use cairn_core::wal::{Append, Metadata, Wal};

use super::*;
use crate::wal_disk::FsDisk;

const IDS: Metadata = Metadata { cluster_id: 1, member_id: MemberId(2) };

fn directory() -> (DataDir, impl Sized) {
    let root = tempfile::tempdir().unwrap();
    let dir = DataDir::new(root.path().to_str().unwrap(), None);
    let lock = dir.open().unwrap();
    (dir, (lock, root))
}

fn create_log(dir: &DataDir, directory: u64) {
    Wal::create(FsDisk::open(dir.wal()).unwrap(), IDS, &Append::default(), crate::miniature::wal_options())
        .unwrap();
    records::store_identity(dir, Identity { directory: Some(DirectoryId(directory)), history: None })
        .unwrap();
}

#[test]
fn a_refusal_holds_for_its_own_log_and_for_an_empty_directory_with_the_same_ids() {
    let (dir, _files) = directory();
    let decide = |peers| Findings::collect(&dir, false).unwrap().with_peers(peers, String::new()).decide();
    let refused = Refusal::RolledBack.because("the proof");
    create_log(&dir, 7);
    records::store_refusal(&dir, IDS, &refused).unwrap();
    let repeated = Err(Refusal::RolledBack.because("an earlier start was refused: the proof"));
    assert_eq!(decide(Peers::NotAsked), repeated);

    fs::remove_dir_all(dir.wal()).unwrap();
    assert_eq!(decide(Peers::Alone), repeated);
    assert_eq!(decide(Peers::NoObjection), Ok(Plan::CreateAndReturn));
    assert_eq!(decide(Peers::Await(Metadata { member_id: MemberId(3), ..IDS })), Ok(Plan::Join));

    fs::create_dir(dir.wal()).unwrap();
    create_log(&dir, 8);
    assert_eq!(decide(Peers::NotAsked), Ok(Plan::Examine));
}

#[test]
fn the_empty_file_of_an_earlier_release_refuses_a_start_unless_it_is_forced() {
    let (dir, _files) = directory();
    create_log(&dir, 7);
    fs::write(dir.backend_with_suffix("refused"), "").unwrap();
    let decide = |is_forced| Findings::collect(&dir, is_forced).unwrap().decide();
    assert!(decide(false).unwrap_err().detail.contains(Refusal::SecondCluster.symptom()));
    assert_eq!(decide(true), Ok(Plan::Examine));
}

#[test]
fn a_member_returns_although_a_full_disk_has_left_its_record_empty() {
    let (dir, _files) = directory();
    create_log(&dir, 7);
    let refused =
        Refused { lacked: Some(cairn_core::types::Index(5)), ..Refusal::RolledBack.because("the proof") };
    records::store_refusal(&dir, IDS, &refused).unwrap();
    fs::write(dir.backend_with_suffix("refused"), "").unwrap();
    let decide =
        || Findings::collect(&dir, false).unwrap().with_health(Health::Intact, String::new()).decide();
    assert_eq!(decide(), Ok(Plan::Return));
    records::clear_refusal(&dir).unwrap();
    assert_eq!((decide(), fs::read_dir(dir.snap()).unwrap().count()), (Ok(Plan::Restart), 0));
}

#[test]
fn a_new_identity_replaces_the_old_one() {
    let (dir, _files) = directory();
    for (directory, history) in [(Some(1), None), (None, Some(2)), (Some(u64::MAX), Some(3))] {
        let identity = Identity { directory: directory.map(DirectoryId), history: history.map(HistoryId) };
        records::store_identity(&dir, identity).unwrap();
        assert_eq!(records::identity(&dir), Ok(identity));
        assert_eq!(fs::read_dir(dir.wal()).unwrap().count(), 1);
    }
    records::clear_identity(&dir).unwrap();
    assert_eq!(records::identity(&dir), Ok(Identity::default()));
}

#[test]
fn two_identities_count_as_none_until_the_member_stores_its_own() {
    let (dir, _files) = directory();
    create_log(&dir, 7);
    let own = records::identity(&dir).unwrap();
    fs::write(dir.wal().join("8-9.identity"), "").unwrap();
    assert_eq!(records::identity(&dir), Ok(Identity::default()));
    records::store_identity(&dir, own).unwrap();
    assert_eq!(records::identity(&dir), Ok(own));
}

/// `CAIRN_UPDATE_DOCS=1` rewrites the table.
#[test]
fn the_manual_has_the_table_of_refusals() {
    const HEAD: &str = "| The message has | Stored | What to do |\n|---|---|---|\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/refusals.md");
    let page = fs::read_to_string(path).unwrap();
    let (before, rest) = page.split_once(HEAD).expect("the page has the table");
    let (_, after) = rest.split_once("\n\n").expect("a section follows the table");
    let row = |refusal: Refusal| {
        let stored = if refusal.stored_name().is_some() { "yes" } else { "no" };
        format!("| `{}` | {stored} | {}. |\n", refusal.symptom(), refusal.remedy().replace('"', "`"))
    };
    let expected = format!("{before}{HEAD}{}\n{after}", Refusal::ALL.map(row).concat());
    if std::env::var_os("CAIRN_UPDATE_DOCS").is_some() {
        fs::write(path, &expected).unwrap();
    } else {
        assert!(page == expected, "docs/refusals.md is outdated: run this test with CAIRN_UPDATE_DOCS=1");
    }
}
