//! The rows with figures of their own: each row's workload, its figures, and their required and target bounds
//! relative to etcd 3.7.

use futures::TryFutureExt as _;

use super::loads::{self, LINEARIZABLE, Load, Sample, Target, cpu_us, rate};
use super::{
    benchmark, busy, floor, footprint, kubernetes, lifecycle, logins, scenarios, serial, slow_syncs, stall,
    steady,
};
use crate::error::BenchError;
use crate::options::{Consistency, HttpCall, Kind};
use crate::runner::{Bound, Figure, Measurement};
use crate::security::Security;

/// The set of others' clients and of cold disks.
const CLIENTS: &str = "clients";
/// The set of the generator's loads at full speed, and of a large store.
const SATURATION: &str = "saturation";
/// The set of the steady load and of slow disks.
const SLOW: &str = "slow";
/// The set of the rows that take so long that they run in the first round only.
const LONG: &str = "long";

/// A workload with its figures.
pub(super) struct Row {
    /// The name that `--rows` accepts.
    pub(super) name: &'static str,
    /// A description of the workload.
    pub(super) work: &'static str,
    /// The figures that the measurement does not name itself.
    figures: &'static [Figure],
    /// The set that has this row, which `--rows` accepts too.
    set: &'static str,
    measure: for<'a> fn(Target<'a>) -> Measurement<'a, Sample>,
}

impl Row {
    pub(super) fn has_name(&self, name: &str) -> bool {
        [self.name, self.set].contains(&name)
    }

    pub(super) fn is_long(&self) -> bool {
        self.set == LONG
    }

    pub(super) fn runs_etcd(&self) -> bool {
        !ALONE.contains(&self.name)
    }

    /// Runs the row on one server.
    pub(super) async fn run(&self, target: Target<'_>) -> Result<Vec<Figure>, BenchError> {
        let Sample { values, others } = (self.measure)(target).await?;
        Ok(self.figures.iter().zip(values).map(|(figure, value)| figure.with(value)).chain(others).collect())
    }
}

const fn at_most(name: &'static str, must: f64, aim: f64) -> Figure {
    Figure::declare(name, Bound::AtMost(must), Bound::AtMost(aim))
}

const fn at_least(name: &'static str, must: f64, aim: f64) -> Figure {
    Figure::declare(name, Bound::AtLeast(must), Bound::AtLeast(aim))
}

const fn below(name: &'static str, must: f64, aim: f64) -> Figure {
    Figure::declare(name, Bound::Below(must), Bound::Below(aim))
}

const fn aim(name: &'static str, aim: f64) -> Figure {
    Figure::declare(name, Bound::Free, Bound::AtMost(aim))
}

const fn zero(name: &'static str) -> Figure {
    Figure::declare(name, Bound::Zero, Bound::Zero)
}

const fn free(name: &'static str) -> Figure {
    Figure::declare(name, Bound::Free, Bound::Free)
}

const SLOW_SYNC_FIGURES: &[Figure] = &[
    free("update p50, ms"),
    at_most("update p99, ms", 0.3, 0.22),
    at_most("linearizable get p99, ms", 0.25, 0.02),
    free("list in pages of 500 afterwards, ms"),
    zero("failed requests"),
    free("mean log sync, ms"),
];

/// The rows that measure Cairn alone.
const ALONE: [&str; 6] = ["serial", "floor", "join", "ten-million", "scale", "list-growth"];

const PUTS: Load = Load::new(Kind::Put, 100, 1000);
const GETS: Load = Load { keys: 100, ..Load::new(LINEARIZABLE, 100, 1000) };
const FAN_OUT_WATCHERS: usize = 1_000;

const fn http(call: HttpCall, security: Security) -> Load {
    Load { keys: 100, security, ..Load::new(Kind::Http(call), 2, 100) }
}

const fn watch(watchers: usize, clients: usize) -> Load {
    Load::new(Kind::Watch { streams: 10, watchers: watchers / 10 }, 10, clients)
}

