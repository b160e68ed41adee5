//! Compares the verdicts of one member with the fate of its polite clients. It is pure, and all times are the harness's.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::core::health::{NOTICE_UNITS, Problem, Severity};
use crate::server::proto::dkv::Verdict;

/// The unit of the members' verdicts. Their election timeout is shorter than its minimum.
pub(super) const UNIT: Duration = Duration::from_secs(1);

/// For how long a polite client may fail while the verdict is at most a warning. The further unit is for the stalls of a
/// busy machine that are too short to count as a pause.
pub(super) const NOTICE_BOUND: Duration = UNIT.saturating_mul(NOTICE_UNITS + 1);

/// What the polite clients have seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct VerdictActivity {
    /// How many verdicts were read.
    polls: u64,
    /// How often the calls at a running member began to fail.
    outages: u64,
    /// The outages that outlasted the bound. Only those can violate the property.
    long_outages: u64,
    /// The longest time for which a client had failed while the verdict was at most a warning.
    notice_ms: u64,
    /// The longest time from the end of an outage until the verdict no longer showed one.
    recovery_ms: u64,
}

impl VerdictActivity {
    pub(super) fn add(&mut self, other: VerdictActivity) {
        self.polls += other.polls;
        self.outages += other.outages;
        self.long_outages += other.long_outages;
        self.notice_ms = self.notice_ms.max(other.notice_ms);
        self.recovery_ms = self.recovery_ms.max(other.recovery_ms);
    }
}

impl fmt::Display for VerdictActivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VerdictActivity { polls, outages, long_outages, notice_ms, recovery_ms } = self;
        let bound = NOTICE_BOUND.as_secs();
        write!(f, "{polls} read; {outages} outages, {long_outages} of them longer than {bound} s; ")?;
        write!(f, "at most {notice_ms} ms to notice, and {recovery_ms} ms to recover")
    }
}

/// The two polite clients of a member.
#[derive(Clone, Copy, Debug)]
pub(super) enum Client {
    Writer,
    Reader,
}

/// The calls of one client that have failed in a row.
#[derive(Clone)]
struct Streak {
    client: Client,
    since: Duration,
    latest_error: String,
}

/// A verdict of at most a warning during an outage. It counts only if the member turns out not to have been paused or
/// restarted before it answered.
struct Miss {
    answered_at: Duration,
    failing_for: Duration,
    detail: String,
}

/// A time in which one process has answered every pulse within a unit.
#[derive(Default)]
struct Contact {
    since: Duration,
    pulse_at: Duration,
    streaks: [Option<Streak>; 2],
    is_long_outage: bool,
    /// When the latest outage ended, while the verdict may still show it.
    recovering_since: Option<Duration>,
    misses: Vec<Miss>,
}

impl Contact {
    fn longest_streak(&self) -> Option<&Streak> {
        self.streaks.iter().flatten().min_by_key(|streak| streak.since)
    }
}

#[derive(Default)]
pub(super) struct Checker {
    contact: Option<Contact>,
    pub(super) activity: VerdictActivity,
    /// The first violation.
    pub(super) violation: Option<String>,
}

impl Checker {
    /// The member has answered a pulse, on the same connection as the previous one.
    pub(super) fn take_pulse(&mut self, sent_at: Duration, now: Duration) {
        // After a longer gap either the member or its clients have stood still, so the bound counts anew.
        self.contact.take_if(|contact| now - contact.pulse_at > UNIT);
        let contact = self.contact.get_or_insert_with(|| Contact { since: now, ..Contact::default() });
        contact.pulse_at = now;
        for miss in contact.misses.extract_if(.., |miss| miss.answered_at <= sent_at) {
            self.activity.notice_ms = self.activity.notice_ms.max(miss.failing_for.as_millis() as u64);
            if miss.failing_for >= NOTICE_BOUND {
                self.violation.get_or_insert(miss.detail);
            }
        }
    }

    /// The member's process has ended.
    pub(super) fn start_over(&mut self) {
        self.contact = None;
    }

    /// The clients have stopped, so the member need no longer show their failures.
    pub(super) fn end_calls(&mut self) {
        if let Some(contact) = &mut self.contact {
            contact.streaks = [None, None];
        }
    }

    /// A call of a polite client has ended.
    pub(super) fn take_call(
        &mut self,
        client: Client,
        began: Duration,
        now: Duration,
        result: Result<(), String>,
    ) {
        let Some(contact) = self.contact.as_mut().filter(|contact| contact.since <= began) else { return };
        let had_outage = contact.longest_streak().is_some();
        let streak = &mut contact.streaks[client as usize];
        let since = streak.as_ref().map_or(now, |streak| streak.since);
        *streak = result.err().map(|latest_error| Streak { client, since, latest_error });

        match (had_outage, contact.longest_streak().is_some()) {
            (false, true) => {
                self.activity.outages += 1;
                contact.is_long_outage = false;
                contact.recovering_since = None;
            }
            (true, false) => contact.recovering_since = Some(now),
            _ => {}
        }
    }

