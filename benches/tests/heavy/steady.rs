//! The steady load and the measurements that are built on it, with tiny sizes and without checks of their timing.

use std::time::Duration;

use cairn_benches::access::AccessOptions;
use cairn_benches::recorded::{Pods, Replay};
use cairn_benches::security::Security;
use cairn_benches::steady::{Scale, Soak, SteadyOptions};
use cairn_harness::Binary;
use cairn_harness::programs::cairn;

use crate::checks::{MACHINE, compare_cairn, parse};
use crate::support::start;

/// With twenty keys, many updates conflict and must be repeated.
#[tokio::test(flavor = "multi_thread")]
async fn the_steady_load_completes_and_continues_on_its_keys() {
    let _machine = MACHINE.lock().await;
    let testbed = start(&cairn().unwrap(), 3, Security::Open).await;
    let mut options = SteadyOptions {
        endpoints: testbed.cluster.client_urls(),
        rate: 1_000.0,
        duration: Duration::from_millis(250),
        compaction_interval: Duration::from_millis(125),
        keys: 20,
        filled: false,
        server_pids: testbed.pids(),
        json: false,
        access: AccessOptions::default(),
    };
    for filled in [false, true] {
        options.filled = filled;
        let run = options.run().await.unwrap();
        assert_eq!((run.report.operations, run.report.failures()), (250, 0), "{}", run.table());
        assert!(!run.compactions.is_empty() && run.database_bytes > 0, "{}", run.table());
    }
    options.keys = 21;
    let error = options.run().await.unwrap_err().to_string();
    assert!(error.contains("has the count 20"), "{error}");
}

/// Omits the searches for the highest rate, because their results depend on timing.
#[tokio::test(flavor = "multi_thread")]
async fn the_rows_for_lists_and_for_a_busy_host_have_figures() {
    let _machine = MACHINE.lock().await;
    let table = compare_cairn("--rows busy-backup,list-growth --keys 1200 --duration 0.05").await;
    assert!(table.contains("p99 of puts") && table.contains("time grows to"), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_soak_test_writes_its_data_and_its_plot() {
    let _machine = MACHINE.lock().await;
    let results = tempfile::tempdir().unwrap();
    let flags = "--minutes 0.005 --compaction-interval 0.1 --highest-rate 500 --keys 50 --results .";
    let soak = Soak { results: results.path().to_owned(), ..parse(flags) };
    soak.run(&Binary::under_test().unwrap()).await.unwrap();
    let read = |extension: &str| {
        let mut paths = std::fs::read_dir(results.path()).unwrap().map(|entry| entry.unwrap().path());
        std::fs::read_to_string(paths.find(|path| path.extension().unwrap() == extension).unwrap()).unwrap()
    };
    let data: serde_json::Value = serde_json::from_str(&read("json")).unwrap();
    assert_eq!(data["rate"], 350.0);
    assert!(data["readings"][0]["rss_mib"].as_f64().unwrap() > 0.0, "{data}");
    assert_eq!(read("svg").matches("<polyline").count(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scale_run_checks_the_free_space_and_adds_a_member() {
    let _machine = MACHINE.lock().await;
    let binary = Binary::under_test().unwrap();
    let error = parse::<Scale>("--gigabytes 1e12").run(&binary).await.unwrap_err().to_string();
    assert!(error.contains("GB free"), "{error}");
    let scale: Scale = parse("--gigabytes 0.003 --rate 200 --duration 0.1 --compaction-interval 0.1");
    let figures = scale.run(&binary).await.unwrap().to_string();
    assert!(figures.contains("backup: time") && figures.contains("new member: time"), "{figures}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recording_is_replayed_and_fills_a_cluster() {
    let _machine = MACHINE.lock().await;
    let (binary, file) = (Binary::under_test().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let (key, value) = (b"/registry/pods/a/b", [b'v'; 12_000]);
    let lens = [key.len(), value.len()].map(|len| (len as u32).to_le_bytes());
    std::fs::write(&file, [lens.as_flattened(), key, &value].concat()).unwrap();
    let path = file.path().display();
    let figures = parse::<Replay>(&path.to_string()).run(&binary).await.unwrap().to_string();
    assert!(figures.contains("CPU per listed key"), "{figures}");
    let pods: Pods = parse(&format!("{path} --gigabytes 0.01 --duration 0.3"));
    let figures = pods.run(&binary).await.unwrap().to_string();
    assert!(figures.contains("new member: time"), "{figures}");
}
