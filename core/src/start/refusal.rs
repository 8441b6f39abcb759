//! The reasons for which a member must not run, each with its remedy, and the stored form of a proven refusal.

use std::fmt;

use crate::error::{Fatal, FatalKind};
use crate::identity::DirectoryId;
use crate::types::{Index, MemberId};
use crate::wal::Metadata;

/// The service stops first, or it would start the emptied directory with the old flags.
macro_rules! replace {
    () => {
        "stop its service, remove this member and add it again with an empty data directory, an empty --wal-dir if it \
         has one, and the flags that \"cairnctl member add\" prints"
    };
}

/// Why a member must not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Refusal {
    Wiped,
    Removed,
    SecondCluster,
    RolledBack,
    OtherCluster,
    RestoredAlone,
    UnfinishedRestore,
    MissingLog,
    MismatchedFiles,
    Remains,
    NewerFormat,
    ForcedWithoutDatabase,
    InTransition,
    NoPeer,
    NoCluster,
    OtherUrls,
}

impl Refusal {
    /// All refusals.
    pub const ALL: [Self; 16] = [
        Self::Wiped,
        Self::Removed,
        Self::SecondCluster,
        Self::RolledBack,
        Self::OtherCluster,
        Self::RestoredAlone,
        Self::UnfinishedRestore,
        Self::MissingLog,
        Self::MismatchedFiles,
        Self::Remains,
        Self::NewerFormat,
        Self::ForcedWithoutDatabase,
        Self::InTransition,
        Self::NoPeer,
        Self::NoCluster,
        Self::OtherUrls,
    ];

    /// Returns the name in a [`Record`], if the refusal is stored. That is so if its proof comes from a witness, which may
    /// be silent at the next start.
    pub fn stored_name(self) -> Option<&'static str> {
        match self {
            Self::Wiped => Some("wiped"),
            Self::Removed => Some("removed"),
            Self::SecondCluster => Some("second-cluster"),
            Self::RolledBack => Some("rolled-back"),
            Self::OtherCluster => Some("other-cluster"),
            // A restore is deliberate, and the operator may still be working through the other members.
            Self::RestoredAlone
            | Self::UnfinishedRestore
            | Self::MissingLog
            | Self::MismatchedFiles
            | Self::Remains
            | Self::NewerFormat
            | Self::ForcedWithoutDatabase
            | Self::InTransition
            | Self::NoPeer
            | Self::NoCluster
            | Self::OtherUrls => None,
        }
    }

    /// Returns the words by which an operator recognizes the message.
    pub fn symptom(self) -> &'static str {
        match self {
            Self::Wiped => "has already been bootstrapped",
            Self::Removed => "and was removed from the cluster",
            Self::SecondCluster => "began as a new cluster",
            Self::RolledBack => "rolled back to an older copy",
            Self::OtherCluster => "the volume belongs to cluster",
            Self::RestoredAlone => "this directory was restored",
            Self::UnfinishedRestore => "has not finished",
            Self::MissingLog => "there is no log in",
            Self::MismatchedFiles => "they do not belong together",
            Self::Remains => "cannot heal itself",
            Self::NewerFormat => "a later release has written it",
            Self::ForcedWithoutDatabase => "--force-new-cluster needs an intact database",
            Self::InTransition => "before \"cairnctl convert finish\"",
            Self::NoPeer => "cannot fetch cluster info from peer urls",
            Self::NoCluster => "incompatible with current running cluster",
            Self::OtherUrls => "error validating peerURLs",
        }
    }

    /// Returns what the operator must do.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Wiped => {
                "Is the data directory mounted? If the data is lost, --initial-cluster-state=existing heals this member, with all \
                 members in --initial-cluster. Without a quorum, stop all members and run \"cairnctl recover\" on the \
                 directories that have data. To give that cluster up and create a new one, empty all data directories"
            }
            Self::Removed => {
                "Add its peer URLs with \"cairnctl member add\", and start it again with the flags that this command prints"
            }
            Self::SecondCluster => concat!(
                "Mount the earlier data directory, or ",
                replace!(),
                ". If that cluster is abandoned, keep this data directory and start once with --force-new-cluster"
            ),
            Self::RolledBack => concat!(
                "Mount the current data directory, or ",
                replace!(),
                ". If the other members are lost, start once with --force-new-cluster"
            ),
            Self::OtherCluster => {
                "If the ConfigMap is right, delete this pod and its volume. If the volume is right, put its cluster's ID \
                 into the ConfigMap"
            }
            Self::RestoredAlone => concat!(
                "To return the whole cluster to the snapshot, stop the other members and restore them too. To repair only \
                 this member, ",
                replace!()
            ),
            Self::UnfinishedRestore => "Run the restore again",
            Self::MissingLog => {
                "Nothing was changed. Are the volumes mounted, and is --wal-dir the same as at the last start? If the log is \
                 lost, move the remaining files away, and let the other members heal this one: start it with \
                 --initial-cluster-state=existing and all members in --initial-cluster. A cluster of one member can continue \
                 from an intact database with --force-new-cluster or \"cairnctl salvage\". Both may lose the last few seconds \
                 of writes, but a salvage does not reuse their revisions"
            }
            Self::MismatchedFiles => {
                "Mount this member's own volumes, and check --data-dir and --wal-dir. If one of those volumes is lost, move the \
                 remaining files away, and let the other members heal this one"
            }
            Self::Remains => {
                "Mount the current data directory if it still exists. Otherwise move the remaining files away, and let the other \
                 members heal this one: start it with --initial-cluster-state=existing and all members in --initial-cluster"
            }
            Self::NewerFormat => "Start that release, or a later one",
            Self::ForcedWithoutDatabase => {
                "Use another member, or run \"cairnctl salvage\". To start a new cluster without data, empty the data \
                 directory"
            }
            Self::InTransition => {
                "No member heals before the finish. Mount the right data directory, or replace this member: stop its service, \
                 move its files away, run \"cairnctl member replace NAME NAME --peer-urls URLS\", and start it with the flags \
                 that this command prints. Without a quorum, run \"cairnctl revert\" on an intact member, and start etcd on it with \
                 --force-new-cluster"
            }
            Self::NoPeer => {
                "Is the data directory mounted? If this member is new, start the other members, and give it the flags \
                 that \"cairnctl member add\" prints. If they run, their logs may say why they reject this member. Only if no \
                 member has data, create an empty cluster with --initial-cluster-state=new on all members"
            }
            Self::NoCluster => {
                "If the cluster exists, start a member that has its data. After a restore, restore every member. To create \
                 an empty cluster, give all members --initial-cluster-state=new"
            }
            Self::OtherUrls => {
                "If the message lists this member, give it all listed members in --initial-cluster. Otherwise add this member \
                 with \"cairnctl member add\", and use the flags that it prints"
            }
        }
    }

    /// Adds the evidence in words, which include the [symptom](Refusal::symptom).
    pub fn because(self, detail: impl Into<String>) -> Refused {
        Refused { refusal: self, detail: detail.into(), lacked: None, is_in_transition: false }
    }
}

