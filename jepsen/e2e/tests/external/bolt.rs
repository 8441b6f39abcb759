//! The bbolt codec against etcd itself. etcd must restore, serve and modify a file that Cairn wrote, and
//! Cairn must read the file that etcd then saves.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::{DeleteRangeRequest, PutRequest};
use cairn_core::backend::Backend as _;
use cairn_core::backend::Table;
use cairn_core::backend::mem::MemBackend;
use cairn_core::bolt::has_checksum;
use cairn_core::bolt::read::{ReadAt, Reader};
use cairn_core::bolt::rows::{self, BUCKETS, LeaseRow};
use cairn_core::bolt::write::{EachRow, Plan, Rows, WriteError};
use cairn_core::cluster::VERSION_KEY;
use cairn_core::error::Fatal;
use cairn_core::export::Snapshot;
use cairn_core::lease::Lease;
use cairn_core::mvcc::Store;
use cairn_core::node::bootstrap_batch;
use cairn_core::types::{KeyValue, Revision};
use cairn_e2e::ctl::{Tool, output, restore_command};
use cairn_e2e::servers::Side;
use cairn_harness::{Member, Ports, free_port, loopback_url};
use sha2::{Digest as _, Sha256};

const KEYS: i64 = 5_000;
const LEASE: i64 = 0x1234_5678_9abc_def0;

/// The keys `k00000` and up, one per revision from 2, followed by an update and a deletion. Every 500th value
/// is large.
struct Sample;

fn sample_value(i: i64) -> Vec<u8> {
    let len = if i % 500 == 499 { 100_000 } else { 10 + usize::try_from(i % 90).unwrap() };
    vec![b'a' + u8::try_from(i % 26).unwrap(); len]
}

fn sample_kv(i: i64, revision: i64, version: i64, value: Vec<u8>) -> KeyValue {
    KeyValue {
        key: format!("k{i:05}").into(),
        create_revision: i + 2,
        mod_revision: revision,
        version,
        value: value.into(),
        lease: if i == 0 { LEASE } else { 0 },
    }
}

impl Rows for Sample {
    fn for_each(&self, bucket: &str, each: &mut EachRow<'_>) -> Result<(), WriteError> {
        match bucket {
            "auth" => each(rows::AUTH_REVISION, &1u64.to_be_bytes()),
            "cluster" => each(rows::CLUSTER_VERSION, b"3.4.0"),
            "meta" => each(rows::CONSISTENT_INDEX, &9u64.to_be_bytes()),
            "lease" => {
                let row = LeaseRow { id: LEASE, ttl: 100_000, remaining: 0 };
                each(&rows::lease_key(LEASE), &rows::encode_lease(row))
            }
            "key" => {
                let mut put = |kv: KeyValue| {
                    let key = rows::revision_key(Revision::new(kv.mod_revision, 0), false);
                    each(&key, &rows::encode_key_value(&kv))
                };
                (0..KEYS).try_for_each(|i| put(sample_kv(i, i + 2, 1, sample_value(i))))?;
                put(sample_kv(7, KEYS + 2, 2, b"updated".to_vec()))?;
                let gone = KeyValue { key: "k00008".into(), ..KeyValue::default() };
                let key = rows::revision_key(Revision::new(KEYS + 3, 0), true);
                each(&key, &rows::encode_key_value(&gone))
            }
            _ => Ok(()),
        }
    }
}

struct OnDisk(File);

impl ReadAt for OnDisk {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> Result<(), Fatal> {
        Ok(self.0.read_exact_at(out, offset)?)
    }

    fn size(&self) -> u64 {
        self.0.metadata().map_or(0, |metadata| metadata.len())
    }
}

