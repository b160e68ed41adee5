//! `dkv doctor`: diagnoses members and clusters, and suggests remedies.
//!
//! It reads data directories, even while their members run, queries running members, and compares the results.
//! It changes no data. It waits a few seconds for transient conditions, such as an election, to pass.
//!
//! ```text
//! directory      one member's log, snapshot, store and identity, and the disk and clock under them
//! members        the status of running members, and which members do not answer
//! groups         the data groups of a sharded cluster, its moves and its locks
//! engines        the engines of running members, and their quotas
//! levels         the feature level, and the members that keep it from rising
//! regions        the placement of the voters, and the links to other clusters
//! repair         the settings for joining and replacement
//! slowness       the disks and links that members report as slow
//! certificate    the validity period of a certificate
//! trust          whether the CAs of a file accept a certificate
//! upgrade        the certificates that members of an older release use, and that this release refuses
//! ```
//!
//! Left out: divergence between members under constant writes, because hashes are compared at equal revisions
//! only; and divergence of members that need more than two seconds to hash their keys, or have a large store on disk.

mod certificate;
mod directory;
mod engines;
mod groups;
mod legacy;
mod levels;
mod members;
mod regions;
mod repair;
mod slowness;
mod trust;
mod upgrade;

use std::path::Path;
use std::{fmt, io};

use serde::Serialize;

use self::directory::{DataDirectory, DirectoryJson};
use self::engines::MemberEngine;
use self::levels::LevelReport;
use super::backups::BackupReport;
use super::inspect::group_directories;
use super::output::member_table;
use super::up::kept_in;
use crate::server::client::{ClientTls, EndpointError, Endpoints, Login};
use crate::server::node::etcd::layout::existing_directory;
use crate::server::proto::Member;
use crate::server::proto::dkv::ClusterReport;

/// The kind of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// A crash interrupted the last write.
    TornTail,
    /// A file is corrupt.
    DamagedBytes,
    /// A part of the log, a snapshot or a store is gone.
    MissingSegment,
    /// The directory belongs to another member or cluster, or to none.
    ForeignDirectory,
    /// A restore or a conversion into the directory did not finish.
    UnfinishedRestore,
    /// A member lags behind the others, or has lost data that it once had.
    StaleMember,
    /// A thread of a member makes no progress.
    StalledThread,
    /// The syncs of a member's log are slow.
    SlowDisk,
    /// Heartbeats or entries are slow between two members.
    SlowLink,
    /// The disk is full.
    FullDisk,
    /// The store has reached its quota.
    FullStore,
    /// The store of a member in memory is close to its quota.
    NearlyFullStore,
    /// A member refuses new work to stay within its memory limit.
    LowMemory,
    /// The conversion of an older store waits for disk space.
    PausedConversion,
    /// A snapshot cannot be written, read or received.
    FailedSnapshot,
    /// The latest scheduled backup failed, or none is being taken.
    FailedBackup,
    /// A follower would take no backups as the leader.
    NoBackupTarget,
    /// Two clocks differ, or one has gone back.
    ClockStep,
    /// There is no leader.
    LostQuorum,
    /// Members that know each other are not of one cluster.
    SeveralClusters,
    /// Members hold different keys where they must hold the same.
    ReplicasDiffer,
    /// A server listens, but its TLS settings do not match ours, or it refuses our user. Or a file may not be opened.
    NoAccess,
    /// A member does not answer, and the others do without it.
    SilentMember,
    /// A replica of a data group does not answer.
    SilentReplica,
    /// A replica of a data group has a stalled thread, a failing snapshot or a refused peer.
    FailingReplica,
    /// A data group lacks a member for one of its replicas.
    MissingReplica,
    /// A move of slots makes no progress.
    StuckMove,
    /// A transaction over several groups keeps its locks or its record.
    StuckTransaction,
    /// A file is of another version than this program.
    VersionMismatch,
    /// Members run different releases, as they do during an upgrade.
    MixedReleases,
    /// A certificate has expired.
    ExpiredCertificate,
    /// A certificate expires soon.
    ExpiringCertificate,
    /// A certificate is malformed or not valid yet.
    UnusableCertificate,
    /// A trusted CA has signed the certificate, but its chain breaks a rule.
    RefusedCertificate,
    /// A certificate may be refused, depending on how it is used.
    DoubtfulCertificate,
    /// Dead voters should be replaced, but no spare is alive.
    NoSpare,
    /// Any process can join the cluster.
    OpenJoin,
    /// Authentication is on, but a peer port accepts any process.
    OpenPeerPort,
    /// The loss of one region would leave no quorum.
    CriticalRegion,
    /// No changes arrive from a linked cluster.
    BrokenLink,
    /// The server is etcd.
    Etcd,
    /// The server is etcd, and has an alarm or no leader.
    FailingEtcd,
}

