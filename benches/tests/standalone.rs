//! Runs each load against Cairn, with a small size. Needs no other programs or privileges.

mod support;

use cairn_benches::options::{Consistency, Kind, LoadOptions};
use cairn_benches::security::Security;
use cairn_harness::programs::cairn;

use self::support::{OPERATIONS, options, run, start};

#[tokio::test(flavor = "multi_thread")]
async fn every_load_completes_in_closed_and_open_loops() {
    let testbed = start(&cairn().unwrap(), 1, Security::Open).await;
    let (linearizable, serializable) = (Consistency::L, Consistency::S);
    let kinds = [
        Kind::Put,
        Kind::Range { consistency: linearizable, rows: 1 },
        Kind::Range { consistency: serializable, rows: 20 },
        Kind::Txn { reads: 2, writes: 3 },
        Kind::Mixed { consistency: linearizable, read_percent: 50 },
        Kind::Stm,
        Kind::Watch { streams: 2, watchers: 3 },
        Kind::Lease { ttl: 60 },
        Kind::Lock,
        Kind::Connect,
    ];
    for kind in kinds {
        for rate in [None, Some(2_000.0)] {
            let options = LoadOptions { rate, ..options(&testbed) };
            let report = run(kind, &options).await;
            assert_eq!(report.latency_us.count, OPERATIONS, "{kind:?}");
            assert_eq!(report.corrected_us.is_some(), rate.is_none(), "{kind:?}");
            let events = if matches!(kind, Kind::Watch { .. }) { OPERATIONS * 2 * 3 } else { 0 };
            assert_eq!(report.watch_us.map_or(0, |watch| watch.count), events, "{kind:?}");
            assert!(report.server.is_some_and(|used| used.rss_bytes > 0), "{kind:?}");
        }
    }
}
