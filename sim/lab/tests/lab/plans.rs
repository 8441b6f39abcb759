//! The faults that seeds draw, their notation, and their shrinking.

use std::collections::BTreeSet;

use cairn_lab::draw::Limits;
use cairn_lab::fault::{Faults, Host, Kind};
use cairn_lab::shrink::shrink;
use cairn_lab::step::{Method, Side, Step};
use cairn_sim::time::SECOND;
use clap::ValueEnum as _;

fn limits(kinds: &[Kind]) -> Limits {
    Limits {
        kinds: kinds.to_vec(),
        copies: 2,
        members: 3,
        period: 5 * SECOND,
        duration_max: None,
        ttls: [].into(),
        steps: [].into(),
    }
}

#[test]
fn the_default_seeds_aim_at_a_rare_request_and_outlast_each_ttl() {
    let steps = [((Method::Put, Side::Before), 1000), ((Method::Watch, Side::Before), 1)].into();
    let ttls = [2 * SECOND, 60 * SECOND, 3600 * SECOND].into();
    let limits = Limits { steps, ttls, ..limits(Kind::value_variants()) };
    let draw = |limits: &Limits| (1..=20).flat_map(|seed| limits.draw(seed).faults.0).collect::<Vec<_>>();
    let faults = draw(&limits);
    assert!(faults.iter().all(|fault| fault.to_string().parse() == Ok(*fault)));
    let watch = Some(Step { side: Side::Before, method: Method::Watch, number: 1 });
    assert!(faults.iter().filter(|fault| fault.step == watch).count() >= 8);
    assert_eq!(faults.iter().map(|fault| fault.duration / (61 * SECOND)).max(), Some(1));
    let limited = draw(&Limits { duration_max: Some(4 * SECOND), ..limits });
    assert!(limited.iter().all(|fault| fault.duration <= 4 * SECOND));
}

#[test]
fn seeds_draw_every_fault_on_every_machine_and_the_notation_loses_nothing() {
    let mut drawn = BTreeSet::new();
    for seed in 0..200 {
        let faults = limits(Kind::value_variants()).draw(seed).faults;
        assert_eq!(faults.to_string().parse(), Ok(faults.clone()));
        assert!(faults.0[0].at < 5 * SECOND, "the first fault comes after the program's end");
        assert!(faults.0.iter().all(|fault| fault.duration <= 8 * SECOND));
        drawn.extend(faults.0.iter().map(|fault| (fault.kind, fault.host)));
    }
    assert_eq!(drawn.len(), 4 * 2 + 3 * 3 + 1);
}

#[test]
fn seeds_draw_only_the_selected_kinds() {
    let faults = (0..50).flat_map(|seed| limits(&[Kind::PauseMember]).draw(seed).faults.0);
    assert_eq!(faults.map(|fault| fault.kind).collect::<BTreeSet<_>>(), [Kind::PauseMember].into());
}

#[test]
fn malformed_faults_are_rejected() {
    for text in [
        "",
        "pause-copy",
        "pause-copy:1@1",
        "nap:1@1+1",
        "compact:1@1+1",
        "compact@-1",
        "kill-copy:1@1+inf",
        "kill-copy@1+1",
        "kill-member@before:put:1+1",
        "compact@before:put:0",
        "compact@during:put:1",
    ] {
        assert!(text.parse::<Faults>().is_err(), "{text}");
    }
}

#[test]
fn shrinking_keeps_only_the_necessary_faults_and_respects_its_budget() {
    let faults = "kill-member:1@0+3,pause-copy:2@1+8,kill-copy:1@2+5,pause-copy:1@2+5,compact@3,compact@9";
    let faults: Faults = faults.parse().unwrap();
    let fails = |Faults(faults): &Faults| {
        let pause = faults.iter().find(|fault| fault.host == Some(Host::Copy(2)));
        let mut compactions = faults.iter().filter(|fault| fault.kind == Kind::Compact);
        pause.is_some_and(|pause| compactions.any(|compaction| compaction.at < pause.end()))
    };
    for budget in 0..=30 {
        let mut runs = 0;
        let simplest = shrink(faults.clone(), budget, |candidates| {
            candidates.iter().inspect(|_| runs += 1).position(fails)
        });
        assert!(runs <= budget && fails(&simplest));
        if budget == 30 {
            assert_eq!(simplest.to_string(), "pause-copy:2@1+2.5,compact@3");
        }
    }
}