impl Problem {
    /// Whether no action is needed now.
    pub(crate) fn is_harmless(self) -> bool {
        matches!(self, Problem::TornTail | Problem::NearlyFullStore | Problem::ExpiringCertificate)
            || self.is_warning()
    }

    /// Whether the cluster works, but its settings or its speed deserve a look.
    pub(crate) fn is_warning(self) -> bool {
        use Problem::{CriticalRegion, MissingReplica, MixedReleases, NoSpare, OpenJoin, OpenPeerPort};
        matches!(self, NoSpare | OpenJoin | OpenPeerPort | CriticalRegion | MissingReplica | MixedReleases)
            || matches!(self, Problem::SlowDisk | Problem::SlowLink | Problem::NoBackupTarget | Problem::Etcd)
            || self == Problem::DoubtfulCertificate
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Problem::TornTail => "torn tail",
            Problem::DamagedBytes => "damaged bytes",
            Problem::MissingSegment => "missing segment",
            Problem::ForeignDirectory => "foreign directory",
            Problem::UnfinishedRestore => "unfinished restore",
            Problem::StaleMember => "stale member",
            Problem::StalledThread => "stalled thread",
            Problem::SlowDisk => "slow disk",
            Problem::SlowLink => "slow link",
            Problem::FullDisk => "full disk",
            Problem::FullStore => "full store",
            Problem::NearlyFullStore => "nearly full store",
            Problem::LowMemory => "low memory",
            Problem::PausedConversion => "paused conversion",
            Problem::FailedSnapshot => "failed snapshot",
            Problem::FailedBackup => "failed backup",
            Problem::NoBackupTarget => "no backup target",
            Problem::ClockStep => "clock step",
            Problem::LostQuorum => "lost quorum",
            Problem::SeveralClusters => "several clusters",
            Problem::ReplicasDiffer => "replicas differ",
            Problem::NoAccess => "no access",
            Problem::SilentMember => "silent member",
            Problem::SilentReplica => "silent replica",
            Problem::FailingReplica => "failing replica",
            Problem::StuckMove => "stuck move",
            Problem::StuckTransaction => "stuck transaction",
            Problem::VersionMismatch | Problem::MixedReleases => "version mismatch",
            Problem::ExpiredCertificate => "expired certificate",
            Problem::ExpiringCertificate => "expiring certificate",
            Problem::UnusableCertificate => "unusable certificate",
            Problem::RefusedCertificate => "refused certificate",
            Problem::DoubtfulCertificate => "doubtful certificate",
            Problem::MissingReplica => "missing replica",
            Problem::NoSpare => "no spare",
            Problem::OpenJoin => "open join",
            Problem::OpenPeerPort => "open peer port",
            Problem::CriticalRegion => "critical region",
            Problem::BrokenLink => "broken link",
            Problem::Etcd | Problem::FailingEtcd => "not dkv",
        })
    }
}

/// One problem that the doctor found.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// The affected file, address or member. A member is given by its id, which scripts read from the JSON output.
    pub(crate) place: String,
    /// The place in the text output, where a member has its name too.
    pub(crate) label: String,
    pub(crate) problem: Problem,
    /// The evidence.
    pub(crate) reason: String,
    /// What to do.
    pub(crate) remedy: String,
}

impl Finding {
    fn new(
        place: impl fmt::Display,
        problem: Problem,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let place = place.to_string();
        Finding { label: place.clone(), place, problem, reason: reason.into(), remedy: remedy.into() }
    }

    fn of_member(
        id: u64,
        members: &[Member],
        problem: Problem,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let label = format!("member {}", member_table::label(members, id));
        Finding { label, ..Finding::new(format_args!("member {id:x}"), problem, reason, remedy) }
    }

    fn json(&self) -> FindingJson<'_> {
        let Finding { place, problem, reason, remedy, .. } = self;
        let harmless = problem.is_harmless();
        let problem = problem.to_string().replace(' ', "-");
        FindingJson { place, problem, harmless, reason, remedy }
    }
}

#[derive(Serialize)]
struct FindingJson<'a> {
    place: &'a str,
    problem: String,
    harmless: bool,
    reason: &'a str,
    remedy: &'a str,
}

#[derive(Serialize)]
struct DiagnosisJson<'a> {
    well: bool,
    findings: Vec<FindingJson<'a>>,
    directories: Vec<DirectoryJson<'a>>,
    furthest: Option<&'a str>,
    levels: Option<&'a LevelReport>,
    engines: &'a [MemberEngine],
    backups: Option<&'a BackupReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<&'a ClusterReport>,
}

