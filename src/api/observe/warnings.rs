//! Writes slow requests and security events to the member's log.
//!
//! Each combination of event, method and outcome has its own rate limit, so a flood of one hides no other.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use tonic::Code;
use tracing::Level;

use super::request::{Ending, Request, SecurityEvent};
use crate::api::errors::code_name;
use crate::proto::method::auth;
use crate::tls::refusals::Limiter;

/// How many lines each combination gets in ten seconds.
const LINES_PER_INTERVAL: u32 = 10;

pub(super) struct Warnings {
    slow: Duration,
    limiter: Mutex<Limiter<(&'static str, String, i32)>>,
}

impl Warnings {
    pub(super) fn new(slow: Duration) -> Warnings {
        Warnings { slow, limiter: Mutex::new(Limiter::new(LINES_PER_INTERVAL)) }
    }

    pub(super) fn ended(&self, request: &Request<'_>, ending: &Ending<'_>) {
        let (level, message) = match (request.security_event(ending), request.path, ending.code) {
            (Some(SecurityEvent::FailedLogin), ..) => (Level::WARN, "failed login"),
            (Some(SecurityEvent::Denied), ..) => (Level::WARN, "request denied"),
            (Some(_), auth::AUTH_DISABLE, Code::Ok) => (Level::WARN, "authentication is off"),
            (Some(_), auth::AUTH_ENABLE, Code::Ok) => (Level::INFO, "authentication is on"),
            (Some(SecurityEvent::Administration), ..) => (Level::INFO, "administrative request"),
            (None, ..) if request.is_unary && ending.duration > self.slow => (Level::WARN, "slow request"),
            (None, ..) => return,
        };
        let kind = (message, request.path.to_owned(), ending.code as i32);
        let admitted = self.limiter.lock().expect("no holder panics").admit(kind, Instant::now());
        let Some(skipped) = admitted else { return };
        let present = |text: &[u8]| (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned());
        let keys = request.subject.first.as_ref();
        macro_rules! log {
            ($level:expr) => {
                tracing::event!(
                    $level,
                    method = request.method(),
                    address = request.origin.address(),
                    user = request.origin.user(),
                    key = keys.and_then(|keys| present(&keys.key)),
                    range_end = keys.and_then(|keys| present(&keys.range_end)),
                    detail = present(request.subject.detail.as_bytes()),
                    request_bytes = request.received_bytes,
                    response_bytes = request.sent_bytes,
                    millis = u64::try_from(ending.duration.as_millis()).unwrap_or(u64::MAX),
                    outcome = code_name(ending.code),
                    error = present(ending.error.as_bytes()),
                    skipped = (skipped > 0).then_some(skipped),
                    "{message}"
                )
            };
        }
        if level == Level::WARN { log!(Level::WARN) } else { log!(Level::INFO) }
    }
}
