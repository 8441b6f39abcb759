//! Checks [`decide`] on every combination of evidence. Each plan has its own exact condition, which is stated here
//! independently of the order of the function's rules.

use std::collections::BTreeSet;

use super::*;
use crate::types::{Index, MemberId};

const OWN: Metadata = Metadata { cluster_id: 1, member_id: MemberId(2) };
const SUCCESSOR: Metadata = Metadata { cluster_id: 1, member_id: MemberId(3) };
const DIRECTORIES: [Option<DirectoryId>; 3] = [None, Some(DirectoryId(4)), Some(DirectoryId(5))];

fn all_files() -> Vec<Files> {
    use Health::{DamagedEntries, Intact, LostDatabase, Mismatched, Newer, ReadableDatabase, Unexamined};
    let mut files = vec![Files::Empty, Files::Unfinished, Files::UnusedDatabase, Files::EndRecord];
    files.extend([false, true].map(|is_intact| Files::Database { is_intact }));
    for health in [Unexamined, Intact, DamagedEntries, LostDatabase, ReadableDatabase, Newer, Mismatched] {
        files.extend(DIRECTORIES.map(|directory| Files::Log { directory, health }));
    }
    files
}

fn all_records() -> Vec<Record> {
    let stored = Refusal::ALL.into_iter().filter(|refusal| refusal.stored_name().is_some());
    let logs = [None, Some(DIRECTORIES[0]), Some(DIRECTORIES[1])];
    stored
        .flat_map(|refusal| logs.map(|log| Record { refusal, ids: Some(OWN), log, lacked: Some(Index(10)) }))
        .flat_map(|record| [record, Record { lacked: None, ..record }])
        .collect()
}

fn all_evidence() -> Vec<Evidence> {
    let records = all_records().into_iter().chain([Record::UNREADABLE]).map(Some).chain([None]);
    let records: Vec<_> = records.collect();
    let mut answers = vec![
        Peers::NotAsked,
        Peers::NoObjection,
        Peers::Alone,
        Peers::Silent,
        Peers::NeverRan,
        Peers::OtherUrls,
    ];
    for ids in [OWN, SUCCESSOR] {
        answers.extend([Peers::Await(ids), Peers::KnowRun(ids), Peers::Miss(ids), Peers::Removed(ids)]);
    }
    let mut all = Vec::new();
    for files in all_files() {
        for &record in &records {
            for &peers in &answers {
                for registry in [Registry::Unknown, Registry::Agrees, Registry::Contradicts] {
                    for bits in 0..8 {
                        let [has_regained, is_forced, is_in_transition] =
                            [1, 2, 4].map(|bit| bits & bit != 0);
                        all.push(Evidence {
                            files,
                            record,
                            has_regained,
                            peers,
                            registry,
                            is_forced,
                            is_in_transition,
                        });
                    }
                }
            }
        }
    }
    all
}

/// Returns the plans whose conditions hold.
fn justified_plans(evidence: &Evidence) -> Vec<Plan> {
    let Evidence { files, record, has_regained, peers, registry, is_forced, is_in_transition } = *evidence;
    if is_forced && is_in_transition {
        return Vec::new();
    }
    let is_new = files == Files::Empty || (files == Files::UnusedDatabase && !is_forced);
    let names = |ids| record.is_some_and(|record| record.ids == Some(ids));
    let is_unreadable = record == Some(Record::UNREADABLE);
    let (directory, health) = match files {
        Files::Log { directory, health } if registry != Registry::Contradicts => (directory, Some(health)),
        _ => (None, None),
    };
    let is_removed = matches!(peers, Peers::Removed(_));
    let is_refused = record.is_some_and(|record| {
        let has_ended = (is_forced && (record.refusal != Refusal::Wiped || record.lacked.is_none()))
            || has_regained
            || (record.refusal, registry) == (Refusal::OtherCluster, Registry::Agrees);
        (is_unreadable || record.log == Some(directory)) && !has_ended
    });
    let has = |wanted: Health| health == Some(wanted) && !is_removed && !is_refused;
    let may_return = is_refused
        && record.is_some_and(|record| record.lacked.is_some())
        && !is_removed
        && !is_forced
        && !is_in_transition;
    let is_repairable = has(Health::DamagedEntries) || has(Health::LostDatabase);
    let conditions = [
        (Plan::AskPeers, is_new && peers == Peers::NotAsked),
        (Plan::Create, is_new && record.is_none() && matches!(peers, Peers::NoObjection | Peers::Alone)),
        (Plan::CreateAndReturn, is_new && record.is_some() && peers == Peers::NoObjection),
        (Plan::JoinAndReturn, is_new && matches!(peers, Peers::Await(ids) if names(ids))),
        (Plan::JoinAndReturn, is_new && matches!(peers, Peers::Miss(_))),
        (Plan::Examine, may_return && health == Some(Health::Unexamined)),
        (Plan::Return, may_return && health == Some(Health::Intact)),
        (Plan::Join, is_new && matches!(peers, Peers::Await(ids) if !names(ids))),
        (Plan::Examine, has(Health::Unexamined)),
        (Plan::Restart, has(Health::Intact) && !is_forced),
        (Plan::Repair, is_repairable && !is_forced && !is_in_transition),
        (Plan::ReadOnly, has(Health::ReadableDatabase) && !is_in_transition),
        (Plan::Force, is_forced && (has(Health::Intact) || has(Health::DamagedEntries))),
        (Plan::ForceFromDatabase, is_forced && files == Files::Database { is_intact: true }),
        (Plan::SetAside, health.is_some() && is_removed),
    ];
    conditions.into_iter().filter(|(_, holds)| *holds).map(|(plan, _)| plan).collect()
}

