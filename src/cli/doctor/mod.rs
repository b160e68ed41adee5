//! `dkv doctor`: diagnoses members and clusters, and suggests remedies.
//!
//! It reads data directories, even while their members run, queries running members, and compares the results.
//! The members report their own [findings](crate::core::health). It changes no data. It waits a few seconds for transient conditions, such as an election, to pass.
//!
//! ```text
//! directory      one member's log, snapshot, store and identity, and the disk and clock under them
//! members        the status of running members, and which members do not answer
//! groups         the data groups of a sharded cluster, its moves and its locks
//! engines        the engines and the memory plans of running members
//! levels         the feature level, and the members that keep it from rising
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
mod trust;
mod upgrade;

use std::io;
use std::path::Path;

use serde::Serialize;

use self::directory::{DataDirectory, DirectoryJson};
use self::engines::MemberEngine;
use self::levels::LevelReport;
use super::backups::BackupReport;
use super::findings::Finding;
use super::inspect::group_directories;
use super::up::kept_in;
use crate::core::health::Problem;
use crate::server::client::{ClientTls, EndpointError, Endpoints, Login};
use crate::server::node::etcd::layout::existing_directory;
use crate::server::proto::dkv::{self, ClusterReport};

#[derive(Serialize)]
struct FindingJson<'a> {
    place: &'a str,
    problem: &'a str,
    harmless: bool,
    severity: &'a str,
    reason: &'a str,
    remedy: &'a str,
    /// Only a running member knows when a finding began.
    since: Option<&'a String>,
}

impl FindingJson<'_> {
    fn of(finding: &Finding) -> FindingJson<'_> {
        let dkv::Finding { name, severity, reason, remedy, since, .. } = &finding.body;
        let since = Some(since).filter(|since| !since.is_empty());
        FindingJson {
            place: &finding.place,
            problem: name,
            harmless: finding.is_harmless(),
            severity,
            reason,
            remedy,
            since,
        }
    }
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
        self.findings.iter().all(Finding::is_harmless)
    }

    /// The `--json` output.
    pub(crate) fn json(&self) -> impl Serialize {
        DiagnosisJson {
            well: self.is_healthy(),
            findings: self.findings.iter().map(FindingJson::of).collect(),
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
