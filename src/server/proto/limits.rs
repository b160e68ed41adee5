//! Quotas and rate limits as text, for errors, logs and commands.

use core::fmt::{self, Display};

use super::dkv::{Principal, Quota, RateLimit};

impl Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Principal { kind, name } = self;
        if name.is_empty() { f.write_str(kind) } else { write!(f, "{kind} {name}") }
    }
}

/// Lists the limits that are set and the mode, such as `100 keys, 4096 bytes, log only`.
fn describe(limits: &[(Option<u64>, &str)], is_log_only: bool) -> String {
    let present = limits.iter().filter_map(|(limit, unit)| limit.map(|limit| format!("{limit} {unit}")));
    let mut parts = Vec::from_iter(present);
    if parts.is_empty() {
        parts.push("unlimited".to_owned());
    }
    parts.push(if is_log_only { "log only" } else { "enforced" }.to_owned());
    parts.join(", ")
}

impl Quota {
    /// The limits and the mode, without the prefix.
    pub(crate) fn terms(&self) -> String {
        describe(&[(self.max_keys, "keys"), (self.max_bytes, "bytes")], self.log_only)
    }
}

impl Display for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rates = [(self.reads, "reads/s"), (self.writes, "writes/s"), (self.bytes, "bytes/s")];
        write!(f, "{}: {}", self.principal.clone().unwrap_or_default(), describe(&rates, self.log_only))
    }
}