fn with_intact_files(files: Files) -> Files {
    match files {
        Files::Log { directory, .. } => Files::Log { directory, health: Health::Intact },
        _ => files,
    }
}

/// Returns whether the evidence shows what a refusal claims.
fn is_true(refusal: Refusal, evidence: &Evidence) -> bool {
    let Evidence { files, record, peers, registry, is_forced, is_in_transition, .. } = *evidence;
    let has = |wanted| matches!(files, Files::Log { health, .. } if health == wanted);
    let may_return = decide(&Evidence { files: with_intact_files(files), ..*evidence }) == Ok(Plan::Return);
    let is_wiped_beside_log =
        evidence.standing_record().is_some_and(|record| record.refusal == Refusal::Wiped)
            && !is_forced
            && !is_in_transition;
    // If its files keep a member from healing, the refusal must say so.
    let is_stored =
        record.is_some_and(|record| record.refusal == refusal) && !may_return && !is_wiped_beside_log;
    match refusal {
        Refusal::Wiped => is_stored || matches!(peers, Peers::KnowRun(_)),
        Refusal::Removed => is_stored || matches!(peers, Peers::Removed(_)),
        Refusal::SecondCluster | Refusal::RolledBack => is_stored,
        Refusal::OtherCluster => is_stored || registry == Registry::Contradicts,
        // Only a running node learns this.
        Refusal::RestoredAlone => false,
        Refusal::UnfinishedRestore => files == Files::Unfinished,
        Refusal::MissingLog => matches!(files, Files::Database { .. } | Files::EndRecord),
        Refusal::MismatchedFiles => has(Health::Mismatched),
        Refusal::Remains => {
            let damaged = [Health::DamagedEntries, Health::LostDatabase, Health::ReadableDatabase];
            may_return && damaged.into_iter().any(has) || !may_return && is_wiped_beside_log
        }
        Refusal::NewerFormat => has(Health::Newer),
        Refusal::ForcedWithoutDatabase => {
            let lacks_data = matches!(files, Files::UnusedDatabase | Files::Database { is_intact: false });
            is_forced && (lacks_data || has(Health::LostDatabase))
        }
        Refusal::InTransition => {
            is_in_transition && (is_forced || !has(Health::Intact) && !has(Health::Unexamined))
        }
        Refusal::NoPeer => peers == Peers::Silent,
        Refusal::NoCluster => peers == Peers::NeverRan,
        Refusal::OtherUrls => peers == Peers::OtherUrls,
    }
}

#[test]
fn each_combination_of_evidence_has_its_only_justified_plan_or_a_true_refusal() {
    let mut refusals = BTreeSet::from([Refusal::RestoredAlone]);
    for evidence in all_evidence() {
        let decision = decide(&evidence);
        assert_eq!(Vec::from_iter(decision), justified_plans(&evidence), "{evidence:?}");
        if let Err(refusal) = decision {
            assert!(is_true(refusal, &evidence), "{refusal:?} for {evidence:?}");
            refusals.insert(refusal);
        }
    }
    assert_eq!(refusals, Refusal::ALL.into());
}

#[test]
fn a_record_survives_its_encoding() {
    for record in all_records() {
        assert_eq!(Record::decode(&record.encode()), Some(record));
    }
    assert_eq!(all_records()[4].encode(), "wiped 1 2 4 a");
    assert_eq!(["", "wiped 1 2", "later 1 2 4 a"].map(Record::decode), [None; 3]);
}