/// Writes a snapshot file with its checksum, and returns the size of the database.
fn write_snapshot(path: &Path, buckets: &[&'static str], rows: &impl Rows) -> u64 {
    let plan = Plan::new(buckets, rows).unwrap();
    let mut file = File::create(path).unwrap();
    let mut hash = Sha256::new();
    plan.write(buckets, rows, &mut |bytes| {
        hash.update(bytes);
        file.write_all(bytes).map_err(|error| WriteError::Sink(error.into()))
    })
    .unwrap();
    file.write_all(&hash.finalize()).unwrap();
    plan.size()
}

fn snapshot_status(path: &Path) -> String {
    output(&mut Tool::Etcdctl.command(&format!("snapshot status {} -w json", path.display())))
}

/// Restores a snapshot with etcdctl and starts etcd on it.
fn restore_with_etcd(path: &Path) -> Member {
    let mut member = Member::new(&Side::Etcd.binary(), path.parent().unwrap(), "m", Ports::free());
    output(&mut restore_command(Tool::Etcdctl.binary(), path, &member));
    member.start().unwrap();
    member
}

#[test]
fn etcd_serves_what_cairn_wrote_and_cairn_reads_what_etcd_saved() {
    let dir = tempfile::tempdir().unwrap();
    let ours = dir.path().join("ours.db");
    let size = write_snapshot(&ours, &BUCKETS, &Sample);
    let status = snapshot_status(&ours);
    // The total covers all buckets: the keys, an update, a deletion, a lease, and one row each in auth,
    // cluster and meta.
    assert!(status.contains(&format!("\"revision\":{}", KEYS + 3)), "{status}");
    assert!(status.contains(&format!("\"totalKey\":{}", KEYS + 6)), "{status}");
    assert!(status.contains(&format!("\"totalSize\":{size}")), "{status}");

    let etcd = restore_with_etcd(&ours);
    let etcdctl = |args: &[&str]| Tool::Etcdctl.run(&etcd.client_url(), &args.join(" "));
    let value = |key: &str| etcdctl(&["get", key, "--print-value-only"]);
    for i in [0, 1, 499, 2_500, 4_999] {
        assert_eq!(value(&format!("k{i:05}")).trim_end().as_bytes(), sample_value(i), "{i}");
    }
    assert_eq!(value("k00007"), "updated\n");
    assert_eq!(value("k00008"), "");
    let fields = etcdctl(&["get", "k00007", "-w", "fields"]);
    for field in ["\"CreateRevision\" : 9", "\"ModRevision\" : 5002", "\"Version\" : 2"] {
        assert!(fields.contains(field), "{fields}");
    }
    let old = etcdctl(&["get", "k00008", "--rev", "5001", "--print-value-only"]);
    assert_eq!(old.trim_end().as_bytes(), sample_value(8));
    let lease = etcdctl(&["lease", "timetolive", &format!("{LEASE:x}"), "--keys"]);
    assert!(lease.contains("granted with TTL(100000s)") && lease.contains("k00000"), "{lease}");

    // Deletions and a compaction make bbolt rebalance the trees that Cairn built.
    assert_eq!(etcdctl(&["del", "k01000", "k04000"]), "3000\n");
    etcdctl(&["put", "new", "n"]);
    etcdctl(&["compact", &(KEYS + 4).to_string(), "--physical"]);
    let theirs = dir.path().join("theirs.db");
    etcdctl(&["snapshot", "save", &theirs.display().to_string()]);

    let theirs = OnDisk(File::open(theirs).unwrap());
    assert!(has_checksum(theirs.size()));
    let reader = Reader::open(&theirs).unwrap();
    assert_eq!(reader.database_size(), theirs.size() - 32);
    assert_eq!(reader.buckets().unwrap(), BUCKETS);
    let bucket = |name: &str| -> Vec<(Bytes, Bytes)> {
        reader.bucket(name).unwrap().unwrap().collect::<Result<_, _>>().unwrap()
    };
    let mut found = Vec::new();
    for (key, value) in bucket("key") {
        let (revision, tombstone) = rows::parse_revision_key(&key).unwrap();
        let kv = rows::decode_key_value(&value).unwrap();
        assert!(!tombstone, "{kv:?} outlived the compaction");
        assert_eq!(kv.mod_revision, revision.main);
        found.push(kv);
    }
    let kept = (0..1_000).chain(4_000..KEYS).filter(|i| ![7, 8].contains(i));
    let mut expected: Vec<KeyValue> = kept.map(|i| sample_kv(i, i + 2, 1, sample_value(i))).collect();
    expected.push(sample_kv(7, KEYS + 2, 2, b"updated".to_vec()));
    expected.push(KeyValue {
        key: "new".into(),
        create_revision: KEYS + 5,
        mod_revision: KEYS + 5,
        version: 1,
        value: "n".into(),
        lease: 0,
    });
    assert!(found == expected, "{} rows are there, {} were expected", found.len(), expected.len());
    let leases: Vec<_> = bucket("lease").iter().map(|(_, row)| rows::decode_lease(row).unwrap().id).collect();
    assert_eq!(leases, [LEASE]);
    let members = bucket("members");
    assert_eq!(rows::decode_member(&members[0].1).unwrap().name, "m");
    let compacted = rows::revision_key(Revision::new(KEYS + 4, 0), false);
    assert!(bucket("meta").iter().any(|(key, value)| key == rows::FINISHED_COMPACT && *value == compacted));
}

/// The export contains rows that a compaction has logically removed but not yet deleted.
#[test]
fn etcd_serves_a_store_that_was_exported_during_a_compaction() {
    let backend = Arc::new(MemBackend::new());
    let initial = [("m".to_owned(), vec![loopback_url(free_port())])];
    backend
        .commit(&bootstrap_batch(&cairn_core::cluster::Cluster::from_initial("token", &initial).unwrap()).0)
        .unwrap();
    let mut store = Store::open(backend.clone()).unwrap();
    store.set(Table::Meta, VERSION_KEY.into(), Some("3.4.0".into()));
    let lease = Lease { id: LEASE, ttl: 100_000, remaining_ttl: 4 };
    store.set(Table::Leases, Lease::key(LEASE).to_vec().into(), Some(lease.encode().to_vec().into()));
    let put = |store: &mut Store, i: i64, value: Vec<u8>, lease| {
        let request =
            PutRequest { key: format!("k{i:03}").into(), value: value.into(), lease, ..Default::default() };
        store.put(&request, &|_| true).unwrap().result.unwrap();
    };
    // Revisions 2 to 301 create the keys, 302 updates k007, 303 deletes k008, and 304 to 403 update k100 to k199.
    let first_value = |i: i64| vec![b'v'; if i % 100 == 99 { 50_000 } else { i as usize }];
    (0..300).for_each(|i| put(&mut store, i, first_value(i), 0));
    put(&mut store, 7, b"second".to_vec(), LEASE);
    store
        .delete_range(&DeleteRangeRequest { key: "k008".into(), ..Default::default() })
        .unwrap()
        .result
        .unwrap();
    (100..200).for_each(|i| put(&mut store, i, b"second".to_vec(), 0));
    store.compact(350).unwrap().unwrap();
    backend.commit(&store.take_flush().unwrap().into_batch()).unwrap();
    store.finish_flush().unwrap();
    let due = store.compaction_due().unwrap();
    let mut pass = due.start();
    let batch = std::iter::repeat_with(|| pass.step(&*backend.view().unwrap(), 20).unwrap()).flatten().next();
    assert!(!pass.is_finished(), "the compaction must be unfinished");
    backend.commit(&batch.unwrap()).unwrap();
    store.refresh().unwrap();

    let dir = tempfile::tempdir().unwrap();
    let (path, rows) = (dir.path().join("export.db"), Snapshot::new(store.view()).unwrap());
    let size = write_snapshot(&path, &rows.buckets(), &rows);
    let file = OnDisk(File::open(&path).unwrap());
    let reader = Reader::open(&file).unwrap();
    let row_count: usize = BUCKETS.iter().map(|name| reader.bucket(name).unwrap().unwrap().count()).sum();
    let status = snapshot_status(&path);
    assert!(
        status.contains(&format!(r#""revision":403,"totalKey":{row_count},"totalSize":{size}"#)),
        "{status}"
    );

    let etcd = restore_with_etcd(&path);
    let etcdctl = |line: &str| Tool::Etcdctl.try_run(&etcd.client_url(), line);
    let entry = |i: i64| {
        let value = if i == 7 || (100..200).contains(&i) { b"second".to_vec() } else { first_value(i) };
        format!("k{i:03}\n{}\n", value.escape_ascii())
    };
    let (listing, expected) =
        (etcdctl("get '' --prefix").unwrap(), (0..300).filter(|i| *i != 8).map(entry).collect::<String>());
    assert!(listing == expected, "{}", cairn_harness::diff(&expected, &listing));
    let old = etcdctl("get k199 --rev=360 --print-value-only").unwrap();
    assert_eq!(old.trim_end().len(), 50_000, "the value before the update");
    let compacted = etcdctl("get k199 --rev=349").unwrap_err();
    assert!(compacted.contains("required revision has been compacted"), "{compacted}");
    let fields = etcdctl("get k007 -w fields").unwrap();
    for field in ["\"CreateRevision\" : 9", "\"ModRevision\" : 302", "\"Version\" : 2"] {
        assert!(fields.contains(field), "{fields}");
    }
    let lease = etcdctl(&format!("lease timetolive {LEASE:x} --keys")).unwrap();
    assert!(lease.contains("granted with TTL(100000s)") && lease.contains("k007"), "{lease}");
}
