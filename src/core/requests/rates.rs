//! Decides whether a request is within the [rate limit](RateLimit) of its client at one member.
//!
//! Each rate is a token bucket that holds one second of it. A request takes one read or one write, and its bytes. The
//! size of a reply is known only afterwards, so the bucket of bytes can go into debt, and admits nothing until it has
//! paid that off. A request over a limit takes nothing from that limit.
//!
//! The first enforced limit that matches a client decides. The log-only limits before it count too, but never replace
//! it: trying out a limit must not lift the one that is in force.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::machine::{Mode, Principal, RateLimit};

/// How long an empty bucket takes to fill.
const WINDOW: Duration = Duration::from_secs(1);

/// Which rate a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// See [`RateLimit::reads`].
    Read,
    /// See [`RateLimit::writes`].
    Write,
}

/// A limit that a request exceeds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exceeded {
    /// The request is refused if this limit is enforced.
    pub limit: RateLimit,
    /// After this time, the limit would admit the request.
    pub wait: Duration,
}

/// The decision about one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The last limit that the request exceeds. That is the enforced one, if the request exceeds it.
    pub exceeded: Option<Exceeded>,
    /// The limits to [charge](Limiter::charge_reply) for the reply.
    pub payers: Vec<Principal>,
}

/// The buckets of one client or principal. Each is stored as the time at which it will be full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Buckets {
    reads: Duration,
    writes: Duration,
    bytes: Duration,
}

/// When a bucket will be full if `amount` is taken from it now.
fn after_taking(full_at: Duration, amount: u64, rate: Option<u64>, now: Duration) -> Duration {
    let Some(rate) = rate else { return now };
    // A bucket with the rate 0 never refills.
    let nanos = amount.saturating_mul(WINDOW.as_nanos() as u64).checked_div(rate).unwrap_or(u64::MAX);
    full_at.max(now).saturating_add(Duration::from_nanos(nanos))
}

impl Buckets {
    /// Takes a request, or returns how long it would have to wait.
    fn take(&mut self, limit: &RateLimit, kind: Kind, bytes: u64, now: Duration) -> Result<(), Duration> {
        let (requests, rate) = match kind {
            Kind::Read => (&mut self.reads, limit.reads),
            Kind::Write => (&mut self.writes, limit.writes),
        };
        let requests_after = after_taking(*requests, 1, rate, now);
        // One byte in the bucket is enough. A request above the size of the bucket could otherwise never pass.
        let bytes_after = after_taking(self.bytes, 1, limit.bytes, now);
        let wait = requests_after.max(bytes_after).saturating_sub(now + WINDOW);
        if !wait.is_zero() {
            return Err(wait);
        }
        *requests = requests_after;
        self.bytes = after_taking(self.bytes, bytes, limit.bytes, now);
        Ok(())
    }

    fn are_full(&self, now: Duration) -> bool {
        self.reads.max(self.writes).max(self.bytes) <= now
    }
}

/// The buckets of all clients of one limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Clients {
    shared: Buckets,
    /// Under the default limit, each client has its own buckets until this map is full.
    own: BTreeMap<Principal, Buckets>,
    /// A full map is searched for idle clients at most once in a window.
    next_sweep: Duration,
}

impl Clients {
    /// The buckets of `client`, or the shared ones.
    fn buckets(&mut self, client: Option<&Principal>, clients_max: usize, now: Duration) -> &mut Buckets {
        let Some(client) = client else { return &mut self.shared };
        if !self.own.contains_key(client) {
            if self.own.len() >= clients_max && now >= self.next_sweep {
                // A new client starts with full buckets, so this forgets nothing.
                self.own.retain(|_, buckets| !buckets.are_full(now));
                self.next_sweep = now + WINDOW;
            }
            if self.own.len() < clients_max {
                self.own.insert(client.clone(), Buckets::default());
            }
        }
        self.own.get_mut(client).unwrap_or(&mut self.shared)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Account {
    limit: RateLimit,
    clients: Clients,
    exceeded: u64,
}

/// The rate limits of one member. A *client* is given as the principals that match it, in their order and without the
/// default. The first one identifies it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Limiter {
    accounts: BTreeMap<Principal, Account>,
    clients_max: usize,
}

impl Limiter {
    /// A limiter without limits. Under the default limit, the busy clients beyond `clients_max` share one set of buckets.
    #[must_use]
    pub fn new(clients_max: usize) -> Limiter {
        Limiter { accounts: BTreeMap::new(), clients_max }
    }

    /// Replaces all limits. An unchanged limit keeps its buckets and its count, and any other starts anew.
    pub fn set_limits(&mut self, limits: Vec<RateLimit>) {
        let mut old = core::mem::take(&mut self.accounts);
        for limit in limits {
            let kept = old.remove(&limit.principal).filter(|account| account.limit == limit);
            let account = kept.unwrap_or(Account { limit, clients: Clients::default(), exceeded: 0 });
            self.accounts.insert(account.limit.principal.clone(), account);
        }
    }

    /// Each limit, with the number of requests that have exceeded it.
    pub fn limits(&self) -> impl Iterator<Item = (&RateLimit, u64)> {
        self.accounts.values().map(|account| (&account.limit, account.exceeded))
    }

    /// Decides about a request of `bytes` bytes.
    pub fn admit(&mut self, client: &[Principal], kind: Kind, bytes: u64, now: Duration) -> Verdict {
        let mut verdict = Verdict::default();
        for principal in client.iter().chain([&Principal::Default]) {
            let Some(Account { limit, clients, exceeded }) = self.accounts.get_mut(principal) else {
                continue;
            };
            let buckets = clients.buckets(own_key(limit, client), self.clients_max, now);
            match buckets.take(limit, kind, bytes, now) {
                Ok(()) if limit.bytes.is_some() => verdict.payers.push(principal.clone()),
                Ok(()) => {}
                Err(wait) => {
                    *exceeded += 1;
                    verdict.exceeded = Some(Exceeded { limit: limit.clone(), wait });
                }
            }
            if limit.mode == Mode::Enforce {
                break;
            }
        }
        verdict
    }

    /// Takes the bytes of a reply from the [payers](Verdict::payers) of its request.
    pub fn charge_reply(&mut self, client: &[Principal], payers: &[Principal], bytes: u64, now: Duration) {
        for principal in payers {
            // The limit may have been removed while the request ran.
            if let Some(Account { limit, clients, .. }) = self.accounts.get_mut(principal) {
                let buckets = clients.buckets(own_key(limit, client), self.clients_max, now);
                buckets.bytes = after_taking(buckets.bytes, bytes, limit.bytes, now);
            }
        }
    }
}

/// The name of a client's own buckets, unless the clients of this limit share theirs.
fn own_key<'a>(limit: &RateLimit, client: &'a [Principal]) -> Option<&'a Principal> {
    client.first().filter(|_| limit.principal == Principal::Default)
}
