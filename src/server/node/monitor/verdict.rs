//! Runs the [`Monitor`] of a member, and logs each finding when it begins and when it ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use humantime::{format_duration, format_rfc3339_seconds};
use tracing::Level;

use crate::core::auth::Summary;
use crate::core::health::{self, Monitor, Observations, Problem, Severity, Subject};
use crate::server::node::client::Client;
use crate::server::node::metrics::health::History;
use crate::server::node::runtime::next_tick;
use crate::server::proto::dkv::{Finding, Verdict};

/// The monitor needs two observations in each unit, which is at least a second.
const PERIOD: Duration = Duration::from_millis(500);

/// The end of a finding is logged after this long without it. A usage that oscillates around a limit is so logged once.
const LOGGED_END_DELAY: Duration = Duration::from_secs(2);

/// A finding that lasts is logged again after this time, because logs are rotated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(86_400);

/// The kinds whose reason lists causes that have no log lines of their own. A semicolon separates the causes.
const LISTING_CAUSES: [Problem; 2] = [Problem::StalledThread, Problem::FailingReplica];

/// A larger difference between the two clocks means that the wall clock has jumped.
const DRIFT_MAX: Duration = Duration::from_secs(2);

/// Who reads a verdict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// Root, or the member's log.
    Operator,
    /// A reader without a login. It gets no keys. While authentication is on, it gets no prefixes, accounts or locations.
    Anyone,
}

impl Client {
    /// Observes this member now, and returns its verdict. In a sharded cluster, call this on the meta group.
    pub(crate) fn verdict(&self, reader: Reader) -> Verdict {
        let health = &self.metrics().health;
        let mut state = health.lock();
        let mut observations = Observations { peer_address: state.peer_address.clone(), ..self.observe() };
        if let Some(observer) = &state.observer {
            observer(&mut observations);
        }
        let history = state.history.get_or_insert_with(|| History {
            monitor: Monitor::new(self.timeouts().election),
            start: Instant::now(),
            start_time: SystemTime::now(),
        });
        let now = history.start.elapsed();
        let verdict = history.monitor.observe(now, &observations);

        // The start of a finding must not jitter, and must follow a correction of the clock.
        let start_time = SystemTime::now() - now;
        let drift = start_time.duration_since(history.start_time).unwrap_or_else(|early| early.duration());
        if drift > DRIFT_MAX {
            history.start_time = start_time;
        }
        let time = history.start_time + now;
        let is_open = self.is_open();
        let word = |reader| {
            let mut findings = Vec::new();
            for finding in &verdict.findings {
                let is_public = is_open && !Problem::QUOTING_KEYS.contains(&finding.problem);
                findings.push(to_message(
                    finding,
                    &observations,
                    time,
                    reader == Reader::Operator || is_public,
                ));
            }
            Verdict { name: verdict.severity().verdict().to_owned(), findings }
        };

        let public = word(Reader::Anyone);
        health.public.send_if_modified(|published| {
            let has_changed = published.summary() != public.summary();
            published.clone_from(&public);
            has_changed
        });
        if reader == Reader::Operator { word(reader) } else { public }
    }

    /// Whether authentication is off. A member that replays the log may not have reached the entry that has turned it on.
    pub(super) fn is_open(&self) -> bool {
        let Some(view) = self.servable_view() else { return false };
        Summary::of(&*view).is_ok_and(|accounts| !accounts.is_enabled)
    }
}

/// Words a finding for a reader. `time` is the time of the observations.
pub(crate) fn to_message(
    finding: &health::Finding,
    observations: &Observations,
    time: SystemTime,
    shows_all: bool,
) -> Finding {
    let subject = match &finding.subject {
        Subject::Member(id) => format!("member {}", observations.label(*id)),
        Subject::Cluster => "the cluster".to_owned(),
        Subject::Group(group) => format!("group {group}"),
        Subject::Replica(group) => format!("group {group} on {}", observations.name(observations.own)),
        Subject::Link(name) => format!("link {name}"),
        Subject::Region(name) => format!("region {name}"),
        Subject::Quota(prefix) if shows_all => format!("the quota of {prefix:?}"),
        Subject::Quota(_) => "the quota of a prefix".to_owned(),
        Subject::RateLimit(client) if shows_all => format!("the rate limit for {client}"),
        Subject::RateLimit(_) => "the rate limit of a client".to_owned(),
    };
    let is_private =
        finding.detail.is_some() || matches!(finding.subject, Subject::Quota(_) | Subject::RateLimit(_));
    let reason = if is_private && !shows_all {
        format!("{}; `dkv status` shows more", finding.reason)
    } else {
        finding.evidence()
    };
    // The format has no dates before 1970, which a machine without a battery starts near.
    let start = (time - finding.age).max(SystemTime::UNIX_EPOCH);
    Finding {
        name: finding.problem.name().to_owned(),
        severity: finding.severity.name().to_owned(),
        subject,
        reason,
        remedy: finding.remedy.clone(),
        since: format_rfc3339_seconds(start).to_string(),
        age_seconds: finding.age.as_secs(),
        member_id: if let Subject::Member(id) = finding.subject { Some(id.0) } else { None },
    }
}

