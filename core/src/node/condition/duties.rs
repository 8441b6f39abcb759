//! What a member may do in each mode.
//!
//! Each mode has one row, which decides every duty. A member in several modes gets the strictest answer of their rows.
//! There is no default row, so neither a new mode nor a new duty compiles until the table is complete.

use super::{
    Changeover, Condition, Contact, Database, Disk, Limit, Limits, Log, Pace, Refer, Stall, Standing, Step,
};

/// What a member may do. Only a leader expires and compacts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duties {
    /// The limits on the requests of clients, and so on the probes, which send requests.
    pub serve: Limits,
    /// Whether the member takes part in Raft.
    pub vote: Vote,
    /// Whether the member starts or wins an election.
    pub campaign: Campaign,
    /// What other members may copy from this member.
    pub source: Source,
    /// Whether the member appends commands while it leads, and publishes its URLs.
    pub propose: bool,
    /// Whether the member expires leases and v2 keys.
    pub expire: bool,
    /// Whether the member compacts automatically, and hashes compacted history.
    pub compact: bool,
    /// Whether the member writes to its database.
    pub flush: bool,
    /// Whether the member defragments automatically.
    pub defragment: bool,
    /// Whether the member applies committed entries before they are durable in its own log.
    pub apply_ahead: bool,
    /// Whether the member can vote and persist.
    pub health: Health,
    /// The requests that the member sends to the other members, if those can serve.
    pub refer: Refer,
}

/// How a member responds to Raft's messages, from the loosest answer to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Vote {
    /// The member follows Raft's rules. A learner responds to vote requests too, because the candidate may have applied
    /// its promotion.
    ByLog,
    /// The member also drops the vote requests of candidates that are behind its promised position.
    ByPromise,
    /// The member drops all of Raft's messages, without a response.
    Silent,
}

/// Whether a member campaigns, from the loosest answer to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Campaign {
    /// The member campaigns when its election timer runs out.
    OnTimeout,
    /// Raft's timer runs, but Raft itself lets a member campaign only while its applied membership lists it as a voter.
    NotVoter,
    /// The member campaigns an election timeout after the others. It leads only to pass its log on, and hands the
    /// leadership to the first member that serves and has caught up.
    Last,
    /// The timer stands still.
    Later,
    /// The timer runs only so that the member grants votes once its leader is silent.
    Never,
}

impl Campaign {
    /// Returns whether the node must keep Raft from starting or winning an election.
    pub fn is_held_back(self) -> bool {
        self >= Self::Later
    }
}

/// What other members may copy, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The list of members, for a joining member, and everything below.
    All,
    /// The whole state, for a repair, and the entries.
    State,
    /// Only the intact entries of the log. The member sends no snapshot, and proposes no command of its own.
    Entries,
}

/// Whether a member can vote and persist, from the best answer to the worst. A leader counts itself for a membership
/// change only if it is `Healthy`. `/readyz` does not pass with the last two answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The member keeps up, and has space.
    Healthy,
    /// The member keeps up, but its disk is full.
    Cramped,
    /// The member is behind.
    Slow,
    /// The member's storage hangs.
    Hung(Stall),
    /// The member takes no part in Raft until its repair ends.
    Absent,
}

