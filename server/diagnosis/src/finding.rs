//! Findings, their kinds, and their order.

use std::cmp::Reverse;

use serde::Serialize;

use crate::report::Member;
use crate::resource::Resource;
use crate::text::printable;

/// The command of a finding that has no better one.
const OVERVIEW: &str = "cairnctl endpoint status --cluster -w table";

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster is healthy, and the fact is worth knowing.
    Notice,
    /// The cluster serves its clients, but it is slow, has lost redundancy, or will fail without a repair.
    Warning,
    /// Requests fail, a running member cannot work, or data is at risk.
    Critical,
}

macro_rules! kinds {
    ($($kind:ident $page:literal,)*) => {
        /// What a finding is about. Causes precede their consequences. The serialized names are API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs)]
        pub enum Kind {
            $($kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            pub(crate) fn manual(self) -> &'static str {
                match self {
                    $(Self::$kind => concat!("docs/", $page),)*
                }
            }
        }
    };
}

kinds! {
    OtherCluster "members.md",
    OtherHistory "refusals.md#two-histories",
    ClockSkew "troubleshooting.md#connections-or-requests-are-refused",
    CertificateExpired "troubleshooting.md#a-certificate-expires",
    PeerUrlOutdated "members.md#change-a-members-address",
    PeerConnectionsFail "troubleshooting.md#a-link-is-broken-or-slow",
    DiskFull "troubleshooting.md#a-disk-is-full",
    DatabaseDamaged "troubleshooting.md#damage",
    DataLost "members.md#a-lost-data-directory",
    LogDamaged "troubleshooting.md#damage",
    Diverged "shadow.md#when-it-stops",
    MigrationSource "migration.md#2-switch",
    Corrupt "troubleshooting.md#damage",
    DiskHangs "troubleshooting.md#a-disk-is-slow",
    FoundersAwaited "bootstrap.md#a-missing-member",
    NoQuorum "troubleshooting.md#no-quorum",
    MemberDown "troubleshooting.md#a-member-is-down",
    MemberCutOff "troubleshooting.md#a-link-is-broken-or-slow",
    LinkDown "troubleshooting.md#a-link-is-broken-or-slow",
    SlowDisk "troubleshooting.md#a-disk-is-slow",
    SlowLink "troubleshooting.md#a-link-is-broken-or-slow",
    NoLeader "troubleshooting.md#no-quorum",
    ConnectionsRefused "troubleshooting.md#connections-or-requests-are-refused",
    EndpointDown "doctor.md#access",
    PrefixHeld "tenants.md#an-unfinished-revert",
    LeaseLeak "troubleshooting.md#leases-leak",
    NoCompaction "troubleshooting.md#nobody-compacts",
    NoSpace "troubleshooting.md#disks-and-space",
    QuotaLow "troubleshooting.md#the-quota-is-reached",
    DiskLow "troubleshooting.md#a-disk-is-full",
    PrefixFull "tenants.md#a-full-prefix",
    ResourceLeak "troubleshooting.md#a-client-exhausts-a-resource",
    FrequentLogins "troubleshooting.md#a-client-logs-in-too-often",
    SlowReads "troubleshooting.md#a-client-lists-everything",
    ResourceLow "troubleshooting.md#a-client-exhausts-a-resource",
    Overloaded "troubleshooting.md#clients",
    StuckWatcher "troubleshooting.md#a-watcher-is-stuck",
    RequestsRefused "troubleshooting.md#clients",
    RequestsFail "troubleshooting.md#connections-or-requests-are-refused",
    MemberBehind "troubleshooting.md#symptoms",
    FrequentElections "troubleshooting.md#symptoms",
    ArchiveFailing "troubleshooting.md#a-backup-is-stale",
    ArchiveBehind "troubleshooting.md#a-backup-is-stale",
    ArchiveGap "troubleshooting.md#a-backup-is-stale",
    BackupFailed "troubleshooting.md#a-backup-is-stale",
    BackupMissing "troubleshooting.md#a-backup-is-stale",
    BackupCommandFailed "troubleshooting.md#a-backup-is-stale",
    ArchiveUnverified "troubleshooting.md#a-backup-is-stale",
    CertificateExpires "troubleshooting.md#a-certificate-expires",
    ConversionUnverified "shadow.md",
    Migration "migration.md",
    HeldLeases "migration.md",
    MemberRemoved "members.md",
    UnknownAlarm "alarms.md",
    UnknownMode "monitoring.md",
    RepeatedWarning "troubleshooting.md#errors-and-log-lines",
    LongCommand "troubleshooting.md#one-command-delays-all-writes",
    LocalClientUrl "troubleshooting.md#connections-or-requests-are-refused",
    DatabaseRepaired "troubleshooting.md#damage",
    Fragmented "alarms.md",
    BeyondEtcdQuota "compression.md#sizes",
    Uncompressed "compression.md#enable-it",
    Conversion "from-etcd.md#finish",
    MemberStarting "monitoring.md",
    Learner "members.md",
    EvenVoters "members.md",
    MixedVersions "upgrading.md",
}

