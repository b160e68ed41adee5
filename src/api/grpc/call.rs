//! One gRPC call: its deadline, and its entry in the metrics.
//!
//! hyper drops the future of a call that its client cancels. So a call counts its outcome when it is dropped.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::counters::{Calls, Method};
use super::retries::Retries;

pub(crate) struct Call {
    calls: Arc<Calls>,
    pub(crate) method: Arc<Method>,
    start: Instant,
    /// The client's `grpc-timeout`.
    timeout: Option<Duration>,
    code: Option<Code>,
    pub(crate) retries: Retries,
}

impl Call {
    pub(crate) fn begin<B>(calls: &Arc<Calls>, request: &Request<B>) -> Call {
        let method = calls.began(request.uri().path());
        let timeout = request.headers().get("grpc-timeout");
        let timeout = timeout.and_then(|value| parse_timeout(value.to_str().ok()?));
        let retries = Retries::of(request.uri().path());
        Call { retries, calls: Arc::clone(calls), method, start: Instant::now(), timeout, code: None }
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

    pub(crate) fn count_sent(&self, bytes: usize) {
        self.calls.sent_bytes.add(bytes as u64);
    }

    pub(crate) fn end(mut self, code: Code) {
        self.code = Some(code);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // The client's timer starts first, so a call that times out is often cancelled just before the deadline here.
        let timed_out = || self.timeout.is_some_and(|timeout| self.start.elapsed() >= timeout / 10 * 9);
        let cancelled = || if timed_out() { Code::DeadlineExceeded } else { Code::Cancelled };
        self.method.ended(self.code.unwrap_or_else(cancelled), self.start.elapsed());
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
