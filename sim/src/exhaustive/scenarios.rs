//! The prepared states and the scripts. Members have numbers, and member 0 leads at first.
//!
//! A script says only what clients and the environment do. The audit is the same for all scripts. Keep a script short,
//! because the number of its events is raised to the power of the bound.

use std::time::Duration;

use cairn_core::node::Config;

use self::Action::{
    AddVoter, CopyDisk, CorruptEntry, Crash, LoseEntry, MountAgain, Put, Read, Retry, RollBack, Split, Tick,
    TimeOut, Wipe,
};

pub(super) const HEARTBEAT: Duration = Duration::from_millis(100);
/// A leader sends heartbeats in each tick of a timeout, so a longer timeout would only multiply the schedules.
pub(super) const ELECTION_TICKS: usize = 3;

/// Something that happens to the member with the given number.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// A client writes a new key.
    Put(usize),
    /// A client starts a linearizable read of all keys.
    Read(usize),
    /// The operator adds a voter, which never starts.
    AddVoter(usize),
    /// New messages between these members and the others are lost. An earlier partition ends.
    Split(&'static [usize]),
    /// The timers for heartbeats and retries expire.
    Retry(usize),
    /// One heartbeat interval passes, after which an absent member takes its next step.
    Tick(usize),
    /// The election timer expires. The followers that the member reaches give up any other leader.
    TimeOut(usize),
    /// The member restarts without its unsynced writes.
    Crash(usize),
    /// The member restarts with a promised position in place of its last entry.
    LoseEntry(usize),
    /// The member restarts, and cannot read its last entry.
    CorruptEntry(usize),
    /// The operator copies the member's disk.
    CopyDisk(usize),
    /// The member restarts from that copy.
    RollBack(usize),
    /// The member restarts with an empty volume, and does not know that it has run before.
    Wipe(usize),
    /// The member restarts with the volume that it had before the wipe.
    MountAgain(usize),
}

/// A prepared state, and the script whose schedules the search runs.
#[derive(Debug)]
pub struct Scenario {
    /// The name, which ends with the number of voters.
    pub name: &'static str,
    /// The most deviations in the quick search.
    pub quick_bound: usize,
    /// The most deviations in the full search.
    pub full_bound: usize,
    pub(super) voters: usize,
    pub(super) configure: fn(&mut Config),
    /// These actions run one after another, without deviations.
    pub(super) preparation: &'static [Action],
    /// The actions of one step begin together.
    pub(super) script: &'static [&'static [Action]],
}

impl Scenario {
    /// Returns the scenario with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Returns whether the members are introduced to each other, so that they expose a wiped member.
    pub(super) fn has_identities(&self) -> bool {
        self.preparation.iter().any(|action| matches!(action, Wipe(_)))
    }

    /// Returns whether a run may have elections besides those of its script. A member that is rolled back can elect a leader
    /// that lacks committed entries, which `docs/guarantees.md` excludes from the guarantees.
    pub(super) fn allows_elections(&self) -> bool {
        !self.preparation.iter().any(|action| matches!(action, RollBack(_)))
    }
}

const HEAL: Action = Split(&[]);
const THREE: Scenario =
    Scenario { name: "", quick_bound: 1, full_bound: 2, voters: 3, configure, preparation: &[], script: &[] };
const FIVE: Scenario = Scenario { voters: 5, ..THREE };

