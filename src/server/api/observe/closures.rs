//! Counts and logs the client connections that a member closes or turns away. `docs/reference/limits.md` lists the reasons.

use std::fmt::Display;

use crate::server::node::metrics::Counter;
use crate::server::tls::refusals::{self, Ends};

/// Why a member has closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closure {
    ConnectionLimit,
    NoRequest,
    Idle,
    Unresponsive,
    LargeHeaders,
    Http2Limit,
    Malformed,
    Memory,
}

impl Closure {
    const ALL: [Closure; 8] = [
        Closure::ConnectionLimit,
        Closure::NoRequest,
        Closure::Idle,
        Closure::Unresponsive,
        Closure::LargeHeaders,
        Closure::Http2Limit,
        Closure::Malformed,
        Closure::Memory,
    ];

    /// The value of the metric's label.
    fn label(self) -> &'static str {
        match self {
            Closure::ConnectionLimit => "connection_limit",
            Closure::NoRequest => "no_request",
            Closure::Idle => "idle",
            Closure::Unresponsive => "unresponsive",
            Closure::LargeHeaders => "large_headers",
            Closure::Http2Limit => "http2_limit",
            Closure::Malformed => "malformed",
            Closure::Memory => "memory",
        }
    }

    fn explanation(self) -> &'static str {
        match self {
            Closure::ConnectionLimit => "The member has too many connections",
            Closure::NoRequest => "The client did not finish its handshake or its first request in time",
            Closure::Idle => "The client sent no further request in time",
            Closure::Unresponsive => {
                "The client did not answer a ping or TCP's probes. It may be paused, or a NAT or a firewall may have \
                 dropped the connection"
            }
            Closure::LargeHeaders => "The headers of a request are too large or too many",
            Closure::Http2Limit => {
                "The client sent far too large headers, or too many empty frames or invalid calls. The GOAWAY that it \
                 got names the limit"
            }
            Closure::Malformed => {
                "The client sent invalid HTTP. Check that it uses TLS only if the port does, and no PROXY protocol"
            }
            Closure::Memory => {
                "The member needs the memory that waits for this client, or that its streams take. Look for a client \
                 that does not read, or give the member more memory"
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Closures([Counter; Closure::ALL.len()]);

impl Closures {
    /// Reports an open connection that has ended for this reason.
    pub(crate) fn report(&self, closure: Closure, ends: Option<Ends>) {
        self.0[closure as usize].add(1);
        let explanation = closure.explanation();
        let Some((client, more)) = refusals::admit_line(ends, explanation) else { return };
        let line = format!("closed connection from {client}: {}. {explanation}{more}", closure.label());
        // A scraper's connection becomes idle after each scrape.
        if closure == Closure::Idle {
            tracing::debug!("{line}");
        } else {
            tracing::warn!("{line}");
        }
    }

    /// Reports a new connection that the limit on connections refuses.
    pub(crate) fn report_rejection(&self, ends: Option<Ends>, cause: &dyn Display, remedy: &'static str) {
        self.0[Closure::ConnectionLimit as usize].add(1);
        if let Some((client, more)) = refusals::admit_line(ends, remedy) {
            tracing::warn!("rejected connection from {client}: {cause}. {remedy}{more}");
        }
    }

    pub(crate) fn count(&self, closure: Closure) -> u64 {
        self.0[closure as usize].get()
    }

    /// The label and the count of each reason.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Closure::ALL.into_iter().map(|closure| (closure.label(), self.0[closure as usize].get()))
    }
}
