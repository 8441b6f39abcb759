//! A valid history, and an invalid history for each anomaly.

use super::*;

fn append(key: u64, value: u64) -> Step {
    Step::Append { key, value }
}

fn read(key: u64, list: &[u64]) -> Step {
    Step::Read { key, list: list.to_vec() }
}

/// Returns transactions that all overlap, so that there are no real-time dependencies.
fn concurrent(steps: &[&[Step]]) -> Vec<Txn> {
    let txn = |(number, steps): (usize, &&[Step])| Txn {
        number: number as u64,
        call: 0,
        ret: 10,
        known: Known::Committed,
        steps: steps.to_vec(),
    };
    steps.iter().enumerate().map(txn).collect()
}

fn rule(txns: &[Txn]) -> String {
    check(txns).expect_err("there is an anomaly").rule
}

#[test]
fn a_serial_history_passes() {
    let mut txns = concurrent(&[
        &[append(1, 1), append(2, 1), read(1, &[1])],
        &[read(1, &[1]), append(1, 2)],
        &[read(1, &[1, 2]), read(2, &[1])],
    ]);
    assert_eq!(check(&txns), Ok(7), "ww, two wr of 1, wr of 2, and three real-time edges");
    for (at, txn) in txns.iter_mut().enumerate() {
        (txn.call, txn.ret) = (at as u64 * 20, at as u64 * 20 + 10);
    }
    check(&txns).unwrap();
}

#[test]
fn anomalies_of_single_reads_are_found() {
    let one = [append(1, 1)];
    assert_eq!(rule(&concurrent(&[&one, &[read(1, &[1, 1])]])), "duplicate");
    assert_eq!(rule(&concurrent(&[&one, &[read(1, &[1, 7])]])), "phantom");
    let two = [append(1, 2)];
    assert_eq!(rule(&concurrent(&[&one, &two, &[read(1, &[1, 2])], &[read(1, &[2])]])), "incompatible order");
    assert_eq!(rule(&concurrent(&[&[append(1, 1), append(1, 2)], &[read(1, &[1])]])), "G1b");
    let mut refused = concurrent(&[&one, &[read(1, &[1])]]);
    refused[0].known = Known::Refused;
    assert_eq!(rule(&refused), "G1a");
    refused[0].known = Known::Unknown;
    check(&refused).unwrap();
    assert_eq!(rule(&concurrent(&[&[append(1, 1), read(1, &[])]])), "internal");
}

#[test]
fn cycles_are_classified() {
    let see = [read(1, &[1, 2]), read(2, &[2, 1])];
    let g0 = concurrent(&[&[append(1, 1), append(2, 1)], &[append(1, 2), append(2, 2)], &see]);
    assert_eq!(rule(&g0), "G0");
    let g1c = concurrent(&[&[append(1, 1), read(2, &[1])], &[append(2, 1), read(1, &[1])]]);
    assert_eq!(rule(&g1c), "G1c");
    let single =
        concurrent(&[&[read(1, &[]), read(2, &[1])], &[append(1, 1), append(2, 1)], &[read(1, &[1])]]);
    assert_eq!(rule(&single), "G-single");
    let g2 = concurrent(&[
        &[read(1, &[]), append(2, 1)],
        &[read(2, &[]), append(1, 1)],
        &[read(1, &[1]), read(2, &[1])],
    ]);
    assert_eq!(rule(&g2), "G2");
}

#[test]
fn a_stale_read_is_an_anomaly_only_with_real_time() {
    let mut txns = concurrent(&[&[append(1, 1)], &[read(1, &[])], &[read(1, &[1])]]);
    check(&txns).unwrap();
    (txns[1].call, txns[1].ret) = (11, 12);
    assert_eq!(rule(&txns), "G-single-realtime");
}
