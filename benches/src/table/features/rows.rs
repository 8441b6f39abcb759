//! The loads, as data. Each has a name, a number of operations, its work, and the steps that prepare it.

use std::time::Duration;

use cairn_client::method::Method;
use cairn_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use cairn_client::proto::etcdserverpb::{
    AlarmRequest, AuthenticateRequest, CompactionRequest, HashKvRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberListRequest, PutRequest,
    RangeRequest, TxnRequest, WatchCreateRequest,
};

use super::client::{HttpRequest, Op};
use super::requests::*;
use super::scene::Step::{self, Compact, Delete, Fill, FillLeased, Leases, Mark, Watch};
use super::scene::{Scene, value};
use super::setup::Setup;
use super::watchers::Scope::{self, All, Key, KeyAsPrefix, Namespace};
use super::watchers::{Watchers, only_deletions};
use super::{Group, Load, Work};
use crate::security::KeyType::{Ecdsa, Rsa};
use crate::security::{Security, USER};

const KB: usize = 1_000;
const MB: usize = 1_000_000;
const TLS: Security = Security::ClientAndPeerCertificates(Rsa);

fn setup(members: usize, security: Security) -> Setup {
    Setup { members, security, jwt: None, flags: &[], proxy: None }
}

fn group(name: impl ToString, setup: Setup, data: &[Step], loads: impl Into<Vec<Load>>) -> Group {
    Group { name: name.to_string(), setup, data: data.to_vec(), loads: loads.into() }
}

fn load(name: &'static str, count: u64, work: Work) -> Load {
    Load { name, before: Vec::new(), work, count, writes: false, events: |_| 0 }
}

fn reads(name: &'static str, count: u64, clients: usize, op: Op) -> Load {
    load(name, count, Work::Clients { op, clients, pause: Duration::ZERO })
}

fn writes(name: &'static str, count: u64, clients: usize, op: Op) -> Load {
    reads(name, count, clients, op).writing()
}

fn ctl(name: &'static str, count: u64, arguments: &'static str) -> Load {
    load(name, count, Work::Tool { name: "etcdctl", arguments })
}

fn utl(name: &'static str, count: u64, arguments: &'static str) -> Load {
    load(name, count, Work::Tool { name: "etcdutl", arguments }).after(&[Step::Snapshot])
}

fn watchers(kind: &'static str, scope: Scope, [connections, streams, count]: [u64; 3]) -> Watchers {
    Watchers {
        kind,
        scope,
        connections,
        streams,
        count,
        adjust: |_| {},
        pause: Duration::ZERO,
        is_canceled: false,
    }
}

impl Watchers {
    fn with(self, adjust: fn(&mut WatchCreateRequest)) -> Self {
        Self { adjust, ..self }
    }

    fn paced(self) -> Self {
        Self { pause: Duration::from_millis(5), ..self }
    }
}

impl Load {
    fn after(mut self, steps: &[Step]) -> Self {
        self.before.extend_from_slice(steps);
        self
    }

    fn writing(self) -> Self {
        Self { writes: true, ..self }
    }

    fn expecting(self, events: fn(&Scene) -> u64) -> Self {
        Self { events, ..self }
    }

    /// Adds watchers that all receive the event of each operation.
    fn watched_by(self, watchers: Watchers) -> Self {
        self.after(&[Watch(watchers)]).expecting(|it| it.watchers)
    }

    /// Lets each client pause after each operation.
    fn paced(mut self, milliseconds: u64) -> Self {
        if let Work::Clients { pause, .. } = &mut self.work {
            *pause = Duration::from_millis(milliseconds);
        }
        self
    }
}

fn puts(name: &'static str, count: u64, clients: usize, len: usize) -> Load {
    writes(name, count, clients, put("put", len)).after(&[Fill("put", 2_000, 1)])
}

fn gets(name: &'static str, count: u64, clients: usize, len: usize) -> Load {
    reads(name, count, clients, get(name, false)).after(&[Fill(name, (20 * MB / len).min(1_000) as u64, len)])
}

fn serializable_gets() -> Load {
    reads("get-serializable", 10_000, 16, get("get", true)).after(&[Fill("get", 1_000, 256)])
}

