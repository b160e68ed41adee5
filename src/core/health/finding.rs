//! A finding, and the names and severities of all findings. The names are released, so none of them changes.

use alloc::format;
use alloc::string::String;
use core::cmp::Reverse;
use core::fmt;
use core::time::Duration;

use crate::core::raft::NodeId;

/// The longest reason or detail. Another server chooses some of these texts.
const TEXT_CHARACTERS_MAX: usize = 600;

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// No action is needed.
    Notice,
    /// Everything works as it is set up, and yet deserves a look.
    Warning,
    /// Something has failed. Some calls fail, or the next failure will stop them.
    Degraded,
    /// Writes or reads fail.
    Unavailable,
}

impl Severity {
    /// All severities, the lowest first.
    pub const ALL: [Severity; 4] =
        [Severity::Notice, Severity::Warning, Severity::Degraded, Severity::Unavailable];

    /// The severity or the verdict with this name. One of a later release must not pass for healthy.
    #[must_use]
    pub fn named(name: &str) -> Severity {
        let known = Severity::ALL.into_iter().find(|it| it.name() == name || it.verdict() == name);
        known.unwrap_or(Severity::Degraded)
    }

    /// The name of a verdict whose highest severity this is.
    #[must_use]
    pub fn verdict(self) -> &'static str {
        if self == Severity::Notice { "healthy" } else { self.name() }
    }

    /// The name in JSON and in the metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Degraded => "degraded",
            Severity::Unavailable => "unavailable",
        }
    }
}

/// Defines [`Problem`] from a table of variants, names and usual severities.
macro_rules! problems {
    ($($(#[$doc:meta])* $variant:ident $name:literal $severity:ident,)*) => {
        /// The kind of a finding. Only `dkv doctor` finds those about files, and those that take several members.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Problem {
            $($(#[$doc])* $variant,)*
        }

        impl Problem {
            /// All kinds.
            pub const ALL: &[Problem] = &[$(Problem::$variant),*];

            /// The name in JSON and in the metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Problem::$variant => $name,)*
                }
            }

            /// The severity of a finding of this kind, unless its rule sets another.
            #[must_use]
            pub fn severity(self) -> Severity {
                match self {
                    $(Problem::$variant => Severity::$severity,)*
                }
            }
        }
    };
}

problems! {
    /// There is no leader.
    LostQuorum "lost-quorum" Unavailable,
    /// A member does not answer, and the others do without it.
    SilentMember "silent-member" Degraded,
    /// A member lags behind the others, or has lost data that it once had.
    StaleMember "stale-member" Degraded,
    /// Members that know each other are not of one cluster.
    SeveralClusters "several-clusters" Degraded,
    /// Members hold different keys where they must hold the same.
    ReplicasDiffer "replicas-differ" Unavailable,
    /// Heartbeats or entries are slow between two members.
    SlowLink "slow-link" Warning,
    /// Dead voters should be replaced, but no spare is alive.
    NoSpare "no-spare" Warning,
    /// The loss of one region would leave no quorum.
    CriticalRegion "critical-region" Warning,
    /// Any process can join the cluster.
    OpenJoin "open-join" Warning,
    /// Authentication is on, but a peer port accepts any process.
    OpenPeerPort "open-peer-port" Warning,

    /// A thread of a member makes no progress.
    StalledThread "stalled-thread" Degraded,
    /// The syncs of a member's log are slow.
    SlowDisk "slow-disk" Warning,
    /// The disk is full.
    FullDisk "full-disk" Degraded,
    /// The store has reached its quota.
    FullStore "full-store" Unavailable,
    /// The store is close to its quota.
    NearlyFullStore "nearly-full-store" Warning,
    /// The quota of one member is much smaller than that of another, and binds both.
    SmallQuota "small-quota" Warning,
    /// A member refuses work to stay within its memory limit.
    LowMemory "low-memory" Unavailable,
    /// A member turns clients away, or closes their connections.
    ClosedConnections "closed-connections" Degraded,
    /// The conversion of an older store waits for disk space.
    PausedConversion "paused-conversion" Degraded,
    /// A snapshot cannot be written, read or received.
    FailedSnapshot "failed-snapshot" Degraded,
    /// The audit log has dropped lines.
    LostAuditLines "lost-audit-lines" Warning,

    /// The latest scheduled backup failed, or none is being taken.
    FailedBackup "failed-backup" Degraded,
    /// No changes arrive from a linked cluster.
    BrokenLink "broken-link" Degraded,
    /// The cluster copies or follows etcd.
    Takeover "takeover" Notice,
    /// A takeover cannot go on.
    StuckTakeover "stuck-takeover" Degraded,
    /// A takeover was aborted, so the cluster serves no clients.
    AbortedTakeover "aborted-takeover" Unavailable,
    /// The quota of a prefix refuses writes.
    RefusingQuota "refusing-quota" Warning,
    /// A prefix is close to its quota.
    NearlyFullPrefix "nearly-full-prefix" Warning,
    /// A rate limit refuses calls.
    RefusingRateLimit "refusing-rate-limit" Warning,
    /// A replica of a data group has a stalled thread, a failing snapshot or a refused peer.
    FailingReplica "failing-replica" Degraded,
    /// A data group lacks a member for one of its replicas.
    MissingReplica "missing-replica" Warning,
    /// A certificate has expired.
    ExpiredCertificate "expired-certificate" Degraded,
    /// A certificate expires soon.
    ExpiringCertificate "expiring-certificate" Warning,
    /// A certificate is malformed or not valid yet.
    UnusableCertificate "unusable-certificate" Degraded,

    /// Writes fail or wait through no fault of their clients.
    FailingWrites "failing-writes" Degraded,
    /// Reads fail or wait through no fault of their clients.
    FailingReads "failing-reads" Degraded,
    /// Entries are not committed or not applied, although there is a leader.
    StuckLog "stuck-log" Unavailable,

    /// A crash interrupted the last write.
    TornTail "torn-tail" Notice,
    /// A file is corrupt.
    DamagedBytes "damaged-bytes" Degraded,
    /// A part of the log, a snapshot or a store is gone.
    MissingSegment "missing-segment" Degraded,
    /// The directory belongs to another member or cluster, or to none.
    ForeignDirectory "foreign-directory" Degraded,
    /// A restore or a conversion into the directory did not finish.
    UnfinishedRestore "unfinished-restore" Degraded,
    /// A file is of another version than this program.
    VersionMismatch "version-mismatch" Degraded,
    /// Members run different releases, as they do during an upgrade.
    MixedReleases "version-mismatch" Warning,
    /// A follower would take no backups as the leader.
    NoBackupTarget "no-backup-target" Warning,
    /// Two clocks differ, or one has gone back.
    ClockStep "clock-step" Degraded,
    /// A server listens, but its TLS settings do not match ours, or it refuses our user. Or a file may not be opened.
    NoAccess "no-access" Degraded,
    /// A replica of a data group does not answer.
    SilentReplica "silent-replica" Degraded,
    /// A move of slots makes no progress.
    StuckMove "stuck-move" Degraded,
    /// A transaction over several groups keeps its locks or its record.
    StuckTransaction "stuck-transaction" Degraded,
    /// A trusted CA has signed the certificate, but its chain breaks a rule.
    RefusedCertificate "refused-certificate" Degraded,
    /// A certificate may be refused, depending on how it is used.
    DoubtfulCertificate "doubtful-certificate" Warning,
    /// The server is etcd.
    Etcd "not-dkv" Warning,
    /// The server is etcd, and has an alarm or no leader.
    FailingEtcd "not-dkv" Degraded,
}

impl Problem {
    /// The kinds that need no known cause.
    pub const SYMPTOMS: [Problem; 3] = [Problem::FailingWrites, Problem::FailingReads, Problem::StuckLog];

    /// The kinds whose [detail](Finding::detail) may quote a key. Certificates can protect the keys while authentication
    /// is off, so only an operator gets that detail.
    pub const QUOTING_KEYS: [Problem; 4] =
        [Problem::StuckTakeover, Problem::AbortedTakeover, Problem::FailingWrites, Problem::FailingReads];
}

/// The key by which findings are listed. An operator acts on a cause, so the causes of a failure precede its symptoms.
#[must_use]
pub fn rank(severity: Severity, is_symptom: bool) -> impl Ord {
    (severity <= Severity::Warning, is_symptom, Reverse(severity))
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name().replace('-', " "))
    }
}

