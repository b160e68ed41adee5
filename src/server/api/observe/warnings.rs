//! Writes slow requests, security events and requests over a rate limit to the member's log.
//!
//! Each combination of event, method and outcome has its own rate limit, so a flood of one hides no other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;
use tonic::Code;
use tracing::Level;

use super::request::{Ending, Request, SecurityEvent};
use crate::core::machine::{Mode, RateLimit};
use crate::server::api::errors::code_name;
use crate::server::proto::dkv;
use crate::server::proto::method::auth;

const WINDOW: Duration = Duration::from_secs(10);

/// How many lines a combination gets in one window. Each successful change of users or members matters by itself.
const LINES_MAX: u64 = 10;
const CHANGE_LINES_MAX: u64 = 1000;

/// The message, the method and the outcome.
type Kind = (&'static str, String, &'static str);

/// The number of events in each open window.
type Counts = Arc<Mutex<BTreeMap<Kind, u64>>>;

pub(super) struct Warnings {
    slow: Duration,
    counts: Counts,
}

/// The time in which the lines of one kind are limited. When it is dropped, it logs how many were skipped.
struct Window {
    counts: Counts,
    kind: Kind,
    lines_max: u64,
}

impl Drop for Window {
    fn drop(&mut self) {
        // A second panic during unwinding would abort the process.
        let count = self.counts.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.kind);
        let count = count.unwrap_or_default();
        if count > self.lines_max {
            let (message, method, outcome) = &self.kind;
            tracing::warn!(method, outcome, skipped = count - self.lines_max, "too many lines: {message}");
        }
    }
}

impl Warnings {
    pub(super) fn new(slow: Duration) -> Warnings {
        Warnings { slow, counts: Counts::default() }
    }

    /// Counts an event, and returns whether it gets a line.
    fn admit(&self, kind: Kind, lines_max: u64) -> bool {
        let mut counts = self.counts.lock().expect("no holder panics");
        let count = *counts.entry(kind.clone()).and_modify(|count| *count += 1).or_insert(1);
        drop(counts);
        if count == 1 {
            let window = Window { counts: Arc::clone(&self.counts), kind, lines_max };
            // The calls of a stopping member may end outside their runtime.
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(async move {
                    sleep(WINDOW).await;
                    drop(window);
                });
            }
        }
        count <= lines_max
    }

    pub(super) fn exceeded(&self, request: &Request<'_>, limit: &RateLimit) {
        let message = "rate limit exceeded";
        let method = request.method();
        let outcome = if limit.mode == Mode::Enforce { "enforced" } else { "log only" };
        if self.admit((message, method.to_owned(), outcome), LINES_MAX) {
            let limit = dkv::RateLimit::from(limit.clone()).to_string();
            let origin = request.origin;
            tracing::warn!(method, address = origin.address(), user = origin.user(), limit, "{message}");
        }
    }

    pub(super) fn ended(&self, request: &Request<'_>, ending: &Ending<'_>) {
        let event = request.security_event(ending);
        let (level, message) = match (event, request.path, ending.code) {
            (Some(SecurityEvent::FailedLogin), ..) => (Level::WARN, "failed login"),
            (Some(SecurityEvent::Denied), ..) => (Level::WARN, "request denied"),
            (Some(_), auth::AUTH_DISABLE, Code::Ok) => (Level::WARN, "authentication is off"),
            (Some(_), auth::AUTH_ENABLE, Code::Ok) => (Level::INFO, "authentication is on"),
            (Some(SecurityEvent::Administration), ..) => (Level::INFO, "administrative request"),
            (None, ..) if request.is_unary && ending.duration > self.slow => (Level::WARN, "slow request"),
            (None, ..) => return,
        };
        let method = request.method();
        let outcome = code_name(ending.code);
        let lines_max = if event.is_some() && ending.code == Code::Ok { CHANGE_LINES_MAX } else { LINES_MAX };
        if !self.admit((message, method.to_owned(), outcome), lines_max) {
            return;
        }
        let present = |text: &[u8]| (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned());
        let keys = request.subject.first.as_ref();
        let [detail, error] = request.texts(Some(ending));
        macro_rules! log {
            ($level:expr) => {
                tracing::event!(
                    $level,
                    method,
                    address = request.origin.address(),
                    user = request.origin.user(),
                    key = keys.and_then(|keys| present(&keys.key)),
                    range_end = keys.and_then(|keys| present(&keys.range_end)),
                    detail = present(detail.as_bytes()),
                    request_bytes = request.received_bytes,
                    response_bytes = request.sent_bytes,
                    millis = u64::try_from(ending.duration.as_millis()).unwrap_or(u64::MAX),
                    outcome,
                    error = present(error.as_bytes()),
                    "{message}"
                )
            };
        }
        if level == Level::WARN { log!(Level::WARN) } else { log!(Level::INFO) }
    }
}
