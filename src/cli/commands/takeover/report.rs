//! What `dkv takeover` prints.

use std::fmt;

use crate::cli::output::escape;
use crate::core::takeover::Phase;
use crate::server::proto::dkv::{TakeoverCheck, TakeoverStatus};

/// The result of comparing the keys of both stores.
pub(super) struct Comparison {
    pub(super) keys: u64,
    pub(super) difference: Option<String>,
}

/// A status, with the comparison if there was one.
#[derive(serde::Serialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub(super) status: TakeoverStatus,
    contents_agree: Option<bool>,
    compared_keys: Option<u64>,
    difference: Option<String>,
}

impl Report {
    pub(super) fn new(status: TakeoverStatus) -> Report {
        Report { status, contents_agree: None, compared_keys: None, difference: None }
    }

    pub(super) fn add(&mut self, Comparison { keys, difference }: Comparison) {
        self.contents_agree = Some(difference.is_none());
        self.compared_keys = Some(keys);
        self.difference = difference;
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.status.problems.is_empty() && self.difference.is_none()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = &self.status;
        let mut rows = vec![("phase", status.phase.clone())];
        if status.phase != Phase::None.name() {
            rows.push(("etcd", status.endpoints.join(",")));
            rows.push(("revision", revisions(status)));
        }
        if status.phase == Phase::Following.name() && status.etcd_revision.is_some() {
            rows.push(("lag", status.lag_micros.map_or("more than 1 s".to_owned(), millis)));
        }
        if let Some(agree) = status.users_agree {
            rows.push(("users", if agree { "agree" } else { "are being copied" }.to_owned()));
        }
        match (&self.difference, self.compared_keys) {
            (Some(difference), _) => rows.push(("contents", format!("differ: {difference}"))),
            (None, Some(keys)) => rows.push(("contents", format!("agree (keys compared: {keys})"))),
            (None, None) => {}
        }
        rows.extend(status.cancelled.iter().map(|reason| ("switch", format!("was cancelled: {reason}"))));
        rows.extend(status.problems.iter().map(|problem| ("problem", problem.clone())));
        f.write_str(&table(&rows))
    }
}

pub(super) fn has_caught_up(status: &TakeoverStatus) -> bool {
    let is_close = status.phase != Phase::Copying.name() && status.lag_micros.is_some();
    is_close || status.phase == Phase::Finished.name()
}

pub(super) fn describe_check(found: &TakeoverCheck) -> String {
    let mut rows = Vec::new();
    if !found.version.is_empty() {
        rows.push(("etcd", format!("{}, cluster {}", found.version, found.cluster)));
        rows.push(("size", mebibytes(found.size_bytes)));
    }
    if found.has_rights {
        rows.push(("revision", found.revision.to_string()));
        rows.push(("keys", found.keys.to_string()));
        rows.push(("leases", found.leases.to_string()));
        rows.push((
            "rights",
            if found.auth_enabled { "the role root" } else { "authentication is off" }.to_owned(),
        ));
        rows.push((
            "alarms",
            if found.alarms.is_empty() { "none".to_owned() } else { found.alarms.join(", ") },
        ));
    }
    rows.extend(found.notes.iter().map(|note| ("note", note.clone())));
    rows.extend(found.obstacles.iter().map(|obstacle| ("obstacle", obstacle.clone())));
    let verdict = if found.obstacles.is_empty() { "can" } else { "cannot" };
    format!("{}The takeover {verdict} start.\n", table(&rows))
}

pub(super) fn describe_progress(status: &TakeoverStatus) -> String {
    format!("{}: {} so far, revision {}", status.phase, mebibytes(status.size_bytes), revisions(status))
}

pub(super) fn describe_finish(status: &TakeoverStatus) -> String {
    let pause = status.pause_micros.map(|pause| format!(" Writes were held for {}.", millis(pause)));
    format!(
        "dkv has taken over at revision {}.{}\nStop etcd now, and do not disarm its alarm. It refuses writes, but \
         still answers reads with old data.\n",
        status.etcd_revision.unwrap_or_default(),
        pause.unwrap_or_default()
    )
}

fn revisions(status: &TakeoverStatus) -> String {
    let when = if status.phase == Phase::Finished.name() { "at the switch" } else { "in etcd" };
    let in_etcd = status.etcd_revision.map(|revision| format!(", {revision} {when}"));
    format!("{} in dkv{}", status.revision, in_etcd.unwrap_or_default())
}

fn table(rows: &[(&str, String)]) -> String {
    rows.iter().map(|(name, value)| format!("{name:<10}{}\n", escape::line(value))).collect()
}

fn millis(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1000.0)
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