/// All rows, in the order of the table.
pub(super) const ROWS: &[Row] = &[
    Row {
        name: "cold",
        work: "requests that miss all caches; requires root",
        figures: &[],
        set: CLIENTS,
        measure: |it| Box::pin(scenarios::cold(it.options, it.server).map_ok(Sample::of_figures)),
    },
    Row {
        name: "serial",
        work: "Cairn alone: the event loop's share of the leader's CPU time",
        figures: &[],
        set: CLIENTS,
        measure: |it| Box::pin(serial::measure(it.options, it.server).map_ok(Sample::of_figures)),
    },
    Row {
        name: "kubernetes",
        work: "a real kube-apiserver",
        figures: &[],
        set: CLIENTS,
        measure: |it| Box::pin(kubernetes::measure(it.options, it.server).map_ok(Sample::of_figures)),
    },
    Row {
        name: "benchmark",
        work: "etcd's own benchmark tool",
        figures: &[],
        set: CLIENTS,
        measure: |it| Box::pin(benchmark::measure(it.options, it.server).map_ok(Sample::of_figures)),
    },
    Row {
        name: "floor",
        work: "neither server: the gets of `benchmark` at an empty server on h2",
        figures: &[],
        set: CLIENTS,
        measure: |it| Box::pin(floor::measure(it.options).map_ok(Sample::of_figures)),
    },
    Row {
        name: "join",
        work: "Cairn alone: the p99 while a member joins one with --gigabytes",
        figures: &[],
        set: LONG,
        measure: |it| Box::pin(scenarios::join(it.options, it.server).map_ok(Sample::of_figures)),
    },
    Row {
        name: "put",
        work: "1 member, puts of 256 bytes, 100 connections / 1,000 clients",
        figures: &[
            at_most("server CPU us/put", 1.0 / 3.0, 0.25),
            at_least("puts/s", 2.0, 2.5),
            at_most("p99 us", 0.5, 0.4),
        ],
        set: SATURATION,
        measure: |target| PUTS.run(target, &[cpu_us, rate, |it| it.latency_us.p99 as f64]),
    },
    Row {
        name: "put-1",
        work: "1 member, puts of 1 connection / 1 client",
        figures: &[at_least("puts/s", 1.25, 1.45)],
        set: SATURATION,
        measure: |target| Load::new(Kind::Put, 1, 1).run(target, &[rate]),
    },
    Row {
        name: "put-3",
        work: "3 members, puts to the leader, 100 connections / 1,000 clients",
        figures: &[
            at_most("CPU us/put of all members", 0.3, 0.2),
            at_least("puts/s", 3.0, 3.5),
            at_most("p99 us", 0.45, 0.35),
        ],
        set: SATURATION,
        measure: |target| {
            Load { members: 3, ..PUTS }.run(target, &[cpu_us, rate, |it| it.latency_us.p99 as f64])
        },
    },
    Row {
        name: "get",
        work: "linearizable gets, freshly started, 100 / 1,000",
        figures: &[at_most("server CPU us/get", 0.27, 0.2), at_least("gets/s", 2.5, 3.0)],
        set: SATURATION,
        measure: |target| GETS.run(target, &[cpu_us, rate]),
    },
    Row {
        name: "after-puts",
        work: "gets, and txns of one put, after 100,000 puts",
        figures: &[at_least("gets/s", 2.5, 4.0), at_least("txns/s", 3.0, 4.0)],
        set: SATURATION,
        measure: |target| Box::pin(loads::after_puts(target)),
    },
    Row {
        name: "range",
        work: "range of 10,000 keys, 1 client",
        figures: &[at_most("p50 us", 0.3, 0.2)],
        set: SATURATION,
        measure: |target| {
            Load::new(Kind::Range { consistency: Consistency::S, rows: 10_000 }, 1, 1)
                .run(target, &[|it| it.latency_us.p50 as f64])
        },
    },
    Row {
        name: "txn",
        work: "txns of 10 puts, 10 / 100",
        figures: &[at_least("txns/s", 3.0, 4.0)],
        set: SATURATION,
        measure: |target| Load::new(Kind::Txn { reads: 0, writes: 10 }, 10, 100).run(target, &[rate]),
    },
    Row {
        name: "stm",
        work: "STM, 2 of 1,000 keys, 10 / 100",
        figures: &[at_least("commits/s", 3.0, 4.0)],
        set: SATURATION,
        measure: |target| Load { keys: 1_000, ..Load::new(Kind::Stm, 10, 100) }.run(target, &[rate]),
    },
    Row {
        name: "tls-put",
        work: "the puts of `put` over TLS, with certificates for both sides",
        figures: &[at_most("server CPU us/put", 0.5, 1.0 / 3.0), at_least("puts/s", 1.3, 1.8)],
        set: SATURATION,
        measure: |target| Load { security: Security::Certificates, ..PUTS }.run(target, &[cpu_us, rate]),
    },
    Row {
        name: "tls-get",
        work: "the gets of `get` over TLS",
        figures: &[at_most("server CPU us/get", 1.0 / 3.0, 0.25), at_least("gets/s", 1.5, 2.5)],
        set: SATURATION,
        measure: |target| Load { security: Security::Certificates, ..GETS }.run(target, &[cpu_us, rate]),
    },
    Row {
        name: "tls-connect",
        work: "10 clients connect over TLS, read a key and disconnect",
        figures: &[at_most("server CPU us/connection", 1.0, 0.5), at_least("connections/s", 1.0, 1.5)],
        set: SATURATION,
        measure: |target| {
            Load { security: Security::Certificates, ..Load::new(Kind::Connect, 10, 10) }
                .run(target, &[cpu_us, rate])
        },
    },
    Row {
        name: "auth-put",
        work: "the puts of `put` by a user with permission for them",
        figures: &[at_most("server CPU us/put", 0.5, 1.0 / 3.0), at_least("puts/s", 1.3, 1.8)],
        set: SATURATION,
        measure: |target| Load { security: Security::Users, ..PUTS }.run(target, &[cpu_us, rate]),
    },
    Row {
        name: "auth-get",
        work: "the gets of `get` by that user",
        figures: &[at_most("server CPU us/get", 1.0 / 3.0, 0.25), at_least("gets/s", 1.5, 2.5)],
        set: SATURATION,
        measure: |target| Load { security: Security::Users, ..GETS }.run(target, &[cpu_us, rate]),
    },
    Row {
        name: "v2-get",
        work: "gets of the v2 API, 100 clients over HTTP/1.1",
        figures: &[at_most("server CPU us/get", 0.5, 1.0 / 3.0), at_least("gets/s", 1.0, 1.5)],
        set: SATURATION,
        measure: |target| http(HttpCall::V2Get, Security::OpenWithV2).run(target, &[cpu_us, rate]),
    },
    Row {
        name: "v2-set",
        work: "sets of the v2 API, 100 clients over HTTP/1.1",
        figures: &[at_most("server CPU us/set", 0.5, 1.0 / 3.0), at_least("sets/s", 1.0, 1.5)],
        set: SATURATION,
        measure: |target| http(HttpCall::V2Set, Security::OpenWithV2).run(target, &[cpu_us, rate]),
    },
    Row {
        name: "json-range",
        work: "ranges of one key through the JSON gateway, 100 clients",
        figures: &[at_most("server CPU us/range", 0.5, 1.0 / 3.0), at_least("ranges/s", 1.0, 1.5)],
        set: SATURATION,
        measure: |target| http(HttpCall::JsonRange, Security::Open).run(target, &[cpu_us, rate]),
    },
    Row {
        name: "json-put",
        work: "puts through the JSON gateway, 100 clients",
        figures: &[at_most("server CPU us/put", 0.5, 1.0 / 3.0), at_least("puts/s", 1.0, 1.5)],
        set: SATURATION,
        measure: |target| http(HttpCall::JsonPut, Security::Open).run(target, &[cpu_us, rate]),
    },
    Row {
        name: "lease",
        work: "lease keepalive, 10 / 100",
        figures: &[at_most("server CPU us/renewal", 0.5, 0.3)],
        set: SATURATION,
        measure: |target| Load::new(Kind::Lease { ttl: 60 }, 10, 100).run(target, &[cpu_us]),
    },
    Row {
        name: "watch",
        work: "100 watchers, 100 puts/s",
        figures: &[at_most("put to event p99 us", 0.7, 0.5)],
        set: SATURATION,
        measure: |target| {
            Load { rate: Some(100.0), ..watch(100, 10) }
                .run(target, &[|it| it.watch_us.map_or(0.0, |it| it.p99 as f64)])
        },
    },
    Row {
        name: "watch-many",
        work: "10,000 watchers on one key",
        figures: &[at_most("last delivery us", 1.0 / 3.0, 1.0 / 6.0)],
        set: SATURATION,
        measure: |target| {
            Load { keys: 1, rate: Some(1.0), ..watch(10_000, 1) }
                .run(target, &[|it| it.watch_us.map_or(0.0, |it| it.max as f64)])
        },
    },
    Row {
        name: "fan-out",
        work: "1,000 watchers, 10 clients that put",
        figures: &[at_least("events per server CPU second", 2.0, 4.0)],
        set: SATURATION,
        measure: |target| {
            watch(FAN_OUT_WATCHERS, 10).run(target, &[|it| FAN_OUT_WATCHERS as f64 * 1e6 / cpu_us(it)])
        },
    },
    Row {
        name: "million",
        work: "1,000,000 keys of 256 bytes (or --keys)",
        figures: &[
            at_most("RSS MiB after loading", 1.0 / 3.0, 0.125),
            at_most("RSS MiB after a restart", 1.0 / 3.0, 0.125),
            at_most("start to first get, ms", 0.1, 0.02),
            at_most("full snapshot, ms", 1.2, 0.8),
        ],
        set: SATURATION,
        measure: |target| Box::pin(lifecycle::million(target)),
    },
    Row {
        name: "failover",
        work: "3 members, kill -9 of the leader",
        figures: &[at_most("to the next write, ms", 0.5, 0.125)],
        set: SATURATION,
        measure: |target| Box::pin(lifecycle::failover(target)),
    },
    Row {
        name: "stalls",
        work: "1,000 puts/s during storage maintenance (--keys revisions)",
        figures: &[
            at_most("p99 during compaction, ms", 0.5, 0.25),
            at_most("p99 during defragment, ms", 0.5, 0.25),
            at_most("p99 during a full snapshot, ms", 0.5, 0.25),
            free("compaction, ms"),
            free("defragment, ms"),
            free("full snapshot, ms"),
            free("quiet p99, ms"),
        ],
        set: SATURATION,
        measure: |target| Box::pin(lifecycle::stalls(target)),
    },
    Row {
        name: "sync-20ms",
        work: "the load of `steady` at 500 updates/s and 100 gets/s, each sync delayed by 20 ms",
        figures: SLOW_SYNC_FIGURES,
        set: SLOW,
        measure: |target| Box::pin(slow_syncs::latency(target, 20)),
    },
    Row {
        name: "sync-120ms",
        work: "the load of `steady` at 500 updates/s and 100 gets/s, each sync delayed by 120 ms",
        figures: SLOW_SYNC_FIGURES,
        set: SLOW,
        measure: |target| Box::pin(slow_syncs::latency(target, 120)),
    },
    Row {
        name: "stall",
        work: "3 members, 1,000 updates/s, 30 leases of 5 s and 10 s; all disks stall for 7 s",
        figures: &[
            zero("elections"),
            zero("leases expired"),
            zero("other leases unconfirmed for a TTL"),
            free("failed updates"),
        ],
        set: SLOW,
        measure: |target| Box::pin(stall::stall(target)),
    },
    Row {
        name: "device-bytes",
        work: "the load of `steady`, each member on ext4 on its own loop device; sums over the members",
        figures: &[
            at_most("B/update at 10/s", 1.0, 0.7),
            at_most("B/update at 1,000/s", 1.0, 0.7),
            at_most("MiB/idle hour, from one interval", 1.0, 0.7),
            zero("failed updates"),
        ],
        set: SLOW,
        measure: |target| Box::pin(footprint::device_bytes(target)),
    },
    Row {
        name: "steady-join",
        work: "3 members with 2 GB, 1,000 updates/s while a learner is added and promoted",
        figures: &[
            at_most("update p99, ms", 0.5, 0.25),
            free("join, s"),
            free("database MiB"),
            zero("failed updates"),
        ],
        set: SLOW,
        measure: |target| Box::pin(steady::join(target)),
    },
    Row {
        name: "long-keys",
        work: "1 member, 20,000 keys of 185 bytes with values of up to 5 bytes",
        figures: &[aim("database MiB, written in key order", 0.8), aim("database MiB, in random order", 0.8)],
        set: SLOW,
        measure: |target| Box::pin(footprint::long_keys(target)),
    },
    Row {
        name: "logins",
        work: "1 member, 16 clients log in, bcrypt cost 10",
        figures: &[at_least("logins/s", 1.0, 1.0)],
        set: SLOW,
        measure: |target| Box::pin(logins::logins(target)),
    },
    Row {
        name: "ten-million",
        work: "ten times --keys against --keys",
        figures: &[below("RSS grows to", 1.25, 1.05), below("start grows to", 1.25, 1.05)],
        set: LONG,
        measure: |target| Box::pin(lifecycle::ten_times(target)),
    },
    Row {
        name: "scale",
        work: "server CPU per operation from 10,000 keys to ten times --keys",
        figures: &[free("put grows to"), free("get grows to")],
        set: LONG,
        measure: |target| Box::pin(lifecycle::scale(target)),
    },
    Row {
        name: "steady",
        work: "3 members, 1,000 updates/s of 100,000 small and 100,000 large keys, watchers, compactions",
        figures: &[
            free("CPU us/update of all members"),
            free("p50 us"),
            free("p99 us"),
            at_most("compaction, ms", 0.5, 0.25),
            at_most("database MiB", 1.0, 0.8),
            at_most("list in pages of 500, ms", 0.15, 0.1),
            at_most("list at a revision a minute old, ms", 0.3, 0.15),
            at_least("sustained updates/s, p99 under 100 ms", 4.0, 6.0),
        ],
        set: SLOW,
        measure: |target| Box::pin(steady::full(target)),
    },
    Row {
        name: "steady-tenth",
        work: "the load of `steady` with a tenth of the keys",
        figures: &[at_most("CPU us/update of all members", 0.45, 0.25), at_most("p99 us", 0.5, 0.25)],
        set: LONG,
        measure: |target| Box::pin(steady::tenth(target)),
    },
    Row {
        name: "steady-2ms",
        work: "the load of `steady` with each sync delayed by 2 ms",
        figures: &[at_least("updates/s with p99 under 100 ms", 3.0, 5.0), free("mean log sync, ms")],
        set: LONG,
        measure: |target| Box::pin(slow_syncs::rate(target, 2)),
    },
    Row {
        name: "busy-backup",
        work: "1 member with 260 MB of keys and values beside four busy processes, 200 puts/s",
        figures: &[at_most("full snapshot, ms", 1.2, 0.8), at_most("p99 of puts, ms", 0.5, 0.25)],
        set: LONG,
        measure: |target| Box::pin(busy::backup(target)),
    },
    Row {
        name: "busy-defrag",
        work: "the member and the load of `busy-backup`",
        figures: &[at_most("defragment, ms", 1.2, 0.8), at_most("p99 of puts, ms", 0.5, 0.25)],
        set: LONG,
        measure: |target| Box::pin(busy::defragment(target)),
    },
    Row {
        name: "list-growth",
        work: "1 member, a list in pages of 500 of --keys keys against a tenth of them",
        figures: &[below("time grows to", 12.0, 10.5), free("short list, ms"), free("long list, ms")],
        set: LONG,
        measure: |target| Box::pin(steady::list_growth(target)),
    },
];
