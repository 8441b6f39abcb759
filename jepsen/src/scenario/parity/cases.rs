//! The cases. To add one, add a row to [`FAULTS`] or [`PROCEDURES`].

use clap::ValueEnum as _;

use super::cell::{Cell, Deployment, Program};
use super::half_failures::case as half;
use super::sick_member::case as sick;
use super::site::Security::{self, Plain, Tls};
use super::step::Members;
use super::step::Step::{self, *};

const ALL: Members = &[0, 1, 2];
const OTHERS: Members = &[1, 2];

/// The cluster before the first step, named by the role of the member that the clients use first.
const SINGLE: Shape = Shape { members: 1, leader: 0 };
const LEADER: Shape = Shape { members: 3, leader: 0 };
const FOLLOWER: Shape = Shape { members: 3, leader: 1 };

/// The faults and procedures during which the clients run. The sicknesses and the half-failures follow them.
#[rustfmt::skip]
const FAULTS: &[(&str, Shape, Security, &[Step])] = &[
    ("stall.single.5s",     SINGLE,   Plain, &[Stall(&[0]), Hold(5000), Heal]),
    ("pause.single.4s",     SINGLE,   Tls,   &[Pause(&[0]), Hold(4000), Heal]),
    ("kill.single.1s",      SINGLE,   Plain, &[Kill(&[0]), Hold(1000), Start(&[0])]),
    ("cut.follower.3s",     FOLLOWER, Plain, &[Cut(&[0]), Hold(2700), Heal]),
    ("cut.all.1s",          FOLLOWER, Plain, &[Cut(ALL), Hold(1300), Heal]),
    ("cut.all.3s",          FOLLOWER, Plain, &[Cut(ALL), Hold(2700), Heal]),
    ("pause.leader.4s",     LEADER,   Plain, &[Pause(&[0]), Hold(4000), Heal]),
    ("pause.two.4s",        FOLLOWER, Tls,   &[Pause(OTHERS), Hold(4000), Heal]),
    ("stall.follower.4s",   FOLLOWER, Plain, &[Stall(&[0]), Hold(4000), Heal]),
    ("stall.leader.4s",     LEADER,   Plain, &[Stall(&[0]), Hold(4000), Heal]),
    ("stall.all.5s",        FOLLOWER, Plain, &[Stall(ALL), Hold(5000), Heal]),
    ("kill.leader.4s",      LEADER,   Plain, &[Kill(&[0]), Hold(4000), Start(&[0])]),
    ("slow.follower.12s",   FOLLOWER, Plain, &[SlowSyncs(0, 1200), Hold(12_000), Heal]),
    ("kill.two.12s",        FOLLOWER, Tls,   &[Kill(OTHERS), Hold(12_000), Start(OTHERS)]),
    ("cut.all.12s",         FOLLOWER, Plain, &[Cut(ALL), Hold(12_000), Heal]),
    ("live.maintenance",    FOLLOWER, Plain, &[Save, Defragment(ALL), Elect(0), Hold(2000), Elect(2)]),
    ("live.restart",        FOLLOWER, Plain, &[Restart(&[0]), Hold(2000), Restart(&[1]), Hold(2000), Restart(&[2])]),
    ("live.replace-member", FOLLOWER, Plain, &[Stop(&[2]), Remove(2), AddLearner(&[2])]),
];

/// Further sicknesses of a follower.
const FURTHER_SICKNESSES: [sick::Sickness; 2] = [
    // This member still serves reads, which can hide from its clients that it cannot write.
    sick::Sickness::Exhausted,
    // This member has lost its database, and has fast links. Its slow syncs keep its process down for over three seconds.
    sick::Sickness::RepairHangs,
];

const NEW_TOKEN: &str = "--initial-cluster-token=new";
const EXISTING: &str = "--initial-cluster-state=existing";