/// Kubernetes' updates, with a watcher of previous values at each member.
fn updates(name: &'static str, count: u64, clients: usize, len: usize) -> Load {
    let load = writes(name, count, clients, update(name, len)).after(&[Fill(name, 2_000, len)]);
    load.watched_by(watchers(name, All, [3, 3, 3]).with(|it| it.prev_kv = true))
}

fn fan_out(name: &'static str, count: u64, sizes: [u64; 3]) -> Load {
    writes(name, count, 4, put("fan", 256)).watched_by(watchers("fan", All, sizes))
}

/// Puts that each reach one of many watchers.
fn separate(name: &'static str, scope: Scope, count: u64) -> Load {
    let watchers = watchers(name, scope, [10, 100, count]);
    writes(name, count.min(4_000), 4, put(name, 256)).after(&[Watch(watchers)]).expecting(|_| 1)
}

fn paced_renewals(clients: usize) -> Load {
    reads("keep-alive-apart", 1_500, clients, Op::Renewal).after(&[Leases(1_500)]).paced(1)
}

fn basic() -> Vec<Load> {
    vec![puts("put", 5_000, 16, 256), gets("get", 10_000, 16, 256)]
}

/// Returns all groups.
pub(in super::super) fn groups() -> Vec<Group> {
    let parts: [fn() -> Vec<Group>; 10] =
        [access, keys, lists, watches, leases_and_locks, http_apis, proxies, operations, stores, histories];
    parts.into_iter().flat_map(|part| part()).collect()
}

fn access() -> Vec<Group> {
    let login = || {
        call(Method::Authenticate, |_| AuthenticateRequest { name: USER.0.into(), password: USER.1.into() })
    };
    let mut groups = Vec::new();
    for members in [1, 3] {
        groups.push(group(format!("plain{members}"), setup(members, Security::Open), &[], basic()));
        let single =
            [puts("put-alone", 1_000, 1, 256), gets("get-alone", 2_000, 1, 256), serializable_gets()];
        let loads = [basic(), single.into(), vec![load("idle", 3, Work::Idle)]].concat();
        groups.push(group(format!("tls{members}"), setup(members, TLS), &[], loads));
        groups.push(group(format!("cn{members}"), setup(members, Security::CertificateUsers), &[], basic()));
        for (name, jwt) in [("password", None), ("jwt-rsa", Some(Rsa)), ("jwt-ecdsa", Some(Ecdsa))] {
            let loads =
                [basic(), Vec::from_iter((members == 3).then(|| reads("login", 10, 2, login())))].concat();
            groups.push(group(
                format!("{name}{members}"),
                Setup { jwt, ..setup(members, Security::Users) },
                &[],
                loads,
            ));
        }
    }
    let leased =
        call(Method::Put, |it| PutRequest { key: it.key("leased"), lease: it.lease(), ..Default::default() });
    let renewal = call(Method::LeaseKeepAlive, |it| LeaseKeepAliveRequest { id: it.lease() });
    let crowd = Watch(watchers("quiet", Key, [3, 30, 10_000]));
    let users = [
        writes("put-leased", 1_500, 16, leased).after(&[Leases(1)]),
        reads("renew-with-keys", 1_000, 4, renewal).after(&[Leases(1), FillLeased("renewed", 500, 100)]),
        fan_out("fan-out", 100, [10, 100, 1_000]),
        writes("add-tenant", 200, 1, add_tenant()).after(&[crowd, Step::BecomeRoot]),
    ];
    groups.push(group("auth", setup(1, Security::Users), &[], users));
    for (name, key) in [("connect-ecdsa", Ecdsa), ("connect-rsa", Rsa)] {
        let tls = setup(1, Security::ClientAndPeerCertificates(key));
        groups.push(group(name, tls, &[], [reads("dial-and-get", 500, 4, Op::Connect)]));
    }
    let idle = load("5000-idle", 3, Work::Idle).after(&[Step::Connections(5_000)]);
    groups.push(group("connections", setup(1, Security::Certificates), &[], [idle]));
    groups
}

