//! What operators learn about single requests.
//!
//! | file | job |
//! |---|---|
//! | `subject` | the keys or names that a request is about, without its values and passwords |
//! | `request` | one request, and whether it is a change or a security event |
//! | `warnings` | slow requests and security events in the member's log |
//! | `audit` | the audit log |
//! | `top` | counts requests by client and by prefix, while `dkv top` asks for it |
//!
//! By default, an ordinary request costs a copy of its first key and a few comparisons.

mod audit;
mod request;
mod subject;
mod top;
mod warnings;

use std::time::Duration;

pub(crate) use self::audit::Audit;
pub(crate) use self::request::{Ending, Origin, Request};
pub(crate) use self::subject::{Described, Subject};
pub(crate) use self::top::Samples;
use self::warnings::Warnings;

/// The default of `--warning-unary-request-duration`, as in etcd.
const SLOW: Duration = Duration::from_millis(300);

pub(crate) struct Observers {
    warnings: Warnings,
    pub(crate) audit: Option<Audit>,
    pub(crate) samples: Samples,
}

impl Default for Observers {
    fn default() -> Observers {
        Observers::new(None, None)
    }
}

impl std::fmt::Debug for Observers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Observers").finish_non_exhaustive()
    }
}

impl Observers {
    pub(crate) fn new(slow: Option<Duration>, audit: Option<Audit>) -> Observers {
        Observers { warnings: Warnings::new(slow.unwrap_or(SLOW)), audit, samples: Samples::default() }
    }

    /// Reports the end of a call.
    pub(crate) fn ended(&self, request: &Request<'_>, ending: &Ending<'_>) {
        self.warnings.ended(request, ending);
        self.audit.iter().for_each(|audit| audit.write(request, Some(ending)));
        if request.is_unary {
            self.samples.count(request, 1, Some(ending));
        }
    }

    /// Reports a request within a stream.
    pub(crate) fn received(&self, request: &Request<'_>) {
        self.samples.count(request, 1, None);
    }
}