impl Condition {
    /// Returns what a member may do in this condition.
    #[rustfmt::skip]
    // Each request asks for its limits several times. Once inlined, a call computes only the column that it uses.
    #[inline(always)]
    pub fn duties(self) -> Duties {
        use {Campaign::*, Health::*, Limit::*, Refer::*, Source::*, Vote::*};
        const YES: bool = true;
        const NO: bool = false;
        const STOPPED: &[Limit] = &[Stopped, Learner, Shadow];
        let (log_hung, apply_hung) = (Hung(Stall::LogHangs), Hung(Stall::ApplyHangs));
        let fetch_hung = Hung(Stall::FetchHangs);
        let Self { database, log, disk, pace, contact, standing, changeover, step } = self;

        //                                     serve               vote       campaign   source   propose expire compact flush defragment ahead health      refer
        let database = match database {
            Database::Intact            => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            // The membership is lost too, so a voter and a learner are both `Unlisted`.
            Database::Lost              => row(&[Repair],          Silent,    Later,     Entries, YES,    NO,    NO,     YES,  NO,        NO,   Absent,     Everything),
            Database::CatchingUp        => row(&[Repair],          ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  NO,        NO,   Healthy,    Everything),
            // The member has no peers, and must lead to confirm its reads.
            Database::ReadOnly          => row(&[ReadOnly],        ByLog,     OnTimeout, All,     YES,    NO,    NO,     NO,   NO,        NO,   Healthy,    Nothing),
            // The member must still lead, so that the operator can disarm the alarm.
            Database::BeganEmpty        => row(&[NoData],          ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
        };
        let log = match log {
            Log::Intact                 => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            // Unless another mode limits the requests, the client ports open only after this repair.
            Log::UnderRepair            => row(&[],                Silent,    Later,     All,     YES,    NO,    NO,     YES,  YES,       NO,   Absent,     Quorum),
            Log::Lost                   => row(&[Repair],          Silent,    Later,     All,     YES,    NO,    NO,     YES,  NO,        NO,   Absent,     Everything),
            Log::Incomplete             => row(&[],                ByPromise, Never,     All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
        };
        // The quorum's space decides which commands the leader appends, so one full disk limits few duties.
        let disk = match disk {
            Disk::Free                  => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            Disk::OnReserve             => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       NO,   Cramped,    Nothing),
            Disk::Full                  => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  NO,        NO,   Cramped,    PassOnly),
            Disk::Exhausted             => row(&[NoWrites],        ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  NO,        NO,   Cramped,    Quorum),
        };
        let pace = match pace {
            Pace::Steady                => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            Pace::Lagging               => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Slow,       Nothing),
            Pace::LogHangs              => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  log_hung,   PassOnly),
            Pace::ApplyHangs            => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  apply_hung, PassOnly),
            Pace::ReadHangs             => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Slow,       PassOnly),
            Pace::FetchHangs            => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  fetch_hung, Everything),
            Pace::LoopBlocked           => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  apply_hung, Everything),
        };
        // These modes also cover each other mode in which a member falls behind, such as a long snapshot.
        let contact = match contact {
            Contact::InStep             => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            Contact::Behind             => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    PassOnly),
            Contact::FarBehind          => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Quorum),
            Contact::NoQuorum           => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Quorum),
            Contact::CutOff             => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Quorum),
        };
        // The errors of the limits `Learner` and `Stopped` already move a client.
        let standing = match standing {
            Standing::Voter             => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            Standing::Learner           => row(&[Learner],         ByLog,     NotVoter,  All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            Standing::Unlisted          => row(&[],                ByLog,     NotVoter,  All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            Standing::Leaving           => row(&[],                ByLog,     NotVoter,  All,     NO,     YES,   YES,    YES,  YES,       NO,   Healthy,    Quorum),
            Standing::Removed           => row(&[],                ByLog,     NotVoter,  All,     NO,     YES,   YES,    YES,  YES,       NO,   Healthy,    Quorum),
            Standing::RemovedLearner    => row(&[Learner],         ByLog,     NotVoter,  All,     NO,     YES,   YES,    YES,  YES,       NO,   Healthy,    Quorum),
        };
        let changeover = match changeover {
            Changeover::None            => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            // The source of the migration expires and compacts, and the copy follows it.
            Changeover::MigrationTarget => row(&[Migration],       ByLog,     OnTimeout, All,     YES,    NO,    NO,     YES,  YES,       NO,   Healthy,    Nothing),
            Changeover::Transition      => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            // A joining member of etcd would fail on an outdated list of members.
            Changeover::Shadow          => row(&[Learner, Shadow], ByLog,     NotVoter,  State,   YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            // The member's log is sound, and may be the only running copy of a committed entry. Its state is not trusted.
            Changeover::Diverged        => row(STOPPED,            ByLog,     Last,      Entries, YES,    NO,    NO,     YES,  YES,       NO,   Healthy,    Nothing),
        };
        let step = match step {
            Step::None                  => row(&[],                ByLog,     OnTimeout, All,     YES,    YES,   YES,    YES,  YES,       YES,  Healthy,    Nothing),
            // A campaign scans the committed but unapplied entries, which a snapshot is replacing.
            Step::Installing            => row(&[],                ByLog,     Later,     All,     YES,    YES,   YES,    NO,   YES,       NO,   Healthy,    Nothing),
            Step::Recording             => row(&[],                ByLog,     Later,     All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            Step::Listening             => row(&[],                ByLog,     Later,     All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            Step::Founding              => row(&[],                ByLog,     Later,     All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            Step::Syncing               => row(&[],                ByLog,     Later,     All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
            Step::Replaying             => row(&[],                ByLog,     Later,     All,     YES,    YES,   YES,    YES,  YES,       NO,   Healthy,    Nothing),
        };
        database.and(log).and(disk).and(pace).and(contact).and(standing).and(changeover).and(step)
    }
}

impl Duties {
    /// Returns whether the member may lead but sends no snapshot, so that a follower can catch up only from its log.
    pub(crate) fn keeps_log(self) -> bool {
        self.source == Source::Entries && self.vote != Vote::Silent
    }

    /// Returns the stricter answer for each duty.
    #[inline]
    fn and(self, other: Self) -> Self {
        Self {
            serve: self.serve.union(other.serve),
            vote: self.vote.max(other.vote),
            campaign: self.campaign.max(other.campaign),
            source: self.source.max(other.source),
            propose: self.propose && other.propose,
            expire: self.expire && other.expire,
            compact: self.compact && other.compact,
            flush: self.flush && other.flush,
            defragment: self.defragment && other.defragment,
            apply_ahead: self.apply_ahead && other.apply_ahead,
            health: self.health.max(other.health),
            refer: self.refer.max(other.refer),
        }
    }
}

#[allow(clippy::too_many_arguments, reason = "the arguments are the columns of the table")]
#[inline]
fn row(
    serve: &[Limit],
    vote: Vote,
    campaign: Campaign,
    source: Source,
    propose: bool,
    expire: bool,
    compact: bool,
    flush: bool,
    defragment: bool,
    apply_ahead: bool,
    health: Health,
    refer: Refer,
) -> Duties {
    Duties {
        serve: Limits::of(serve),
        vote,
        campaign,
        source,
        propose,
        expire,
        compact,
        flush,
        defragment,
        apply_ahead,
        health,
        refer,
    }
}