fn keys() -> Vec<Group> {
    let create = guarded("events", true, |it, key| put_op(key, value(it.number, 700), it.lease()));
    let kube = [
        updates("update-2k-paced", 400, 1, 2 * KB).paced(4),
        updates("update-2k", 4_000, 16, 2 * KB),
        updates("update-10k", 2_000, 16, 10 * KB),
        gets("get-10k", 5_000, 16, 10 * KB),
        writes("create-leased", 4_000, 16, create).after(&[Leases(1)]),
        writes("delete", 4_000, 16, guarded("doomed", false, |_, key| delete_op(key))).after(&[Fill(
            "doomed",
            4_000,
            2 * KB,
        )]),
        writes("put-beside-200-clients", 300, 1, put("fan", 100))
            .watched_by(watchers("fan", All, [200; 3]))
            .paced(6),
    ];
    let fragments = watchers("big", All, [10; 3]).with(|it| (it.fragment, it.prev_kv) = (true, true));
    let large = [
        puts("put-100k", 400, 4, 100 * KB),
        puts("put-1m", 40, 2, MB),
        gets("get-100k", 2_000, 4, 100 * KB),
        gets("get-1m", 300, 2, MB),
        writes("watch-1m", 15, 1, put("big", MB)).after(&[Fill("big", 1, MB)]).watched_by(fragments),
    ];
    let put_small = |key, number| put_op(key, value(number, 256), 0);
    let doomed = watchers("doomed", All, [3; 3]).with(|it| it.prev_kv = true);
    let txns = [
        writes("128-puts", 200, 4, large_txn("txn", false, put_small)),
        reads("128-gets", 1_000, 4, large_txn("txn", false, |key, _| range_op(single(key)))),
        writes("128-guarded-puts", 200, 4, large_txn("txn", true, put_small)),
        writes("128-deletes", 100, 4, large_txn("gone", false, |key, _| delete_op(key)))
            .after(&[Fill("gone", 12_800, 256)]),
        writes("delete-prefix", 1, 1, delete_all("small", false)).after(&[Fill("small", 30_000, 256)]),
        writes("delete-prefix-prev-kv", 1, 1, delete_all("taken", true)).after(&[Fill(
            "taken",
            10_000,
            2 * KB,
        )]),
        writes("delete-prefix-watched", 1, 1, delete_all("doomed", false))
            .after(&[Fill("doomed", 10_000, 2 * KB), Watch(doomed)])
            .expecting(|it| it.watchers * it.keys["doomed"]),
    ];
    // The first pass over the log writes each of its segments twice, so this group first writes 200 MB.
    let warm_up = [Fill("warm-up", 2_000, 10 * KB), Compact].repeat(10);
    let warm = [
        updates("update-2k", 6_000, 16, 2 * KB),
        updates("update-10k", 4_000, 16, 10 * KB),
        puts("put-1m", 40, 2, MB),
    ];
    vec![
        group("kube", setup(3, TLS), &[], kube),
        group("large", setup(3, TLS), &[], large),
        group("txns", setup(3, TLS), &[Fill("txn", 2_000, 256)], txns),
        group("warm", setup(3, TLS), &warm_up, warm),
    ]
}