/// Observes the member regularly, and logs the changes of its findings.
pub(crate) async fn watch<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut logged = Logged::default();
    loop {
        let verdict = client.verdict(Reader::Operator);
        for (level, line) in logged.update(verdict.findings, Instant::now()) {
            log(level, &line);
        }
        next_tick(PERIOD).await;
    }
}

/// The findings whose beginning is in the log, by name and subject. The number tells apart those that share both.
#[derive(Default)]
struct Logged(BTreeMap<(String, String, usize), Entry>);

struct Entry {
    finding: Finding,
    /// The severity, the reason and the time of the latest line.
    severity: Severity,
    reason: String,
    logged_at: Instant,
    seen_at: Instant,
}

impl Entry {
    /// Whether the finding now says something that the latest line did not.
    fn misses_news(&self, finding: &Finding) -> bool {
        let has_worsened = Severity::named(&finding.severity) > self.severity;
        // A new remedy means that the member has learned more about the cause.
        let has_new_remedy = finding.remedy != self.finding.remedy;
        // The reasons of other kinds hold figures, which change all the time.
        let lists_causes = LISTING_CAUSES.iter().any(|problem| problem.name() == finding.name);
        let is_new = |cause: &str| !self.reason.contains(cause);
        let has_new_cause = lists_causes && finding.reason.split("; ").any(is_new);
        has_worsened || has_new_remedy || has_new_cause
    }
}

impl Logged {
    /// Returns the lines for the changes since the previous call.
    fn update(&mut self, findings: Vec<Finding>, now: Instant) -> Vec<(Level, String)> {
        let mut lines = Vec::new();
        let mut numbers = BTreeMap::new();
        for finding in findings {
            // A new member gets its name later, and is still the same subject.
            let subject = finding.member_id.map_or_else(|| finding.subject.clone(), |id| id.to_string());
            let number = numbers.entry((finding.name.clone(), subject.clone())).or_insert(0);
            *number += 1;
            let key = (finding.name.clone(), subject, *number);
            let severity = Severity::named(&finding.severity);
            match self.0.get_mut(&key) {
                Some(entry) if !entry.misses_news(&finding) && now - entry.logged_at < REPEAT_INTERVAL => {
                    entry.finding = finding;
                    entry.seen_at = now;
                }
                _ => {
                    let level = if severity == Severity::Notice { Level::INFO } else { Level::WARN };
                    lines.push((
                        level,
                        format!("{}: {}. {}", finding.heading(), finding.reason, finding.remedy),
                    ));
                    let reason = finding.reason.clone();
                    self.0.insert(key, Entry { finding, severity, reason, logged_at: now, seen_at: now });
                }
            }
        }
        for (_, Entry { finding, .. }) in
            self.0.extract_if(.., |_, entry| now - entry.seen_at >= LOGGED_END_DELAY)
        {
            let age = format_duration(Duration::from_secs(finding.age_seconds));
            lines.push((
                Level::INFO,
                format!("{}: {} has ended after {age}", finding.subject, finding.title()),
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_logged_when_it_begins_worsens_and_ends() {
        let finding = |severity: &str| Finding {
            name: "full-disk".to_owned(),
            severity: severity.to_owned(),
            subject: "a".to_owned(),
            reason: "why".to_owned(),
            remedy: "Act".to_owned(),
            since: "noon".to_owned(),
            age_seconds: 3,
            member_id: None,
        };
        let story = [
            (vec![finding("warning")], vec!["a: full disk (warning) since noon: why. Act"]),
            (vec![], vec![]),
            (vec![finding("warning")], vec![]),
            (vec![finding("degraded")], vec!["a: full disk since noon: why. Act"]),
            (vec![finding("warning")], vec![]),
            (vec![], vec![]),
            (vec![], vec!["a: full disk has ended after 3s"]),
            (vec![], vec![]),
        ];
        let mut logged = Logged::default();
        let start = Instant::now();
        for (second, (findings, expected)) in (0..).zip(story) {
            let lines = logged.update(findings, start + Duration::from_secs(second));
            assert_eq!(Vec::from_iter(lines.into_iter().map(|(_, line)| line)), expected, "second {second}");
        }
    }

    #[test]
    fn a_further_cause_is_logged_and_a_changed_figure_is_not() {
        let logged_reasons = |problem: Problem, reasons: &[&'static str]| {
            let mut logged = Logged::default();
            let is_logged = |reason: &&str| {
                let name = problem.name().to_owned();
                let finding = Finding { name, reason: (*reason).to_owned(), ..Finding::default() };
                !logged.update(vec![finding], Instant::now()).is_empty()
            };
            Vec::from_iter(reasons.iter().copied().filter(is_logged))
        };
        for problem in LISTING_CAUSES {
            let reasons = ["apply", "apply", "apply; log", "log", "log; apply", "snapshot"];
            assert_eq!(logged_reasons(problem, &reasons), ["apply", "apply; log", "snapshot"]);
        }
        assert_eq!(logged_reasons(Problem::SlowDisk, &["900 ms", "950 ms"]), ["900 ms"]);
    }
}
