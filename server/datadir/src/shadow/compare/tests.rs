//! Two stores stand for the shadow and for etcd, whose snapshot is an export.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::api::{AlarmKind, AlarmMember, DeleteRangeRequest, PutRequest, Secret};
use cairn_core::auth::Auth;
use cairn_core::backend::Backend as _;
use cairn_core::backend::mem::MemBackend;
use cairn_core::bolt::write::Plan;
use cairn_core::cluster::encode_member;
use cairn_core::mvcc::Store;
use cairn_core::node::alarm_key;
use cairn_core::rng::Rng;

use super::*;

struct Side {
    backend: Arc<MemBackend>,
    store: Store,
    auth: Auth,
}

impl Side {
    /// Returns a state with two keys, a lease, a user, a role and a member.
    fn new() -> Self {
        let backend = Arc::new(MemBackend::new());
        let mut side = Self { store: Store::open(backend.clone()).unwrap(), backend, auth: Auth::default() };
        side.lease(7, Some(60));
        side.put("leased", "value", 7);
        side.put("plain", "value", 0);
        side.user("ann", "hash");
        side.change(AuthOp::RoleAdd { name: "app".into() });
        side.member(1, Some("one"));
        side
    }

    fn put(&mut self, key: &str, value: &str, lease: LeaseId) {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        self.store.put(&PutRequest { key, value, lease, ..PutRequest::default() }, &|_| true).unwrap();
    }

    fn delete(&mut self, key: &str) {
        let request =
            DeleteRangeRequest { key: key.to_owned().into(), range_end: Bytes::new(), prev_kv: false };
        self.store.delete_range(&request).unwrap();
    }

    fn compact(&mut self, revision: i64, is_physical: bool) {
        self.store.compact(revision).unwrap().unwrap();
        self.backend.commit(&self.store.take_flush().unwrap().into_batch()).unwrap();
        self.store.finish_flush().unwrap();
        if is_physical {
            self.store.compaction_due().unwrap().run(&*self.backend, 100).unwrap();
            self.store.refresh().unwrap();
        }
    }

    fn lease(&mut self, id: LeaseId, ttl: Option<i64>) {
        let (table, key, value) =
            ttl.map_or(Lease::row_deletion(id), |ttl| Lease { id, ttl, remaining_ttl: 0 }.row());
        self.store.set(table, key, value);
    }

    fn user(&mut self, name: &'static str, hash: &'static str) {
        self.change(AuthOp::UserAdd { name: name.into(), password: Some(Secret(hash.into())) });
    }

    fn change(&mut self, op: AuthOp) {
        self.auth
            .apply(&op)
            .unwrap()
            .into_iter()
            .for_each(|(key, row)| self.store.set(Table::Auth, key, row));
    }

    fn member(&mut self, id: u64, name: Option<&str>) {
        let member = name.map(|name| Member {
            id: MemberId(id),
            name: name.to_owned(),
            client_urls: vec!["http://a:2379".to_owned()],
            ..Member::default()
        });
        self.store.set(Table::Members, id.to_be_bytes().to_vec().into(), member.as_ref().map(encode_member));
    }

    fn alarm(&mut self) {
        let alarm = AlarmMember { member_id: MemberId(1), alarm: AlarmKind::NoSpace };
        self.store.set(Table::Alarms, alarm_key(alarm), Some(Bytes::new()));
    }

    /// Compares with a snapshot of `etcd`, while `meanwhile` changes this side and names the parts `changed`.
    fn compare_during(
        &mut self,
        etcd: &Self,
        changed: &[Part],
        meanwhile: impl FnOnce(&mut Self),
    ) -> Comparison {
        let before = self.store.view();
        meanwhile(self);
        let window = Window { before, after: self.store.view(), changed: changed.iter().copied().collect() };
        let (rows, mut file) = (Snapshot::new(etcd.store.view()).unwrap(), tempfile::tempfile().unwrap());
        let mut write = |bytes: &[u8]| file.write_all(bytes).map_err(|error| WriteError::Sink(error.into()));
        Plan::new(&rows.buckets(), &rows).unwrap().write(&rows.buckets(), &rows, &mut write).unwrap();
        let mut members = Vec::new();
        for_each(&rows, "members", |_, row| rows::decode_member(row).map(|member| members.push(member)))
            .unwrap();
        compare(&window, &SnapshotFile::from_file(file, "snapshot".into()).unwrap(), &members).unwrap()
    }