fn lists() -> Vec<Group> {
    let sorted = |target: SortTarget, order: SortOrder, limit| {
        range("pods", move |it| {
            (it.sort_target, it.sort_order, it.limit) = (target.into(), order.into(), limit)
        })
    };
    let in_txn =
        call(Method::Txn, |_| TxnRequest { success: vec![range_op(list("pods"))], ..Default::default() });
    let compare = call(Method::Txn, |_| {
        let (key, range_end) = prefix_range(prefix("pods"));
        TxnRequest { compare: vec![present(key, range_end)], ..Default::default() }
    });
    let count = |kind| range(kind, |it| it.count_only = true);
    let loads = [
        reads("whole-3k", 16, 2, range("pods", |_| {})),
        reads("whole-100b", 30, 2, range("small", |_| {})),
        reads("paged-500", 8, 1, Op::Pages("pods", 500)),
        reads("paged-10000", 10, 1, Op::Pages("pods", 10_000)),
        reads("namespace", 1_000, 4, call(Method::Range, |it| below(namespace("pods", it.number)))),
        reads("count", 1_000, 2, count("pods")),
        writes("count-after-put", 500, 1, in_turn([put("small", 100), count("small")])),
        reads("limit-1", 1_000, 2, range("pods", |it| it.limit = 1)),
        reads("keys-only", 100, 2, range("pods", |it| it.keys_only = true)),
        reads("last-key", 30, 2, sorted(SortTarget::Key, SortOrder::Descend, 1)),
        reads("newest-10", 30, 2, sorted(SortTarget::Mod, SortOrder::Descend, 10)),
        reads("sorted-by-create", 16, 2, sorted(SortTarget::Create, SortOrder::Ascend, 0)),
        reads("sorted-by-value", 20, 2, sorted(SortTarget::Value, SortOrder::Ascend, 10)),
        reads("descending", 16, 2, sorted(SortTarget::Key, SortOrder::Descend, 0)),
        reads("filtered", 30, 2, range("pods", |it| it.max_mod_revision = 3)),
        reads("in-txn", 16, 2, in_txn),
        reads("compare-range", 30, 2, compare),
        ctl("ctl-list", 3, "get --prefix /registry/pods/"),
        ctl("ctl-list-json", 3, "get --prefix /registry/pods/ -w json"),
        ctl("ctl-list-keys", 5, "get --prefix /registry/ --keys-only"),
        ctl("ctl-list-fields", 3, "get --prefix /registry/small/ -w fields"),
    ];
    let old = |name, later_writes| {
        let list = call(Method::Range, move |it| RangeRequest { revision: it.scene.marked, ..list(name) });
        let fill = Fill(name, 20_000, 400);
        reads(name, 10, 2, list).after(&[fill, Mark]).after(&[fill].repeat(later_writes))
    };
    vec![
        group("list", setup(1, TLS), &[Fill("pods", 10_000, 3 * KB), Fill("small", 20_000, 100)], loads),
        group("old", setup(1, TLS), &[], [old("1-write-ago", 1), old("5-writes-ago", 5)]),
    ]
}

fn watches() -> Vec<Group> {
    let canceled = Watchers { is_canceled: true, ..watchers("quiet", KeyAsPrefix, [3, 30, 30_000]) };
    let live = [
        separate("separate-keys", Key, 10_000),
        separate("separate-prefixes", KeyAsPrefix, 10_000),
        fan_out("fan-out-10-streams", 200, [10, 10, 1_000]),
        fan_out("fan-out-1000-streams", 60, [10, 1_000, 1_000]),
        fan_out("fan-out-500-connections", 60, [500; 3]),
        load("create-cancel", 30_000, Work::Step(Watch(canceled))),
        reads("open-close-stream", 4_000, 16, Op::ShortWatch),
        reads("progress-request", 2_000, 1, Op::Progress),
    ];
    let idle = watchers("quiet", Key, [20, 10_000, 10_000]).with(|it| it.progress_notify = true);
    let notifying = Setup { flags: &["--watch-progress-notify-interval=5s"], ..setup(1, TLS) };
    // The operation is one watcher, and each key has two events.
    let resume =
        |name, watchers: Watchers| load(name, watchers.count, Work::Step(Watch(watchers))).expecting(|_| 2);
    let from_start = |scope, sizes| watchers("history", scope, sizes).with(|it| it.start_revision = 1);
    let with_previous = from_start(All, [1; 3]).with(|it| (it.start_revision, it.prev_kv) = (1, true));
    let resumed = [
        resume("prefix", from_start(All, [1; 3])).expecting(|it| 2 * it.keys["history"]),
        resume("prefix-prev-kv", with_previous).expecting(|it| 2 * it.keys["history"]),
        resume("one-key", from_start(Key, [1; 3])),
        resume("1000-keys-one-stream", from_start(Key, [1, 1, 1_000])),
        resume("1000-keys-1000-streams", from_start(Key, [10, 1_000, 1_000])),
        resume("300-keys-in-turn", from_start(Key, [10, 300, 300]).paced()),
        resume("100-namespaces", from_start(Namespace, [10, 100, 100]))
            .expecting(|it| 2 * it.keys["history"] / NAMESPACES),
        resume("300-quiet-in-turn", Watchers { kind: "quiet", ..from_start(All, [10, 300, 300]).paced() })
            .expecting(|_| 0),
    ];
    vec![
        group("watches", setup(1, TLS), &[], live),
        group("watch-idle", notifying, &[], [load("10000-streams", 6, Work::Idle).after(&[Watch(idle)])]),
        group("resume", setup(1, TLS), &[Fill("history", 20_000, KB); 2], resumed),
    ]
}

