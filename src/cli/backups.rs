//! Sums up the scheduled backups of a cluster from what its members report, for `dkv status` and `dkv doctor`.

use std::fmt;
use std::time::Duration;

use humantime::format_duration;
use serde::Serialize;

use super::findings::Finding;
use super::output::member_table::label;
use crate::core::health::Problem;
use crate::server::proto::dkv::Problems;
use crate::server::proto::{Member, StatusResponse};

#[derive(Serialize)]
pub(crate) struct BackupReport {
    interval_seconds: u64,
    /// The age of the latest backup that any member has verified.
    age_seconds: Option<u64>,
    failures: u64,
    /// What the leader says is wrong.
    problem: Option<String>,
    /// The hexadecimal ids of the members that take no backups when they lead.
    members_without_target: Vec<String>,
    /// The same members with their names.
    #[serde(skip)]
    labels_without_target: Vec<String>,
    #[serde(skip)]
    is_leader_without_target: bool,
    /// Whether a leader with a target has answered. A member that has never led may not know of any backup.
    #[serde(skip)]
    is_from_leader: bool,
}

impl BackupReport {
    /// Returns `None` if none of these members has a target. `known` has their names.
    pub(crate) fn of(members: &[(&StatusResponse, &Problems)], known: &[Member]) -> Option<BackupReport> {
        let id = |status: &StatusResponse| status.header.as_ref().map_or(0, |header| header.member_id);
        let scheduled = Vec::from_iter(members.iter().filter_map(|(_, problems)| problems.backups.as_ref()));
        // Releases up to 0.1.2 report neither their version nor their target.
        let mut without = members.iter().filter(|(_, it)| it.release.is_some() && it.backups.is_none());
        Some(BackupReport {
            interval_seconds: scheduled.iter().map(|backups| backups.interval_seconds).max()?,
            age_seconds: scheduled.iter().filter_map(|backups| backups.age_seconds).min(),
            failures: scheduled.iter().map(|backups| backups.failures).sum(),
            problem: members.iter().find_map(|(_, problems)| problems.backup_failure.clone()),
            members_without_target: without.clone().map(|(status, _)| format!("{:x}", id(status))).collect(),
            labels_without_target: without.clone().map(|(status, _)| label(known, id(status))).collect(),
            is_from_leader: members
                .iter()
                .any(|(status, it)| status.leader == id(status) && it.backups.is_some()),
            is_leader_without_target: without.any(|(status, _)| status.leader == id(status)),
        })
    }

    /// Whether a member has told the age of a backup.
    pub(crate) fn has_age(&self) -> bool {
        self.age_seconds.is_some()
    }

    /// The finding for the members that lack the target of the others.
    pub(crate) fn missing_target(&self) -> Option<Finding> {
        let members = Some(self.members_without_target.join(", ")).filter(|members| !members.is_empty())?;
        let (problem, reason) = if self.is_leader_without_target {
            (Problem::FailedBackup, "the leader has no --backup-to, so no backups are taken")
        } else {
            (Problem::NoBackupTarget, "the backups will stop when a member without --backup-to leads")
        };
        let mut finding = Finding::new(
            format!("member {members}"),
            problem,
            reason,
            "Give every member the same --backup-to",
        );
        finding.body.subject = format!("member {}", self.labels_without_target.join(", "));
        Some(finding)
    }
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = |seconds| format_duration(Duration::from_secs(seconds));
        write!(f, "Backups: every {}; ", span(self.interval_seconds))?;
        match self.age_seconds {
            Some(age) => write!(f, "the latest is {} old", span(age))?,
            None if self.is_from_leader => f.write_str("none has been verified yet")?,
            None => f.write_str(
                "these members do not know the latest, and `dkv snapshot list` shows what the target has",
            )?,
        }
        writeln!(f, "; failed attempts: {}.", self.failures)
    }
}