/// Why the doctor cannot examine what the arguments name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DoctorError {
    #[error("{0:?} is neither an existing path nor an address such as 127.0.0.1:2379")]
    UnknownTarget(String),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error("{path}: {source}")]
    Read { path: String, source: io::Error },
    #[error(transparent)]
    Runtime(io::Error),
}

/// The result of an examination.
pub(crate) struct Diagnosis {
    pub(crate) findings: Vec<Finding>,
    pub(crate) directories: Vec<DataDirectory>,
    /// The directory with the most up-to-date log, which is the best one for `dkv recover`.
    pub(crate) furthest: Option<String>,
    /// The feature levels, if a running member has answered.
    pub(crate) levels: Option<LevelReport>,
    /// The engines of the running members that have answered.
    pub(crate) engines: Vec<MemberEngine>,
    /// The data groups of a running sharded cluster.
    pub(crate) shards: Option<ClusterReport>,
    /// The scheduled backups of a running cluster.
    pub(crate) backups: Option<BackupReport>,
}

impl Diagnosis {
    /// Whether all findings are harmless.
    pub(crate) fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.problem.is_harmless())
    }

    /// The `--json` output.
    pub(crate) fn json(&self) -> impl Serialize {
        DiagnosisJson {
            well: self.is_healthy(),
            findings: self.findings.iter().map(Finding::json).collect(),
            directories: self.directories.iter().map(DataDirectory::json).collect(),
            furthest: self.furthest.as_deref(),
            levels: self.levels.as_ref(),
            engines: &self.engines,
            backups: self.backups.as_ref(),
            shards: self.shards.as_ref(),
        }
    }
}

/// Examines directories, certificate files and member addresses.
///
/// # Errors
/// A target does not exist or cannot be read.
pub(crate) fn examine(
    targets: &[String],
    credentials: &ClientTls,
    login: &Login,
) -> Result<Diagnosis, DoctorError> {
    let (paths, addresses): (Vec<&String>, Vec<&String>) =
        targets.iter().partition(|place| Path::new(place).exists());
    let members = Endpoints {
        endpoints: addresses.into_iter().cloned().collect(),
        credentials: credentials.clone(),
        login: login.clone(),
    };
    for address in &members.endpoints {
        if !address.contains(':') {
            return Err(DoctorError::UnknownTarget(address.clone()));
        }
        members.endpoint(address)?;
    }
    let mut findings = Vec::new();
    let (directories, files): (Vec<&String>, Vec<&String>) =
        paths.into_iter().partition(|place| Path::new(place).is_dir());
    for file in files {
        let found = certificate::examine(Path::new(file));
        findings.extend(found.map_err(|source| DoctorError::Read { path: file.clone(), source })?);
        if let Some(authorities) = credentials.authorities()? {
            findings.extend(certificate::examine_chain(Path::new(file), &authorities));
        }
    }
    let mut examined = Vec::new();
    for place in directories {
        findings.extend(directory::changed_etcd_files(place));
        let place = &existing_directory(place.into()).display().to_string();
        let members: Vec<_> =
            kept_in(Path::new(place)).iter().map(|path| path.display().to_string()).collect();
        for place in if members.is_empty() { vec![place.clone()] } else { members } {
            let unreadable = |path: &str| {
                let path = path.to_owned();
                |source| DoctorError::Read { path, source }
            };
            examined.extend(directory::examine(&place, &mut findings).map_err(unreadable(&place))?);
            for group in group_directories(Path::new(&place)).map_err(unreadable(&place))? {
                let place = group.display().to_string();
                examined
                    .extend(directory::examine_replica(&place, &mut findings).map_err(unreadable(&place))?);
            }
        }
    }
    let mut running = None;
    if !members.endpoints.is_empty() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(DoctorError::Runtime)?;
        running = runtime.block_on(members::examine(&members, &mut findings));
    }
    directory::compare(&examined, running.as_ref(), &mut findings);
    let furthest = directory::furthest(&examined, running.as_ref()).map(|examined| examined.place.clone());
    let shards = running.as_mut().and_then(|running| running.shards.take());
    let backups = running.as_mut().and_then(|running| running.backups.take());
    let (levels, engines) = running.map(|running| (running.levels, running.engines)).unzip();
    Ok(Diagnosis {
        findings,
        directories: examined,
        furthest,
        levels,
        engines: engines.unwrap_or_default(),
        shards,
        backups,
    })
}
