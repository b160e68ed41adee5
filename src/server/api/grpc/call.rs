//! One gRPC call: its deadline and its outcome.
//!
//! The connection drops the future of a call that its client cancels. So a call reports its outcome when it is dropped.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::RequestBody;
use super::client_version::ClientVersion;
use super::counters::Calls;
use super::reply::Reply;
use super::retries::Retries;
use super::trace::Trace;
use crate::server::api::errors;
use crate::server::api::headers::{MIN_REVISION, TIMEOUT};
use crate::server::api::member::caller;
use crate::server::api::observe::{Ending, Origin, Span};
use crate::server::proto::method;

pub(crate) struct Call {
    pub(crate) trace: Arc<Trace>,
    span: Option<Span>,
    start: Instant,
    /// The client's `grpc-timeout`.
    timeout: Option<Duration>,
    /// The status code and the error message.
    outcome: Option<(Code, String)>,
    is_refused: bool,
    revision: Option<i64>,
    pub(crate) retries: Retries,
}

impl Call {
    pub(crate) fn begin(calls: &Arc<Calls>, request: &Request<RequestBody>, is_unary: bool) -> Call {
        let path = request.uri().path();
        let remote = &request.body().share.remote;
        let certificate = remote.certificate.clone();
        let origin = Origin { address: remote.address, caller: caller::identified(), certificate };
        let version = ClientVersion::of(request.headers());
        let is_symptomatic = !request.headers().contains_key(&MIN_REVISION);
        let trace = Arc::new(Trace::begin(calls, path, version, origin, is_unary, is_symptomatic));
        let timeout = request.headers().get(&TIMEOUT);
        let timeout = timeout.and_then(|value| parse_timeout(value.to_str().ok()?));
        Call {
            retries: Retries::of(path),
            trace,
            span: calls.observers.spans.as_ref().and_then(|spans| spans.begin(path, request.headers())),
            start: Instant::now(),
            timeout,
            outcome: None,
            is_refused: false,
            revision: None,
        }
    }

    /// Runs `work` until the deadline, and [rewords](Retries::reword) its error.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let outcome = match self.timeout {
            Some(timeout) => timeout_at(self.start + timeout, work).await.map_err(|_| deadline_exceeded())?,
            None => work.await,
        };
        outcome.map_err(|status| self.retries.reword(status))
    }

    pub(crate) fn check_deadline(&self) -> Result<(), Status> {
        let has_passed = self.timeout.is_some_and(|timeout| self.start.elapsed() >= timeout);
        if has_passed { Err(deadline_exceeded()) } else { Ok(()) }
    }

    /// Notes the revision of a reply about keys, if the audit log needs it.
    pub(crate) fn note_revision(&mut self, reply: &Reply) {
        let path = &self.trace.method.path;
        if self.trace.is_audited()
            && (path.starts_with(method::kv::PREFIX) || path == method::lease::LEASE_REVOKE)
        {
            self.revision = reply.revision();
        }
    }

    pub(crate) fn end(mut self, error: Option<&Status>) {
        self.is_refused = error.is_some_and(errors::rules::is_refusal);
        self.outcome =
            Some(error.map_or((Code::Ok, String::new()), |it| (it.code(), it.message().to_owned())));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // The client's timer starts first, so a call that times out is often cancelled just before the deadline here.
        let timed_out = || self.timeout.is_some_and(|timeout| self.start.elapsed() >= timeout / 10 * 9);
        let cancelled = || if timed_out() { Code::DeadlineExceeded } else { Code::Cancelled };
        let (code, error) =
            self.outcome.as_ref().map_or_else(|| (cancelled(), ""), |(code, error)| (*code, error));
        let ending = Ending {
            code,
            error,
            is_refused: self.is_refused,
            duration: self.start.elapsed(),
            revision: self.revision,
        };
        if let Some(span) = self.span.take() {
            span.end(&self.trace.request(), &ending);
        }
        self.trace.end(&ending);
    }
}

fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Parses up to eight digits and a unit.
fn parse_timeout(value: &str) -> Option<Duration> {
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    digits.parse::<u32>().ok().filter(|_| digits.len() <= 8).map(|count| unit * count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        assert_eq!(parse_timeout("200m"), Some(Duration::from_millis(200)));
        assert_eq!(parse_timeout("4999871u"), Some(Duration::from_micros(4_999_871)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for malformed in ["", "S", "5", "5s", "-1S", "123456789S"] {
            assert_eq!(parse_timeout(malformed), None, "{malformed:?}");
        }
    }
}
