//! `dkv doctor`: what is wrong with members, and what to do.
//!
//! It looks at directories, also beside the members that work in them, asks members that run, and compares what each knows. It
//! writes nothing. What may pass by itself, such as an election, is given a few seconds to do so.
//!
//! ```text
//! directory      one member's files: its log, its snapshot, whose it is, the disk and the clock under them
//! members        what those say who run, and who does not answer
//! certificate    how long a certificate is valid
//! ```
//!
//! Left out: differences between members that are written to all the time, since they are compared at one revision; and those of
//! members that take more than two seconds to go through their keys.

mod certificate;
mod directory;
mod members;

use std::fmt;
use std::path::Path;

use serde_json::{Value, json};

pub(crate) use self::directory::Kept;
use super::up::kept_in;
use crate::client::Endpoints;
use crate::client::credentials::OfClient;

/// What can be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// A crash interrupted the last write.
    TornTail,
    /// Something that was written is not there any more as it was.
    DamagedBytes,
    /// A part of the log, or a snapshot, is gone.
    MissingSegment,
    /// It belongs to another member or cluster, or to none.
    ForeignDirectory,
    /// A member lacks what the others have, or what it had itself.
    StaleMember,
    /// There is no room for what members have to write.
    FullDisk,
    /// Members hold as many keys as they may.
    FullStore,
    /// Two clocks differ, or one has gone back.
    ClockStep,
    /// Nobody leads.
    LostQuorum,
    /// Members that know each other are not of one cluster.
    SeveralClusters,
    /// Members hold different keys where they must hold the same.
    ReplicasDiffer,
    /// Somebody is there, and does not speak with whom this is.
    NoAccess,
    /// A member does not answer, and the others do without it.
    SilentMember,
    /// Programs or files are of different versions.
    VersionMismatch,
    /// It was valid once.
    ExpiredCertificate,
    /// It is valid, and not for long any more.
    ExpiringCertificate,
    /// It is not valid yet, or none.
    UnusableCertificate,
}

impl Problem {
    /// Whether nothing has to be done.
    pub(crate) fn is_harmless(self) -> bool {
        matches!(self, Problem::TornTail | Problem::ExpiringCertificate)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Problem::TornTail => "torn tail",
            Problem::DamagedBytes => "damaged bytes",
            Problem::MissingSegment => "missing segment",
            Problem::ForeignDirectory => "foreign directory",
            Problem::StaleMember => "stale member",
            Problem::FullDisk => "full disk",
            Problem::FullStore => "full store",
            Problem::ClockStep => "clock step",
            Problem::LostQuorum => "lost quorum",
            Problem::SeveralClusters => "several clusters",
            Problem::ReplicasDiffer => "replicas differ",
            Problem::NoAccess => "no access",
            Problem::SilentMember => "silent member",
            Problem::VersionMismatch => "version mismatch",
            Problem::ExpiredCertificate => "expired certificate",
            Problem::ExpiringCertificate => "expiring certificate",
            Problem::UnusableCertificate => "unusable certificate",
        })
    }
}

/// Something that is wrong, or looks so.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// With what.
    pub(crate) place: String,
    pub(crate) problem: Problem,
    /// How it shows.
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
        Finding { place: place.to_string(), problem, reason: reason.into(), remedy: remedy.into() }
    }

    pub(crate) fn json(&self) -> Value {
        let Finding { place, problem, reason, remedy } = self;
        json!({
            "place": place,
            "problem": problem.to_string().replace(' ', "-"),
            "harmless": problem.is_harmless(),
            "reason": reason,
            "remedy": remedy,
        })
    }
}

/// What was found.
pub(crate) struct Examined {
    pub(crate) findings: Vec<Finding>,
    pub(crate) directories: Vec<Kept>,
    /// The one of them with which a new cluster would lose the least.
    pub(crate) furthest: Option<String>,
}

/// What a member should say of a certificate of its own as it starts: if it is not valid, or not for long any more.
pub(crate) fn of_certificate(path: &Path) -> Vec<String> {
    // Whether it can be read at all was found out before.
    let findings = certificate::examine(path).unwrap_or_default().into_iter();
    findings.map(|Finding { place, reason, remedy, .. }| format!("{place}: {reason}. {remedy}")).collect()
}

/// # Errors
/// The arguments name what is not there.
pub(crate) fn examine(places: &[String], credentials: &OfClient) -> Result<Examined, String> {
    let (here, addresses): (Vec<&String>, Vec<&String>) =
        places.iter().partition(|place| Path::new(place).exists());
    let members =
        Endpoints { endpoints: addresses.into_iter().cloned().collect(), credentials: credentials.clone() };
    for address in &members.endpoints {
        if !address.contains(':') {
            return Err(format!("{address:?} is not here, and no address such as 127.0.0.1:2379"));
        }
        members.endpoint(address)?;
    }
    let mut findings = Vec::new();
    let (directories, files): (Vec<&String>, Vec<&String>) =
        here.into_iter().partition(|place| Path::new(place).is_dir());
    for file in files {
        findings.extend(certificate::examine(Path::new(file))?);
    }
    let mut kept = Vec::new();
    for place in directories {
        let members: Vec<_> =
            kept_in(Path::new(place)).iter().map(|path| path.display().to_string()).collect();
        for place in if members.is_empty() { vec![place.clone()] } else { members } {
            let found =
                directory::examine(&place, &mut findings).map_err(|error| format!("{place}: {error}"))?;
            kept.extend(found);
        }
    }
    let mut running = None;
    if !members.endpoints.is_empty() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        running = runtime.block_on(members::examine(&members, &mut findings));
    }
    directory::compare(&kept, running.as_ref(), &mut findings);
    let furthest = directory::furthest(&kept, running.as_ref()).map(|kept| kept.place.clone());
    Ok(Examined { findings, directories: kept, furthest })
}
