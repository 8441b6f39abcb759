//! Every kind of damage that a device causes, at every block of every file of a small member with a real log and a real
//! database.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::api::{RangeRequest, Request, ResponseBody};
use cairn_core::backend::Backend;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::disk::{BLOCK, Disk, MemDisk};
use cairn_core::node::{Config, Damage, Recovered, diagnose, open_log};
use cairn_core::rng::Rng;
use cairn_core::testing::{Driver, TestCluster, bootstrap};
use cairn_core::types::MemberId;
use cairn_core::wal::{Append, LogEntry, Metadata, Wal, WalOptions};

use crate::put;

const OPTIONS: WalOptions = WalOptions { segment_bytes: 8 * BLOCK, block_bytes: BLOCK, fsync: true };
const DATABASE: &str = "db";
const KEYS: usize = 24;

type RealCluster = TestCluster<Wal<MemDisk>>;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Zeros,
    OldData,
    Unreadable,
    Torn,
    Cut,
}

/// Each kind of damage, with its length in blocks.
const DAMAGE: [(Kind, u64); 8] = [
    (Kind::Zeros, 1),
    (Kind::Zeros, 5),
    (Kind::OldData, 1),
    (Kind::OldData, 5),
    (Kind::Unreadable, 1),
    (Kind::Unreadable, 5),
    (Kind::Torn, 1),
    (Kind::Cut, 1),
];

fn value(number: usize) -> String {
    format!("{number:03}").repeat(if number % 8 == 7 { 3000 } else { 20 })
}

/// Returns each member's files after the writes, and the first member's files halfway through them.
fn write(size: usize, is_killed: bool) -> (BTreeMap<MemberId, MemDisk>, MemDisk) {
    let mut cluster = RealCluster::stopped(size, |_| {});
    let disks: BTreeMap<_, _> =
        cluster.membership.members().map(|member| (member.id, MemDisk::new())).collect();
    for (&member_id, disk) in &disks {
        let backend =
            Arc::new(TreeBackend::open(disk.create(DATABASE).unwrap(), TreeOptions::default()).unwrap());
        let initial = bootstrap(&cluster.membership, &*backend);
        backend.seal().unwrap();
        let first = Append {
            log_start: Some(initial.log_start),
            hard_state: Some(initial.hard_state),
            ..Append::default()
        };
        let metadata = Metadata { cluster_id: cluster.membership.id(), member_id };
        let wal = Wal::create(disk.clone(), metadata, &first, OPTIONS).unwrap();
        cluster.try_start(member_id, initial, wal, backend).unwrap();
    }
    cluster.run(Duration::from_secs(4));
    let (id, mut earlier) = (cluster.ids()[0], None);
    for number in 0..KEYS {
        if number % 6 == 0 {
            cluster.run(Duration::from_secs(1));
        }
        if number == KEYS / 2 {
            earlier = Some(disks[&id].duplicate());
        }
        cluster.call(id, put(&format!("k{number:02}"), &value(number))).unwrap();
    }
    if !is_killed {
        cluster.run(Duration::from_secs(1));
        cluster.member(id).log.seal().unwrap();
    }
    (disks, earlier.unwrap())
}

fn damage(disk: &MemDisk, earlier: &MemDisk, name: &str, kind: Kind, range: Range<u64>) {
    // A file that did not exist earlier occupies the blocks of an older segment.
    let old = earlier.bytes(name).or_else(|| earlier.bytes(&earlier.list().unwrap()[0])).unwrap();
    if let Kind::Unreadable = kind {
        return disk.make_unreadable(name, range);
    }
    disk.damage(name, |bytes| {
        let (start, end) = (range.start as usize, bytes.len().min(range.end as usize));
        let mut rng = Rng::new(range.start);
        let intact = start + rng.below(BLOCK) as usize;
        for (at, byte) in bytes.iter_mut().enumerate().take(end).skip(start) {
            *byte = match kind {
                Kind::OldData => old.get(at).copied().unwrap_or(0),
                Kind::Torn if at < intact => *byte,
                Kind::Torn => rng.next_u64() as u8,
                Kind::Zeros | Kind::Unreadable | Kind::Cut => 0,
            };
        }
        if let Kind::Cut = kind {
            bytes.truncate(start);
        }
    });
}