fn leases_and_locks() -> Vec<Group> {
    let revoke = || call(Method::LeaseRevoke, |it| LeaseRevokeRequest { id: it.lease() });
    let renew = call(Method::LeaseKeepAlive, |it| LeaseKeepAliveRequest { id: it.lease() });
    let time_to_live =
        || call(Method::LeaseTimeToLive, |it| LeaseTimeToLiveRequest { id: it.lease(), keys: true });
    let expiring =
        [Watch(watchers("expiring", All, [1; 3]).with(only_deletions)), Step::Expiring("expiring", 2_000)];
    let leases = [
        load("expire", 2_000, Work::Step(Step::Nothing)).after(&expiring).writing().expecting(|_| 1),
        writes("grant", 4_000, 16, call(Method::LeaseGrant, |_| LeaseGrantRequest { ttl: 600, id: 0 })),
        writes("revoke", 2_000, 16, revoke()).after(&[Leases(2_000)]),
        reads("keep-alive-10000", 3, 3, Op::AllRenewals).after(&[Leases(10_000)]),
        paced_renewals(3),
        reads("keep-alive-once", 4_000, 16, renew).after(&[Leases(100)]),
        reads("time-to-live", 4_000, 16, time_to_live()).after(&[Leases(1), FillLeased("attached", 10, 100)]),
        reads("time-to-live-2000-keys", 100, 1, time_to_live())
            .after(&[Leases(1), FillLeased("listed", 2_000, 100)]),
        reads("list", 40, 1, call(Method::LeaseLeases, |_| ())).after(&[Leases(2_000)]),
        writes("revoke-20000-keys", 1, 1, revoke()).after(&[Leases(1), FillLeased("attached", 20_000, 500)]),
        load("idle", 3, Work::Idle).after(&[Leases(2_000)]),
    ];
    let contend =
        |name, count, clients, op| writes(name, count, clients, op).after(&[Leases(clients as u64)]);
    // Each turn of a new session leaves a deleted key until the next compaction.
    let turns = [Fill("mutex", 20_000, 1), Delete("mutex", 20_000)];
    let locks = [
        contend("mutex-alone", 400, 1, Op::Mutex),
        contend("mutex-50", 400, 50, Op::Mutex),
        contend("service-50", 400, 50, lock_and_unlock()),
        contend("election-50", 400, 50, Op::Campaign),
        contend("mutex-after-20000-turns", 100, 5, Op::Mutex).after(&turns),
    ];
    vec![
        group("lease1", setup(1, TLS), &[], leases.clone()),
        group("lease3", setup(3, TLS), &[], leases),
        group("lock", setup(3, TLS), &[], locks),
    ]
}