/// What a finding is about. Two members that find the same thing give it the same subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Subject {
    /// A member: the observer, or one of its peers.
    Member(NodeId),
    /// The cluster as a whole.
    Cluster,
    /// A data group.
    Group(u32),
    /// The observer's replica of a data group.
    Replica(u32),
    /// The link to another cluster.
    Link(String),
    /// A region.
    Region(String),
    /// The quota of a prefix. The prefix is private.
    Quota(String),
    /// The rate limit of a client. The client's name is private.
    RateLimit(String),
}

/// One thing that is wrong, or that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// Its kind.
    pub problem: Problem,
    /// How much it matters.
    pub severity: Severity,
    /// What it is about.
    pub subject: Subject,
    /// The evidence that anyone may read.
    pub reason: String,
    /// Further evidence that may name a key, an account or a location. It needs a login while authentication is on.
    pub detail: Option<String>,
    /// What to do.
    pub remedy: String,
    /// For how long it has held, as far as the member knows.
    pub age: Duration,
}

impl Finding {
    pub(super) fn new(
        problem: Problem,
        subject: Subject,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        Finding {
            problem,
            severity: problem.severity(),
            subject,
            reason: bounded(reason.into()),
            detail: None,
            remedy: remedy.into(),
            age: Duration::ZERO,
        }
    }

    pub(super) fn with_severity(self, severity: Severity) -> Finding {
        Finding { severity, ..self }
    }

    pub(super) fn with_detail(self, detail: impl Into<String>) -> Finding {
        Finding { detail: Some(bounded(detail.into())), ..self }
    }

    pub(super) fn with_age(self, age: Duration) -> Finding {
        Finding { age, ..self }
    }

    /// The reason with its detail.
    #[must_use]
    pub fn evidence(&self) -> String {
        match &self.detail {
            Some(detail) => format!("{}: {detail}", self.reason),
            None => self.reason.clone(),
        }
    }
}

/// A count with its noun, as in `1 write` and `2 writes`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn bounded(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(TEXT_CHARACTERS_MAX) {
        text.truncate(end);
        text.push_str("...");
    }
    text
}
