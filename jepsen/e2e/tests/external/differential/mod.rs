//! The differential test: sends the same random operations to etcd and to Cairn, and compares every response, error
//! and watch event. Only [`unspecified`] values and etcd's known [`defects`] may differ.
//!
//! `CAIRN_DIFF_SEED` (default 1) and `CAIRN_DIFF_OPS` (default 20000) select the run. After a difference the list of
//! operations is shrunk, with new servers for each attempt.

mod ops;
mod run;
mod unspecified;
mod watches;

use cairn_e2e::comparison::defects;
use cairn_e2e::servers::Side;
use cairn_harness::Result;

use self::run::Run;

/// Starts etcd and a server of `our_side`, and passes a comparison of the two to `body`.
fn compare(our_side: Side, body: impl AsyncFnOnce(&mut Run) -> Result<()>) -> Result<()> {
    let release = defects::release(&Side::Etcd.binary()).unwrap();
    let servers = [Side::Etcd, our_side].map(|side| side.start(1, &[]));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let result = runtime.block_on(async { body(&mut Run::new(&servers, release).await?).await });
    result.map_err(|error| error.with(servers[1].log_tails()))
}

#[test]
fn cairn_and_etcd_respond_identically_to_random_operations() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let (seed, count) = (number("CAIRN_DIFF_SEED", 1), number("CAIRN_DIFF_OPS", 20_000));
    println!("CAIRN_DIFF_SEED={seed} CAIRN_DIFF_OPS={count}");
    let failure = ops::minimal_failure(ops::generate(seed, count), |ops| {
        compare(Side::Cairn, async |run| {
            run.play(ops).await?;
            if ops.len() as u64 == count {
                println!("{count} operations had equal results; successful on etcd: {:?}", run.succeeded);
            }
            Ok(())
        })
    });
    if let Some((ops, error)) = failure {
        panic!("seed {seed} fails, and shrinks to {} operations\n{error}", ops.len());
    }
}

/// Checks the test itself, with etcd on both sides.
#[test]
fn a_write_to_only_one_server_is_detected_and_the_failure_shrinks() {
    let ops = ops::generate(7, 100);
    compare(Side::Etcd, async |run| run.play(&ops).await).unwrap();
    let failure = ops::minimal_failure(ops, |ops| {
        compare(Side::Etcd, async |run| {
            run.put_on_our_side_only("a/1").await;
            run.play(ops).await
        })
    });
    let (ops, error) = failure.expect("the additional write was not detected");
    assert!(ops.is_empty() && error.to_string().contains("the servers differ"), "{ops:?}: {error}");
}