fn http_apis() -> Vec<Group> {
    let create = json("kv/txn", |it| {
        let compare = format!(r#"{{"key":"{}","target":"MOD","mod_revision":"0"}}"#, base64(it.key("txn")));
        format!(r#"{{"compare":[{compare}],"success":[{{"request_put":{}}}]}}"#, json_put(it, "txn", 2 * KB))
    });
    let list = |kind| json("kv/range", move |_| json_range(kind));
    let gateway = [
        writes("put", 3_000, 16, json("kv/put", |it| json_put(it, "put", 256))),
        reads("get", 4_000, 16, json("kv/range", |it| format!(r#"{{"key":"{}"}}"#, base64(it.key("small"))))),
        writes("txn", 2_000, 16, create),
        reads("list-small", 150, 2, list("small")),
        reads("list-3k", 16, 2, list("pods")),
        reads("get-1m", 100, 2, list("big")),
        writes("put-1m", 30, 2, json("kv/put", |it| json_put(it, "big", MB))),
        reads("keep-alive", 3_000, 16, json("lease/keepalive", |it| format!(r#"{{"ID":"{}"}}"#, it.lease())))
            .after(&[Leases(1)]),
        writes("watch-100", 200, 1, put("fan", KB))
            .after(&[Step::JsonWatchers("fan", 100)])
            .expecting(|it| it.watchers),
    ];
    let set = |fields| http(move |it| v2_set(it.scene, it.number, fields));
    let v2 = [
        writes("set", 3_000, 16, set("")),
        writes("set-ttl", 3_000, 16, set("&ttl=600")),
        reads("get", 10_000, 16, http(|it| HttpRequest::get(v2_path(it.scene, it.number)))),
        reads("list", 100, 1, page("/v2/keys/services?recursive=true")),
        writes("set-beside-1000-polls", 3_000, 16, set("")).after(&[Step::Polls(1_000)]),
    ];
    vec![
        group(
            "json",
            setup(1, TLS),
            &[Fill("small", 1_000, 256), Fill("pods", 2_000, 3 * KB), Fill("big", 1, MB)],
            gateway,
        ),
        group("v2", setup(3, Security::OpenWithV2), &[Step::FillV2(1_000)], v2),
    ]
}

fn proxies() -> Vec<Group> {
    let list = reads("list", 60, 2, range("pods", |_| {})).after(&[Fill("pods", 2_000, 3 * KB)]);
    let both = [basic(), vec![gets("get-1m", 300, 2, MB), list]].concat();
    let grpc = vec![
        serializable_gets(),
        updates("update-2k", 3_000, 16, 2 * KB),
        fan_out("fan-out", 100, [10, 100, 1_000]),
        // etcd's proxy answers each stream twice a second.
        paced_renewals(300),
        separate("separate-keys", Key, 2_000),
    ];
    let behind =
        |proxy, loads| group(proxy, Setup { proxy: Some(proxy), ..setup(1, Security::Open) }, &[], loads);
    vec![behind("grpc-proxy", [both.clone(), grpc].concat()), behind("gateway", both)]
}

fn operations() -> Vec<Group> {
    let loads = [
        reads("status", 3_000, 3, call(Method::Status, |_| ())),
        reads(
            "member-list",
            2_000,
            3,
            call(Method::MemberList, |_| MemberListRequest { linearizable: true }),
        ),
        reads("alarm-list", 1_000, 3, call(Method::Alarm, |_| AlarmRequest::default())),
        reads("metrics", 150, 1, page("/metrics")),
        reads("health", 1_000, 1, page("/health")),
        reads("readyz", 1_000, 1, page("/readyz")),
        reads("livez", 2_000, 1, page("/livez")),
        reads("version", 3_000, 1, page("/version")),
        ctl("ctl-put", 15, "put key value"),
        ctl("ctl-get", 15, "get key"),
        ctl("ctl-status", 15, "endpoint status --cluster"),
        ctl("ctl-health", 15, "endpoint health"),
    ];
    vec![group("probe", setup(3, TLS), &[Fill("data", 10_000, 256)], loads)]
}

/// Compacts up to the end of the preparation, and one revision further in each later operation.
fn compact() -> Op {
    call(Method::Compact, |it| CompactionRequest {
        revision: it.scene.revision + it.number.cast_signed(),
        physical: true,
    })
}

fn stores() -> Vec<Group> {
    let store = |name, keys, len| {
        let loads = [
            reads("hashkv", 4, 1, call(Method::HashKv, |_| HashKvRequest::default())),
            reads("hash", 4, 1, call(Method::Hash, |_| ())),
            reads("snapshot", 2, 1, Op::Snapshot),
            ctl("ctl-snapshot-save", 2, "snapshot save saved.db"),
            utl("ctl-snapshot-status", 2, "snapshot status snapshot.db"),
            utl("ctl-snapshot-restore", 1, "snapshot restore snapshot.db --data-dir restored-{}").writing(),
            writes("compact", 1, 1, compact()),
            writes("compact-little", 10, 1, in_turn([compact(), put("data", len)]))
                .after(&[Fill("other", 1, 1)]),
            writes("defragment", 2, 1, call(Method::Defragment, |_| ())),
            load("restart", 1, Work::Restart { is_killed: false }),
            load("restart-after-kill", 1, Work::Restart { is_killed: true })
                .after(&[Fill("other", 10_000, len)]),
        ];
        group(name, setup(1, TLS), &[Fill("data", keys, len); 2], loads)
    };
    vec![store("store-3k", 15_000, 3 * KB), store("store-50b", 100_000, 50)]
}

fn histories() -> Vec<Group> {
    let once = |name, data: &[Step]| {
        group(name, setup(1, Security::Open), data, [writes("compact", 1, 1, compact())])
    };
    vec![
        once("500000-updates", &[Fill("data", 500_000, 50); 2]),
        once("100000-deletions", &[Fill("data", 200_000, 50), Compact, Delete("data", 100_000)]),
    ]
}