/// The procedures that are judged only by their result. They start with three members, of which member 1 leads. Those
/// that are named after a deployer imitate its steps.
#[rustfmt::skip]
const PROCEDURES: &[(&str, &[Step])] = &[
    ("restore",               &[Save, Write, Kill(ALL), Restore(ALL, &[NEW_TOKEN]), Start(ALL)]),
    ("restore-late-starts",   &[Save, Kill(ALL), Restore(ALL, &[]), Start(&[0]), Hold(5000), Kill(&[0]), Start(&[0, 1]), Write,
                                Restart(&[0]), Hold(5000), Start(&[2])]),
    ("bitnami-restore",       &[Save, Write, Stop(&[0]), Restore(&[0], &[]), Start(&[0]), Hold(5000),
                                Stop(&[1]), Restore(&[1], &[]), Start(&[1]), Hold(5000), Stop(&[2]), Restore(&[2], &[]), Start(&[2])]),
    ("kubespray-lost-quorum", &[Kill(OTHERS), Hold(5000), Save, Stop(&[0]), ListAlone, Flag(&[0], EXISTING), Restore(&[0], &[]),
                                Start(&[0]), Await(&[0]), AddVoter(OTHERS)]),
    ("kubespray-one-broken",  &[Kill(&[2]), Wipe(&[2]), Start(&[2]), Hold(3000), Remove(2), Hold(3000), AddVoter(&[2])]),
    ("kubeadm-restore",       &[Save, Write, Stop(&[0]), ListAlone, Restore(&[0], &[]), Start(&[0]), Hold(5000), AddLearner(OTHERS)]),
    ("openshift-restore",     &[Save, Stop(&[0]), ListAlone, Restore(&[0], &[NEW_TOKEN, "--bump-revision=1000000", "--mark-compacted"]),
                                Start(&[0]), Await(&[0]), AddLearner(OTHERS)]),
    ("openshift-lost-quorum", &[Kill(&[0, 2]), Force(0), Kill(&[0]), Force(0), AddLearner(OTHERS), Restart(&[0])]),
    ("k3s-reset",             &[Save, Kill(ALL), ListAlone, Restore(&[0], &[]), Force(0), Restart(&[0]), Start(&[2]), Hold(2000),
                                AddLearner(OTHERS)]),
    ("kops-new-token",        &[Flag(ALL, NEW_TOKEN), Stop(&[0]), Wipe(&[0]), Start(&[0]), Hold(2000), Stop(&[1]), Wipe(&[1]), Start(&[1]),
                                Hold(2000), Stop(&[2]), Wipe(&[2]), Start(&[2]), Await(ALL), Populate]),
    ("reset-at-once",         &[Kill(ALL), Wipe(ALL), Start(ALL), Await(ALL), Populate]),
    ("reset-host-by-host",    &[Stop(&[0]), Wipe(&[0]), Start(&[0]), Hold(3000), Stop(&[1]), Wipe(&[1]), Start(&[1]), Hold(3000),
                                Stop(&[2]), Wipe(&[2]), Start(&[2]), Await(ALL), Populate]),
    ("revert-volumes",        &[CopyVolume(&[0]), Write, CopyVolume(&[1]), Write, CopyVolume(&[2]), Write, Kill(ALL), RevertVolume(ALL),
                                Start(&[2, 0]), Await(&[0]), Start(&[1])]),
    ("mount-volumes-late",    &[Kill(OTHERS), CopyVolume(OTHERS), Wipe(OTHERS), Start(OTHERS), Hold(3000), Kill(OTHERS),
                                RevertVolume(OTHERS), Start(OTHERS)]),
    ("lose-volume-while-off", &[Kill(ALL), Wipe(&[2]), Start(&[0, 1]), Await(&[0, 1]), Flag(&[2], EXISTING), Start(&[2])]),
    ("peer-port-firewall",    &[Stop(&[0]), Firewall(0), Start(&[0]), Hold(5000), Stop(&[2])]),
    ("peer-tls-by-member",    &[Flag(ALL, "--peer-auto-tls"), Restart(ALL), ListenWithTls(ALL), AnnounceTls(&[2]), Restart(&[2]),
                                AnnounceTls(&[1]), Restart(&[1]), AnnounceTls(&[0]), Restart(&[0])]),
    ("peer-tls-urls-first",   &[Flag(ALL, "--peer-auto-tls"), Restart(ALL), AnnounceTls(&[0]), Hold(1000), AnnounceTls(&[1]), Hold(1000),
                                AnnounceTls(&[2]), Write, ListenWithTls(ALL), Stop(ALL), Start(ALL)]),
];

