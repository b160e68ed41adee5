//! Sums up the scheduled backups of a cluster from what its members report, for `dkv status` and `dkv doctor`.

use std::fmt;
use std::time::Duration;

use humantime::format_duration;
use serde::Serialize;

use super::output::escape;
use super::output::member_table::label;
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
    pub(crate) members_without_target: Vec<String>,
    /// The same members with their names.
    #[serde(skip)]
    pub(crate) labels_without_target: Vec<String>,
    #[serde(skip)]
    pub(crate) is_leader_without_target: bool,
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
            is_leader_without_target: without.any(|(status, _)| status.leader == id(status)),
        })
    }

    /// One indented line for each thing that is wrong.
    pub(crate) fn problem_lines(&self) -> String {
        let without = self.labels_without_target.iter();
        let without = without.map(|member| {
            format!("member {member} has no --backup-to, so it takes no backups while it leads")
        });
        self.problem
            .iter()
            .cloned()
            .chain(without)
            .map(|line| format!("  {}\n", escape::line(line)))
            .collect()
    }
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = |seconds| format_duration(Duration::from_secs(seconds));
        write!(f, "Backups: every {}; ", span(self.interval_seconds))?;
        match self.age_seconds {
            Some(age) => write!(f, "the latest is {} old", span(age))?,
            None => f.write_str("none has been verified yet")?,
        }
        writeln!(f, "; failed attempts: {}.", self.failures)
    }
}