    fn compare(&mut self, etcd: &Self) -> Comparison {
        self.compare_during(etcd, &[], |_| ())
    }
}

type Change = fn(&mut Side);
/// For each key: the step of its creation and its version, the step of its last change, its value and its lease.
type Model = BTreeMap<String, ((u64, u64), u64, String, LeaseId)>;

fn passes(result: &Comparison) -> bool {
    result.differences.is_empty() && result.doubts.is_empty() && result.incomplete.is_none()
}

fn reports(result: &Comparison, text: &str) -> bool {
    result.differences.iter().any(|difference| difference.contains(text))
}

/// The oracle is the list of live keys at each readable revision.
#[test]
fn histories_differ_exactly_if_a_client_can_tell() {
    let mut outcomes = [0, 0];
    for seed in 0..600 {
        let mut rng = Rng::new(seed);
        let mut sides = [Side::new(), Side::new()];
        let mut models = [Model::new(), Model::new()];
        let mut states = [Vec::new(), Vec::new()];
        let odd_step = rng.below(30);
        for step in 0..20 {
            let mut choice = rng.next_u64();
            for ((side, model), states) in sides.iter_mut().zip(&mut models).zip(&mut states) {
                let (key, lease) = (format!("k{}", choice % 5), i64::from(choice & 64 != 0) * 7);
                if choice & 256 != 0 && model.remove(&key).is_some() {
                    side.delete(&key);
                } else {
                    let value = ((choice >> 9) % 2).to_string();
                    side.put(&key, &value, lease);
                    let (created, version) = model.get(&key).map_or((step, 0), |(it, ..)| *it);
                    model.insert(key, ((created, version + 1), step, value, lease));
                }
                states.push(model.clone());
                if step == odd_step {
                    choice = rng.next_u64();
                }
            }
        }
        let (first, mut is_equal) = (rng.below(26).saturating_sub(6) as usize, true);
        if first > 0 {
            // The first step has the revision 4.
            sides.iter_mut().for_each(|side| side.compact(4 + first as i64, rng.chance(1, 2)));
        }
        (first..20).for_each(|step| is_equal &= states[0][step] == states[1][step]);
        let [shadow, etcd] = &mut sides;
        let result = shadow.compare_during(etcd, &[], |shadow| {
            (0..rng.below(4)).for_each(|key| shadow.put(&format!("k{key}"), "later", 0));
        });
        assert_eq!((passes(&result), result.revision), (is_equal, 23), "seed {seed}: {result:?}");
        outcomes[usize::from(is_equal)] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 100), "{outcomes:?}");
}

#[test]
fn a_change_on_either_side_is_a_difference() {
    let changes: [(&str, Change); 13] = [
        ("revision: etcd has", |side| side.put("new", "value", 0)),
        ("compact revision", |side| side.compact(3, false)),
        ("lease 0000000000000007", |side| side.lease(7, None)),
        ("lease 0000000000000007", |side| side.lease(7, Some(61))),
        ("lease ffffffffffffffff", |side| side.lease(-1, Some(60))),
        ("user \"bob\"", |side| side.user("bob", "hash")),
        ("user \"ann\"", |side| side.change(AuthOp::UserDelete { name: "ann".into() })),
        ("user \"ann\"", |side| {
            side.change(AuthOp::UserGrantRole { user: "ann".into(), role: "app".into() })
        }),
        ("role \"app\"", |side| side.change(AuthOp::RoleDelete { name: "app".into() })),
        ("member 1", |side| side.member(1, None)),
        ("member 1", |side| side.member(1, Some("other"))),
        ("member 2", |side| side.member(2, Some("two"))),
        ("alarm NOSPACE", Side::alarm),
    ];
    for (expected, change) in changes {
        let (mut changed, mut other) = (Side::new(), Side::new());
        assert!(passes(&changed.compare(&other)));
        change(&mut changed);
        for result in [changed.compare(&other), other.compare(&changed)] {
            assert!(reports(&result, expected), "{expected}: {result:?}");
        }
    }
}

