//! What operators learn about single requests.
//!
//! | file | job |
//! |---|---|
//! | `subject` | the keys or names that a request is about, without its values and passwords |
//! | `request` | one request, and whether it is a change or a security event |
//! | `warnings` | slow requests, security events and requests over a rate limit in the member's log |
//! | `outcomes` | counts the reads and writes that succeed, fail and wait, for the verdict |
//! | `closures` | counts and logs the connections that end at a limit |
//! | `audit` | the audit log |
//! | `collector`, `spans`, `no_spans` | distributed tracing |
//! | `top` | counts requests by client and by prefix, while `dkv top` asks for it |
//!
//! By default, an ordinary request costs a copy of its first key and a few comparisons.

mod audit;
mod closures;
mod collector;
#[cfg(not(feature = "traces"))]
mod no_spans;
mod outcomes;
mod request;
#[cfg(feature = "traces")]
mod spans;
mod subject;
mod top;
mod warnings;

use std::time::Duration;

pub(crate) use self::audit::Audit;
pub(crate) use self::closures::{Closure, Closures};
pub(crate) use self::collector::Collector;
#[cfg(not(feature = "traces"))]
pub(crate) use self::no_spans::{Span, Spans};
pub(crate) use self::outcomes::{Access, Outcomes, Waiting, count_wait, is_members_fault};
pub(crate) use self::request::{Ending, Origin, Request};
#[cfg(feature = "traces")]
pub(crate) use self::spans::{Span, Spans};
pub(crate) use self::subject::{Described, Subject};
pub(crate) use self::top::Samples;
use self::warnings::Warnings;
use crate::core::machine::RateLimit;

/// The default of `--warning-unary-request-duration`, as in etcd.
const SLOW: Duration = Duration::from_millis(300);

pub(crate) struct Observers {
    warnings: Warnings,
    pub(crate) audit: Option<Audit>,
    pub(crate) spans: Option<Spans>,
    pub(crate) samples: Samples,
}

impl Default for Observers {
    fn default() -> Observers {
        Observers::new(None, None, None)
    }
}

impl std::fmt::Debug for Observers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observers").finish_non_exhaustive()
    }
}

impl Observers {
    pub(crate) fn new(slow: Option<Duration>, audit: Option<Audit>, spans: Option<Spans>) -> Observers {
        Observers { warnings: Warnings::new(slow.unwrap_or(SLOW)), audit, spans, samples: Samples::default() }
    }

    /// Writes the last lines of the audit log, and exports the last spans. Each has a deadline.
    pub(crate) fn stop(&self) {
        self.audit.iter().for_each(Audit::flush);
        self.spans.iter().for_each(Spans::stop);
    }

    /// Reports the end of a call.
    pub(crate) fn ended(&self, request: &Request<'_>, ending: &Ending<'_>) {
        self.warnings.ended(request, ending);
        self.audit.iter().for_each(|audit| audit.write(request, Some(ending)));
        if request.is_unary {
            self.samples.count(request, 1, Some(ending));
        }
    }

    /// Reports that a request exceeds a rate limit, in either mode.
    pub(crate) fn exceeded(&self, request: &Request<'_>, limit: &RateLimit) {
        self.warnings.exceeded(request, limit);
    }

    /// Reports a request within a stream.
    pub(crate) fn received(&self, request: &Request<'_>) {
        self.samples.count(request, 1, None);
    }
}