    /// The member has answered a poll. It took the verdict at `asked_at` or later, so a slow poll favours the member.
    pub(super) fn take_verdict(&mut self, asked_at: Duration, now: Duration, verdict: &Verdict) {
        self.activity.polls += 1;
        let Some(contact) = &mut self.contact else { return };
        if let Some(since) = contact.recovering_since.take_if(|_| !shows_outage(verdict)) {
            let millis = asked_at.saturating_sub(since).as_millis() as u64;
            self.activity.recovery_ms = self.activity.recovery_ms.max(millis);
        }

        let Some(Streak { client, since, latest_error }) = contact.longest_streak().cloned() else { return };
        let failing_for = asked_at.saturating_sub(since);
        // A pause that is still unknown must not pass for a long outage.
        if failing_for >= NOTICE_BOUND && !contact.is_long_outage && now - contact.pulse_at <= UNIT {
            contact.is_long_outage = true;
            self.activity.long_outages += 1;
        }
        if Severity::named(&verdict.name) < Severity::Degraded {
            let calls = match client {
                Client::Writer => "write",
                Client::Reader => "read",
            };
            let detail = format!(
                "at {:.1} s its verdict was {:?}, although every {calls} of a polite client had failed for {} ms; the \
                 last error was {latest_error:?}",
                asked_at.as_secs_f64(),
                verdict.summary(),
                failing_for.as_millis()
            );
            contact.misses.push(Miss { answered_at: now, failing_for, detail });
        }
    }
}

/// Whether a verdict says that calls fail. The next fault may already have caused other findings.
fn shows_outage(verdict: &Verdict) -> bool {
    let symptoms = [Problem::FailingWrites, Problem::FailingReads].map(Problem::name);
    let has_symptom = verdict.findings.iter().any(|finding| symptoms.contains(&finding.name.as_str()));
    has_symptom || Severity::named(&verdict.name) == Severity::Unavailable
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const STEP: Duration = Duration::from_millis(500);

    /// Runs a checker through steps of half a second. In each, the writer fails and the member gives this verdict.
    fn fail(checker: &mut Checker, steps: Range<u32>, verdict: &str) {
        run(checker, steps, Err("no leader".to_owned()), verdict);
    }

    fn run(checker: &mut Checker, steps: Range<u32>, write: Result<(), String>, verdict: &str) {
        for now in steps.map(|step| STEP * step) {
            checker.take_pulse(now, now);
            checker.take_call(Client::Writer, now, now, write.clone());
            checker.take_call(Client::Reader, now, now, Ok(()));
            checker.take_verdict(now, now, &Verdict { name: verdict.to_owned(), findings: Vec::new() });
        }
    }

    #[test]
    fn a_verdict_that_stays_green_is_a_violation() {
        for verdict in ["healthy", "warning"] {
            let mut checker = Checker::default();
            fail(&mut checker, 0..15, verdict);
            assert_eq!(checker.violation, None);
            fail(&mut checker, 15..16, verdict);
            let violation = checker.violation.expect("the bound has passed");
            assert!(
                violation.contains("every write of a polite client had failed for 7000 ms"),
                "{violation}"
            );
        }
    }

    #[test]
    fn a_verdict_that_turns_green_too_early_is_a_violation() {
        let mut checker = Checker::default();
        fail(&mut checker, 0..20, "degraded");
        fail(&mut checker, 20..21, "healthy");
        fail(&mut checker, 21..22, "degraded");
        assert!(checker.violation.is_some());
    }

    #[test]
    fn a_true_verdict_is_timed() {
        let mut checker = Checker::default();
        fail(&mut checker, 0..7, "healthy");
        fail(&mut checker, 7..20, "unavailable");
        run(&mut checker, 20..24, Ok(()), "unavailable");
        run(&mut checker, 24..25, Ok(()), "healthy");
        let expected =
            VerdictActivity { polls: 25, outages: 1, long_outages: 1, notice_ms: 3000, recovery_ms: 2000 };
        assert_eq!((checker.violation, checker.activity), (None, expected));
    }

    #[test]
    fn a_pause_or_a_restart_starts_the_bound_anew() {
        for is_restart in [false, true] {
            let mut checker = Checker::default();
            fail(&mut checker, 0..20, "unavailable");
            // The poll is answered before the pulse shows what has happened.
            let resumed = if is_restart { 20 } else { 22 };
            let healthy = Verdict { name: "healthy".to_owned(), findings: Vec::new() };
            checker.take_verdict(STEP * 20, STEP * resumed, &healthy);
            if is_restart {
                checker.start_over();
            }
            fail(&mut checker, resumed..resumed + 15, "healthy");
            assert_eq!(checker.violation, None);
            fail(&mut checker, resumed + 15..resumed + 16, "healthy");
            assert!(checker.violation.is_some());
        }
    }

    #[test]
    fn a_slow_poll_counts_from_its_start() {
        let violates = |asked_step| {
            let mut checker = Checker::default();
            fail(&mut checker, 0..30, "unavailable");
            let healthy = Verdict { name: "healthy".to_owned(), findings: Vec::new() };
            checker.take_verdict(STEP * asked_step, STEP * 29, &healthy);
            checker.take_pulse(STEP * 30, STEP * 30);
            checker.violation.is_some()
        };
        assert_eq!([violates(13), violates(14)], [false, true]);
    }
}