#[test]
fn a_shadow_may_lack_the_name_of_another_shadow() {
    let [mut shadow, etcd] = ["", "other"].map(|name| {
        let (mut side, member) =
            (Side::new(), Member { id: MemberId(2), name: name.to_owned(), ..Member::default() });
        side.store.set(Table::Members, 2_u64.to_be_bytes().to_vec().into(), Some(encode_member(&member)));
        side
    });
    assert!(passes(&shadow.compare(&etcd)));
}

#[test]
fn an_index_or_an_attachment_that_contradicts_the_history_is_a_difference() {
    fn copy_index(side: &mut Side, from: &[u8], to: &'static str) {
        let row = side.store.get(Table::Index, from).unwrap();
        side.store.set(Table::Index, to.into(), row);
    }
    let changes: [(&str, Change); 5] = [
        ("plain", |side| side.store.set(Table::Index, "plain".into(), None)),
        ("ghost", |side| copy_index(side, b"plain", "ghost")),
        ("plain", |side| copy_index(side, b"leased", "plain")),
        ("leased", |side| side.store.set(Table::LeaseKeys, "\0\0\0\0\0\0\0\x07leased".into(), None)),
        ("plain", |side| {
            side.store.set(Table::LeaseKeys, "\0\0\0\0\0\0\0\x07plain".into(), Some(Bytes::new()))
        }),
    ];
    for (key, change) in changes {
        for is_compacted in [false, true] {
            let [mut shadow, mut etcd] = [Side::new(), Side::new()];
            if is_compacted {
                [&mut shadow, &mut etcd].into_iter().for_each(|side| side.compact(3, true));
            }
            change(&mut shadow);
            let result = shadow.compare(&etcd);
            assert!(reports(&result, key), "{key}, {is_compacted}: {result:?}");
        }
    }
}

#[test]
fn another_password_hash_is_a_doubt() {
    let [mut shadow, mut etcd] = [Side::new(), Side::new()];
    shadow.user("bob", "one");
    etcd.user("bob", "other");
    let result = shadow.compare(&etcd);
    assert_eq!(result.doubts.iter().map(|doubt| doubt.user.as_str()).collect::<Vec<_>>(), ["\"bob\""]);
    assert_eq!((result.differences.len(), result.users), (0, 2));
}

#[test]
fn a_difference_cannot_hide_behind_changes_during_the_comparison() {
    let (mut etcd, churn) =
        (Side::new(), [Part::Revoked(7), Part::Granted(8), Part::Granted(9), Part::Revoked(9)]);
    etcd.lease(9, Some(5));
    let leases: Change = |side| {
        side.lease(7, None);
        side.lease(8, Some(5));
    };
    assert!(passes(&Side::new().compare_during(&etcd, &churn, leases)));
    // The shadow lacked the lease before its revocation.
    let mut shadow = Side::new();
    shadow.lease(7, None);
    assert!(reports(&shadow.compare_during(&etcd, &churn, leases), "lease 0000000000000007"));

    let changes: [(Part, Change, Change); 3] = [
        (Part::Auth, |side| side.user("bob", "hash"), |side| side.user("eve", "hash")),
        (Part::Members, |side| side.member(2, Some("two")), |side| side.member(3, Some("three"))),
        (Part::Compaction, |side| side.compact(2, true), |side| side.compact(3, true)),
    ];
    for (part, earlier, meanwhile) in changes {
        let unrelated = Side::new().compare_during(&Side::new(), &[part], meanwhile);
        assert_eq!(passes(&unrelated), part != Part::Compaction, "{part:?}");
        let mut shadow = Side::new();
        earlier(&mut shadow);
        let result = shadow.compare_during(&Side::new(), &[part], meanwhile);
        assert!(result.incomplete.is_some() && result.differences.is_empty(), "{part:?}: {result:?}");
    }
}