/// The cases that include kube-apiserver, whose start takes more CPU time than all other clients together.
const WITH_KUBERNETES: [&str; 4] =
    ["cut.all.3s", "stall.leader.4s", "sick.cut.follower.3", "sick.exhausted.follower.3"];

/// The cases of `--sample`. Their faults are much shorter than the clients' deadlines, which leaves room for a busy host.
pub(super) const SAMPLE: [&str; 3] = ["cut.follower.3s", "pause.two.4s", "procedure.restore"];
/// The cells of `--sample`. With all cells, an unoptimised candidate on a busy host would be worse for lack of CPU time.
pub(super) const SAMPLE_CELLS: [&str; 6] =
    ["go/all", "python/balancer", "node/all", "json/one", "json/service", "json-lock/one"];

#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) members: usize,
    pub(super) leader: usize,
}

/// What happens to the cluster.
#[derive(Clone, Debug)]
pub(super) enum Plan {
    Steps(Shape, Security, Vec<Step>),
    Sick(sick::Case),
}

#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) plan: Plan,
    pub(super) cells: Vec<Cell>,
}

impl Case {
    pub(super) fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        for &(name, shape, security, steps) in FAULTS {
            cases.push(Self::with_clients(name.to_owned(), Plan::Steps(shape, security, steps.to_vec())));
        }
        let further = FURTHER_SICKNESSES.map(|sickness| sick::Case { sickness, leads: false, members: 3 });
        for case in sick::Case::all().into_iter().filter(|case| case.is_compared() || further.contains(case))
        {
            cases.push(Self::with_clients(format!("sick.{case}"), Plan::Sick(case)));
        }
        for &case in half::Case::value_variants() {
            let shape = Shape { members: case.members(), ..FOLLOWER };
            let plan = Plan::Steps(shape, Plain, vec![Half(case), Hold(12_000), Heal]);
            cases.push(Self::with_clients(format!("half.{case}"), plan));
        }
        for &(name, steps) in PROCEDURES {
            // A real cluster has run for a while, so its members have recorded each other.
            let plan = Plan::Steps(FOLLOWER, Plain, [&[Hold(2500)], steps].concat());
            cases.push(Self { name: format!("procedure.{name}"), plan, cells: Vec::new() });
        }
        cases
    }

    fn with_clients(name: String, plan: Plan) -> Self {
        let mut cells = Cell::all();
        if !WITH_KUBERNETES.contains(&name.as_str()) {
            cells.retain(|cell| cell.program != Program::Kubernetes);
        }
        if matches!(plan, Plan::Steps(Shape { members: 1, .. }, ..)) {
            cells.retain(|cell| cell.deployment != Deployment::All);
        }
        Self { name, plan, cells }
    }

    pub(super) fn applies_to_etcd(&self) -> bool {
        match self.plan {
            Plan::Sick(case) => case.sickness.affects_etcd(),
            Plan::Steps(..) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_belongs_to_one_case() {
        let cases = Case::all();
        for name in cases.iter().map(|case| case.name.as_str()).chain(SAMPLE).chain(WITH_KUBERNETES) {
            assert_eq!(cases.iter().filter(|case| case.name == name).count(), 1, "{name}");
        }
    }
}