/// Starts a member as the server does once the scrub has run. Returns the reason if the only member cannot serve.
fn start(cluster: &mut RealCluster, id: MemberId, disk: &MemDisk) -> Result<(), String> {
    let open =
        |disk: MemDisk| TreeBackend::open(disk.open(DATABASE).unwrap(), TreeOptions::default()).map(Arc::new);
    let database = || open(disk.duplicate()).ok().map(|backend| backend as Arc<dyn Backend>);
    let (wal, found) = open_log(disk.clone(), OPTIONS, database, true).map_err(|error| error.to_string())?;
    let (ids, log) = (found.metadata, Recovered::from(found));
    let mut config = Config::new(id, ids.cluster_id, 100, cluster.seed);
    config.client_urls = vec![format!("http://client-{id:x}")];
    let backend = match diagnose(open(disk.duplicate()), ids, &log) {
        (Damage::Gone, _) => open(disk.clone()).unwrap(),
        _ if cluster.membership.members().len() == 1 => {
            return Err("the CORRUPT alarm names cairnctl salvage".to_owned());
        }
        (damage, _) => {
            config.damage = Some(damage);
            Arc::new(TreeBackend::in_memory(TreeOptions::default()).unwrap())
        }
    };
    let driver = Driver::start(config, log, wal, backend, cluster.now)?;
    cluster.members.insert(id, driver);
    cluster.drain(id);
    Ok(())
}

fn assert_serves_everything(cluster: &mut RealCluster, id: MemberId, case: &str) {
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
    let read = (0..30).find_map(|_| {
        cluster.step(Duration::from_millis(100));
        cluster.call(id, Request::Range(all.clone())).ok().or_else(|| {
            cluster.run(Duration::from_millis(500));
            None
        })
    });
    let Some(ResponseBody::Range(range)) = read else { panic!("{case}: the member does not serve") };
    assert!(
        range.kvs.iter().map(|kv| kv.value.clone()).eq((0..KEYS).map(value)),
        "{case}: {} keys",
        range.kvs.len()
    );
    cluster.call(id, put("new", "")).unwrap_or_else(|error| panic!("{case}: {error}"));
}

/// Returns the number of cases in which the member served, and the cases in which it refused.
fn damage_every_block(size: usize, is_killed: bool) -> (usize, Vec<String>) {
    let (disks, earlier) = write(size, is_killed);
    let (&id, files) = disks.first_key_value().unwrap();
    let (mut served, mut refused) = (0, Vec::new());
    for name in files.list().unwrap() {
        let offsets = (0..files.bytes(&name).unwrap().len() as u64).step_by(BLOCK as usize);
        for (offset, (kind, blocks)) in offsets.flat_map(|offset| DAMAGE.map(|damage| (offset, damage))) {
            let case = format!("{name} {kind:?} {blocks} at {offset}");
            let mut cluster = RealCluster::stopped(size, |_| {});
            for (other, disk) in disks.iter().skip(1) {
                start(&mut cluster, *other, &disk.duplicate()).unwrap();
            }
            let disk = files.duplicate();
            damage(&disk, &earlier, &name, kind, offset..offset + blocks * BLOCK);
            match start(&mut cluster, id, &disk) {
                Ok(()) => {
                    cluster.introduce();
                    assert_serves_everything(&mut cluster, id, &case);
                    served += 1;
                }
                Err(text) => {
                    assert!(text.contains("cairnctl salvage"), "{case}: {text}");
                    refused.push(case);
                }
            }
        }
    }
    println!("{size} members, killed: {is_killed}: {served} cases served, {} refused", refused.len());
    (served, refused)
}

#[test]
fn a_stopped_member_with_peers_repairs_every_block() {
    assert!(matches!(damage_every_block(3, false), (300.., refused) if refused.is_empty()));
}

#[test]
fn a_killed_member_with_peers_repairs_every_block() {
    assert!(matches!(damage_every_block(3, true), (300.., refused) if refused.is_empty()));
}

#[test]
fn a_leader_that_keeps_only_its_last_uncommitted_entries_rejoins_an_idle_cluster() {
    let (disks, _) = write(3, false);
    let mut cluster = RealCluster::stopped(3, |_| {});
    disks.iter().for_each(|(id, disk)| start(&mut cluster, *id, disk).unwrap());
    cluster.run(Duration::from_secs(4));
    let id = cluster.leader().unwrap();
    cluster.members.remove(&id);
    let (mut wal, found) = Wal::open(disks[&id].clone(), OPTIONS).unwrap();
    let last = found.entries.last().unwrap();
    for index in (1..=30).map(|offset| last.index + offset) {
        wal.append(&Append { entries: vec![LogEntry { index, ..last.clone() }], ..Append::default() })
            .unwrap();
    }
    let segments = disks[&id].list().unwrap().into_iter().filter(|name| name.ends_with(".wal"));
    segments.rev().skip(1).for_each(|name| disks[&id].remove(&name).unwrap());
    start(&mut cluster, id, &disks[&id]).unwrap();
    cluster.introduce();
    assert_serves_everything(&mut cluster, id, "without the first segments");
}

#[test]
fn a_stopped_single_member_needs_no_block_of_its_log() {
    let (served, refused) = damage_every_block(1, false);
    assert!(served > 100 && refused.iter().all(|case| case.starts_with(DATABASE)), "{refused:?}");
}

#[test]
fn a_killed_single_member_serves_everything_or_refuses() {
    let (served, refused) = damage_every_block(1, true);
    assert!(served > 100 && refused.iter().any(|case| case.contains(".wal")));
}