/// All scenarios. A read in the preparation lets the same follower's later reads do without a round.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "read-3",
        preparation: &[Read(1)],
        script: &[&[Read(1), Put(0)], &[Read(1)]],
        quick_bound: 2,
        ..THREE
    },
    Scenario {
        name: "read-deposed-3",
        preparation: &[Read(1)],
        script: &[&[Read(0)], &[Split(&[0]), TimeOut(2), Put(2)], &[HEAL, Read(0), Read(1)]],
        ..THREE
    },
    Scenario {
        name: "read-split-5",
        preparation: &[Read(1), Split(&[0, 1])],
        script: &[&[Put(2)], &[Read(0), Read(1)]],
        ..FIVE
    },
    Scenario {
        name: "read-restart-3",
        script: &[&[Read(1), Put(0)], &[Crash(1), Retry(0), Read(1)]],
        ..THREE
    },
    Scenario {
        name: "read-rollback-3",
        preparation: &[
            CopyDisk(1),
            Put(0),
            Read(1),
            Split(&[0]),
            TimeOut(2),
            Put(2),
            Split(&[2]),
            RollBack(1),
        ],
        script: &[&[Put(0), Read(1)], &[Split(&[0]), Crash(2), TimeOut(2)]],
        // With two deviations, the deposed leader refills the member before a heartbeat exposes the rollback.
        full_bound: 1,
        ..THREE
    },
    Scenario {
        name: "read-growth-3",
        preparation: &[Read(1)],
        script: &[&[AddVoter(0), Put(0)], &[Read(1)]],
        ..THREE
    },
    Scenario {
        name: "apply-3",
        configure: flush_at_once,
        script: &[&[Put(0)]],
        quick_bound: 2,
        full_bound: 3,
        ..THREE
    },
    Scenario { name: "apply-5", configure: flush_at_once, script: &[&[Put(1)]], ..FIVE },
    Scenario { name: "forward-3", script: &[&[Put(1)], &[TimeOut(2)]], ..THREE },
    Scenario {
        name: "forward-5",
        preparation: &[Split(&[3, 4])],
        script: &[&[Put(1)], &[Split(&[0, 2]), TimeOut(3)]],
        ..FIVE
    },
    Scenario {
        name: "forward-snapshot-3",
        configure: keep_no_entries,
        script: &[&[Put(1), Split(&[1])], &[HEAL, TimeOut(2)]],
        ..THREE
    },
    Scenario {
        name: "promise-3",
        preparation: &[Split(&[2]), Put(0), Split(&[0]), LoseEntry(1)],
        script: &[&[TimeOut(2)], &[HEAL, Retry(0)]],
        ..THREE
    },
    Scenario {
        name: "promise-5",
        preparation: &[Split(&[3, 4]), Put(0), Split(&[0]), LoseEntry(1), LoseEntry(2)],
        script: &[&[TimeOut(3)]],
        ..FIVE
    },
    Scenario {
        name: "discard-3",
        preparation: &[Split(&[0]), Put(0), TimeOut(1)],
        script: &[&[HEAL, CorruptEntry(0)], &[Retry(1)]],
        ..THREE
    },
    Scenario {
        name: "discard-5",
        configure: without_pre_vote,
        preparation: &[
            Split(&[3, 4]),
            Put(0),
            Split(&[1]),
            CorruptEntry(1),
            Split(&[0]),
            CorruptEntry(2),
            TimeOut(3),
            TimeOut(4),
        ],
        script: &[&[Retry(1), Retry(2)], &[Retry(1), Retry(2)]],
        ..FIVE
    },
    Scenario {
        name: "wipe-3",
        preparation: &[Split(&[2]), Put(0), Split(&[0]), Wipe(1)],
        script: &[&[TimeOut(2)], &[HEAL, Retry(0), Tick(1)]],
        ..THREE
    },
    // An absent member learns the term in its first tick. The leader appends the trial after the second tick, and the return after
    // the third. The member hears of the commit in the fourth, promises in the fifth, and takes part from the sixth.
    Scenario {
        name: "return-3",
        preparation: &[Wipe(1), Tick(0), Tick(1), Tick(1)],
        script: &[&[Tick(1), Put(0)], &[Tick(1)], &[Tick(1)], &[Tick(1), Tick(0)]],
        ..THREE
    },
    Scenario {
        name: "return-5",
        preparation: &[Split(&[4]), Wipe(1), Tick(0), Tick(1), Tick(1)],
        script: &[&[Tick(1)], &[Tick(1)], &[Tick(1)], &[Tick(1), Split(&[0, 2]), TimeOut(4)]],
        ..FIVE
    },
    Scenario {
        name: "mount-early-3",
        preparation: &[Wipe(1), Tick(0), Tick(1), Tick(1)],
        script: &[&[Tick(1), MountAgain(1)], &[Put(1)]],
        ..THREE
    },
    Scenario {
        name: "mount-uncommitted-3",
        preparation: &[
            Wipe(1),
            Tick(0),
            Tick(1),
            Tick(1),
            Split(&[2]),
            Tick(1),
            Tick(1),
            Tick(1),
            Tick(1),
            Tick(0),
        ],
        script: &[&[Put(0)], &[Split(&[0]), MountAgain(1), TimeOut(2)]],
        ..THREE
    },
    Scenario {
        name: "mount-late-3",
        preparation: &[
            Wipe(1),
            Tick(0),
            Tick(1),
            Tick(1),
            Tick(1),
            Split(&[2]),
            Tick(1),
            Tick(1),
            Tick(1),
            Tick(0),
        ],
        script: &[&[Put(0)], &[Split(&[0]), MountAgain(1), TimeOut(2)]],
        ..THREE
    },
];

fn configure(config: &mut Config) {
    config.heartbeat = HEARTBEAT;
    config.election_ticks = ELECTION_TICKS;
    // The cluster is too young for the checks of a membership change.
    config.strict_reconfig = false;
}

/// Lets a minority reach a later term.
fn without_pre_vote(config: &mut Config) {
    configure(config);
    config.pre_vote = false;
}

fn flush_at_once(config: &mut Config) {
    configure(config);
    config.flush_entries_max = 1;
}

fn keep_no_entries(config: &mut Config) {
    flush_at_once(config);
    config.snapshot_count = 1;
    config.catchup_entries = 0;
}
