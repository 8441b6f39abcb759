//! Checks the table of duties, which has a row per mode, against a table with a row per duty.

use std::collections::BTreeMap;

use super::*;

/// A restriction of a duty, and the modes that cause it.
type Rule = (fn(Duties) -> bool, &'static str);

const RULES: &[Rule] = &[
    (|it| it.serve.has(Limit::Stopped), "diverged"),
    (|it| it.serve.has(Limit::Learner), "learner removed_learner shadow diverged"),
    (|it| it.serve.has(Limit::Migration), "migration_target"),
    (|it| it.serve.has(Limit::ReadOnly), "database_read_only"),
    (|it| it.serve.has(Limit::Repair), "database_lost log_lost database_catching_up"),
    (|it| it.serve.has(Limit::Shadow), "shadow diverged"),
    (|it| it.serve.has(Limit::NoWrites), "disk_exhausted"),
    (|it| it.serve.has(Limit::NoData), "began_empty"),
    (|it| it.vote == Vote::Silent, "database_lost log_lost log_under_repair"),
    (|it| it.vote != Vote::ByLog, "database_lost log_lost log_under_repair log_incomplete"),
    (|it| it.campaign == Campaign::Never, "log_incomplete"),
    (
        |it| it.campaign.is_held_back(),
        "log_incomplete database_lost log_lost log_under_repair installing_snapshot recording_snapshot \
         listening_for_peers awaiting_founders syncing_log replaying_log",
    ),
    (
        |it| it.campaign != Campaign::OnTimeout,
        "log_incomplete diverged database_lost log_lost log_under_repair installing_snapshot recording_snapshot \
         listening_for_peers awaiting_founders syncing_log replaying_log learner unlisted leaving removed removed_learner shadow",
    ),
    (|it| it.source == Source::Entries, "database_lost diverged"),
    (|it| it.source != Source::All, "database_lost diverged shadow"),
    (|it| !it.propose, "leaving removed removed_learner"),
    (|it| !it.expire, "database_lost log_lost database_read_only log_under_repair migration_target diverged"),
    (
        |it| !it.compact,
        "database_lost log_lost database_read_only log_under_repair migration_target diverged",
    ),
    (|it| !it.flush, "database_read_only installing_snapshot"),
    (
        |it| !it.defragment,
        "database_lost log_lost database_catching_up database_read_only disk_full disk_exhausted",
    ),
    (
        |it| !it.apply_ahead,
        "database_lost log_lost database_catching_up database_read_only log_under_repair log_incomplete disk_on_reserve disk_full \
         disk_exhausted learner unlisted leaving removed removed_learner migration_target transition shadow diverged \
         installing_snapshot recording_snapshot listening_for_peers awaiting_founders syncing_log replaying_log",
    ),
    (|it| it.health == Health::Absent, "database_lost log_lost log_under_repair"),
    (
        |it| it.health > Health::Slow,
        "database_lost log_lost log_under_repair log_hangs apply_hangs fetch_hangs loop_blocked",
    ),
    (
        |it| it.health >= Health::Slow,
        "database_lost log_lost log_under_repair log_hangs apply_hangs fetch_hangs loop_blocked read_hangs apply_lags",
    ),
    (
        |it| it.health != Health::Healthy,
        "database_lost log_lost log_under_repair log_hangs apply_hangs fetch_hangs loop_blocked read_hangs apply_lags disk_on_reserve disk_full disk_exhausted",
    ),
    (
        |it| it.refer == Refer::Everything,
        "fetch_hangs loop_blocked database_lost log_lost database_catching_up",
    ),
    (
        |it| it.refer >= Refer::Quorum,
        "fetch_hangs loop_blocked cut_off leaving removed removed_learner far_behind database_lost log_lost database_catching_up log_under_repair \
         disk_exhausted no_quorum",
    ),
    (
        |it| it.refer != Refer::Nothing,
        "fetch_hangs loop_blocked cut_off leaving removed removed_learner far_behind database_lost log_lost database_catching_up log_under_repair \
         disk_exhausted disk_full log_hangs apply_hangs read_hangs behind no_quorum",
    ),
];

#[test]
fn every_legal_condition_has_the_duties_of_its_modes() {
    let mut rules_of: BTreeMap<&str, u64> = BTreeMap::new();
    for (row, (_, modes)) in RULES.iter().enumerate() {
        modes.split(' ').for_each(|mode| *rules_of.entry(mode).or_default() |= 1 << row);
    }
    for condition in all_conditions().into_iter().filter(|condition| condition.is_legal()) {
        let causes = condition.names().fold(0, |rules, name| rules | rules_of[name]);
        let duties = condition.duties();
        for (row, (is_restricted, _)) in RULES.iter().enumerate() {
            assert_eq!(is_restricted(duties), causes >> row & 1 == 1, "rule {row} in {condition:?}");
        }
    }
}

#[test]
fn every_mode_is_legal_somewhere_and_has_a_rule() {
    let names = |conditions: Vec<Condition>| conditions.into_iter().flat_map(Condition::names).collect();
    let all: std::collections::BTreeSet<&str> = names(all_conditions());
    assert_eq!(all, names(all_conditions().into_iter().filter(|condition| condition.is_legal()).collect()));
    assert_eq!(all, RULES.iter().flat_map(|(_, modes)| modes.split(' ')).collect());
    assert_eq!(all, Condition::all_names().collect());
}

#[test]
fn every_referral_has_a_reason() {
    let unknown = crate::referral::reason("");
    for referral in all_conditions().into_iter().filter_map(Condition::referral) {
        assert_ne!(crate::referral::reason(referral.mode), unknown, "{referral:?}");
    }
    let no_quorum = Condition { contact: Contact::NoQuorum, ..Condition::default() };
    assert_eq!(no_quorum.referral(), Some(Referral::NO_QUORUM));
}

fn all_conditions() -> Vec<Condition> {
    fn vary<T: Copy>(
        conditions: Vec<Condition>,
        modes: &[T],
        set: fn(Condition, T) -> Condition,
    ) -> Vec<Condition> {
        conditions
            .into_iter()
            .flat_map(|condition| modes.iter().map(move |mode| set(condition, *mode)))
            .collect()
    }
    // A new kind of mode stops this pattern from compiling.
    let ordinary @ Condition {
        database: _,
        log: _,
        disk: _,
        pace: _,
        contact: _,
        standing: _,
        changeover: _,
        step: _,
    } = Condition::default();
    let all = vec![ordinary];
    let all = vary(all, Database::ALL, |it, database| Condition { database, ..it });
    let all = vary(all, Log::ALL, |it, log| Condition { log, ..it });
    let all = vary(all, Disk::ALL, |it, disk| Condition { disk, ..it });
    let all = vary(all, Pace::ALL, |it, pace| Condition { pace, ..it });
    let all = vary(all, Contact::ALL, |it, contact| Condition { contact, ..it });
    let all = vary(all, Standing::ALL, |it, standing| Condition { standing, ..it });
    let all = vary(all, Changeover::ALL, |it, changeover| Condition { changeover, ..it });
    vary(all, Step::ALL, |it, step| Condition { step, ..it })
}