/// A refusal with its evidence in words.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Refused {
    pub refusal: Refusal,
    pub detail: String,
    /// See [`Record::lacked`].
    pub lacked: Option<Index>,
    /// The peers are in a transition, which allows only the remedy of [`Refusal::InTransition`].
    pub is_in_transition: bool,
}

impl fmt::Display for Refused {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = if self.is_in_transition { Refusal::InTransition } else { self.refusal };
        write!(out, "{}. {}", self.detail, cause.remedy())
    }
}

impl From<Refused> for Fatal {
    fn from(refused: Refused) -> Self {
        let kind = match refused.refusal {
            Refusal::MismatchedFiles => FatalKind::Foreign,
            Refusal::NewerFormat => FatalKind::Unsupported,
            Refusal::Wiped
            | Refusal::SecondCluster
            | Refusal::RolledBack
            | Refusal::RestoredAlone
            | Refusal::Remains
            | Refusal::ForcedWithoutDatabase
            | Refusal::InTransition => FatalKind::Corrupt,
            _ => FatalKind::Other,
        };
        Self::new(kind, refused.to_string())
    }
}

/// A stored refusal, and whom it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Why the member was refused.
    pub refusal: Refusal,
    /// The refused member. `None` stands for any member.
    pub ids: Option<Metadata>,
    /// The identity of the refused log, if the member had a log.
    pub log: Option<Option<DirectoryId>>,
    /// An entry that the member had acknowledged, and that the refused log lacked; [`Index::MAX`] if no entry would
    /// help. Only a log with this field belongs to the cluster, so that the member can return with it.
    pub lacked: Option<Index>,
}

impl Record {
    /// The meaning of an empty file, which release 0.3.0 or a full disk leaves.
    pub const UNREADABLE: Self = Self { refusal: Refusal::SecondCluster, ids: None, log: None, lacked: None };

    /// Returns whether this log was refused. The operator may have put the right files in its place.
    pub fn concerns_log(self, directory: Option<DirectoryId>) -> bool {
        self.ids.is_none() || self.log == Some(directory)
    }

    /// Returns whether the log is the empty one with which a wiped member awaits its return.
    pub fn awaits_data(self) -> bool {
        self.refusal == Refusal::Wiped && self.lacked.is_some()
    }

    /// Encodes the record as one line.
    ///
    /// # Panics
    /// The refusal is not one that is stored, or the record names no member.
    pub fn encode(self) -> String {
        let name = self.refusal.stored_name().expect("only a proven refusal is stored");
        let ids = self.ids.expect("a new record names its member");
        let log = match self.log {
            None => "absent".to_owned(),
            Some(None) => "unnamed".to_owned(),
            Some(Some(directory)) => format!("{:x}", directory.0),
        };
        format!(
            "{name} {:x} {:x} {log} {:x}",
            ids.cluster_id,
            ids.member_id,
            self.lacked.unwrap_or(Index::ZERO).0
        )
    }

    /// Decodes the result of [`Record::encode`].
    pub fn decode(line: &str) -> Option<Self> {
        let number = |word| u64::from_str_radix(word, 16).ok();
        let words: Vec<&str> = line.split(' ').collect();
        let [name, cluster, member, log, lacked] = words[..] else { return None };
        let refusal = Refusal::ALL.into_iter().find(|refusal| refusal.stored_name() == Some(name))?;
        let ids = Metadata { cluster_id: number(cluster)?, member_id: MemberId(number(member)?) };
        let log = match log {
            "absent" => None,
            "unnamed" => Some(None),
            id => Some(Some(DirectoryId(number(id)?))),
        };
        let lacked = Some(Index(number(lacked)?)).filter(|index| *index > Index::ZERO);
        Some(Self { refusal, ids: Some(ids), log, lacked })
    }
}