impl Kind {
    /// Returns the beginnings of the commands that can lose data while a finding of this kind lasts.
    fn unsafe_commands(self) -> &'static [&'static str] {
        match self {
            // One command disarms all alarms, and an unfinished switch still reads the history.
            Self::MigrationSource => &["cairnctl alarm disarm", "cairnctl compact"],
            // It is not known yet which members have the right data, or which cluster would get the command.
            Self::Corrupt | Self::OtherHistory | Self::OtherCluster => {
                &["cairnctl alarm disarm", "cairnctl compact"]
            }
            _ => &[],
        }
    }

    /// Returns the critical findings that a warning of this kind can cause.
    fn consequences(self) -> &'static [Self] {
        match self {
            Self::ClockSkew => &[Self::CertificateExpired],
            Self::PeerUrlOutdated | Self::PeerConnectionsFail => &[Self::NoQuorum, Self::NoLeader],
            Self::DiskFull => &[Self::NoSpace, Self::NoLeader],
            Self::LogDamaged | Self::LinkDown | Self::SlowDisk | Self::SlowLink | Self::MemberDown => {
                &[Self::NoLeader]
            }
            Self::NoCompaction => &[Self::NoSpace, Self::QuotaLow],
            Self::ArchiveFailing => &[Self::ArchiveBehind],
            _ => &[],
        }
    }
}

/// One problem, or one fact that is worth knowing.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// What the finding is about.
    pub kind: Kind,
    /// How urgent the finding is.
    pub severity: Severity,
    /// The names of the members at fault; empty if the finding concerns the whole cluster.
    pub members: Vec<String>,
    /// The finding in one line.
    pub title: String,
    /// The figures or the states behind the finding.
    pub evidence: String,
    /// What the operator should do.
    pub advice: String,
    /// The next commands, in their order. Words in capitals are placeholders.
    pub commands: Vec<String>,
    /// The page of the manual with the details.
    pub manual: &'static str,
    /// The resource whose largest holder may be at fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<Resource>,
}

impl Finding {
    pub(crate) fn new(kind: Kind, severity: Severity, title: impl Into<String>) -> Self {
        Self {
            kind,
            severity,
            members: Vec::new(),
            title: title.into(),
            evidence: String::new(),
            advice: String::new(),
            commands: Vec::new(),
            manual: kind.manual(),
            resource: None,
        }
    }

    pub(crate) fn on<'a>(mut self, members: impl IntoIterator<Item = &'a Member>) -> Self {
        self.members.extend(members.into_iter().map(|member| member.label().to_owned()));
        self.members.sort();
        self
    }

    /// Appends sentences to the evidence.
    pub(crate) fn evidence(mut self, sentences: impl AsRef<str>) -> Self {
        self.evidence = format!("{} {}", self.evidence, sentences.as_ref()).trim().to_owned();
        self
    }

    pub(crate) fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// Appends a command. It must not contain a name or other unchecked text from a member.
    pub(crate) fn command(mut self, command: impl Into<String>) -> Self {
        self.commands.push(command.into());
        self
    }

    /// Leaves only commands that work on the cluster, and makes the texts safe to print.
    pub(crate) fn finish(&mut self, has_top: bool) {
        self.commands.retain(|command| has_top || !command.starts_with("cairnctl top"));
        if self.commands.is_empty() {
            self.commands.push(OVERVIEW.to_owned());
        }
        for text in
            [&mut self.title, &mut self.evidence, &mut self.advice].into_iter().chain(&mut self.members)
        {
            *text = printable(text);
        }
    }
}

/// Removes the remedy of each finding that has a command which another finding makes unsafe.
pub(crate) fn withhold_unsafe_commands(findings: &mut [Finding]) {
    let obstacles: Vec<(Kind, String)> = findings.iter().map(|it| (it.kind, it.title.clone())).collect();
    for (kind, title) in obstacles {
        let is_unsafe = |command: &String| kind.unsafe_commands().iter().any(|it| command.starts_with(it));
        for finding in &mut *findings {
            if let Some(first) = finding.commands.iter().position(is_unsafe) {
                // The later commands depend on that one.
                finding.commands.truncate(first);
                finding.advice =
                    format!("Resolve \"{title}\" first. Until then, the usual remedy can lose data.");
            }
        }
    }
}

/// Sorts the findings. A warning that explains a critical finding becomes critical, so that it stays ahead.
pub(crate) fn rank(findings: &mut [Finding]) {
    let critical: Vec<Kind> =
        findings.iter().filter(|it| it.severity == Severity::Critical).map(|it| it.kind).collect();
    for finding in findings.iter_mut().filter(|it| it.severity == Severity::Warning) {
        if finding.kind.consequences().iter().any(|kind| critical.contains(kind)) {
            finding.severity = Severity::Critical;
        }
    }
    findings.sort_by_cached_key(|it| (Reverse(it.severity), it.kind, it.members.clone()));
}
