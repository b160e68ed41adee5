//! Decides whether a request is within the [rate limit](RateLimit) of its client at one member.
//!
//! Each rate is a token bucket that holds one second of it. A request takes one read or one write, and its bytes. The
//! size of a reply is known only afterwards, so the bucket of bytes can go into debt, and admits nothing until it has
//! paid that off. A request over a limit takes nothing from that limit.
//!
//! A request that must not be refused [overdraws](Limiter::overdraw) its buckets instead. Each [`Class`] of requests has
//! its own buckets, so that a backup or a busy watch does not make a member refuse that client's keys.
//!
//! The first enforced limit that matches a client decides. The log-only limits before it count too, but never replace
//! it: trying out a limit must not lift the one that is in force.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::machine::{Mode, Principal, RateLimit};

/// How long an empty bucket takes to fill.
const WINDOW: Duration = Duration::from_secs(1);

/// The longest debt of bytes that requests can cause which are never refused. Many of them need no login, and a burst must
/// not shut out all clients at that address for hours.
const UNREFUSED_DEBT_MAX: Duration = Duration::from_secs(10);

/// Which rate a request counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// See [`RateLimit::reads`].
    Read,
    /// See [`RateLimit::writes`].
    Write,
}

/// The requests that share buckets. Each class has the full rates of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Class {
    /// Requests for keys, leases, locks and elections.
    Keys,
    /// What watches and observers of elections send.
    Events,
    /// Probes and renewals. What exceeds these buckets counts against those of [`Class::Keys`].
    Liveness,
    /// All other requests.
    Other,
}

/// What a request takes from its client's buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    /// Whose buckets it uses.
    pub class: Class,
    /// `None` if only its bytes count.
    pub kind: Option<Kind>,
    /// Its size, without the reply.
    pub bytes: u64,
}

/// The buckets that pay for the reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payer {
    principal: Principal,
    class: Class,
    /// See [`UNREFUSED_DEBT_MAX`].
    has_bounded_debt: bool,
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
    pub payers: Vec<Payer>,
}

/// The buckets of one class, for one client or principal. Each is stored as the time at which it will be full.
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
    /// How long it takes until the buckets admit a request.
    fn wait(&self, limit: &RateLimit, kind: Option<Kind>, now: Duration) -> Duration {
        let requests_after = match kind {
            Some(Kind::Read) => after_taking(self.reads, 1, limit.reads, now),
            Some(Kind::Write) => after_taking(self.writes, 1, limit.writes, now),
            None => now,
        };
        // One byte in the bucket is enough. A request above the size of the bucket could otherwise never pass.
        let bytes_after = after_taking(self.bytes, 1, limit.bytes, now);
        requests_after.max(bytes_after).saturating_sub(now + WINDOW)
    }

    /// Takes a request, whether or not the buckets admit it.
    fn take(&mut self, limit: &RateLimit, cost: Cost, now: Duration) {
        self.bytes = after_taking(self.bytes, cost.bytes, limit.bytes, now);
        let (requests, rate) = match cost.kind {
            Some(Kind::Read) => (&mut self.reads, limit.reads),
            Some(Kind::Write) => (&mut self.writes, limit.writes),
            None => return,
        };
        // Probes need no login. A long debt would let a burst of them shut out all clients at that address for hours.
        *requests = after_taking(*requests, 1, rate, now).min(now + 2 * WINDOW);
    }

    /// The same for a request that is never refused.
    fn take_bounded(&mut self, limit: &RateLimit, cost: Cost, now: Duration) {
        let ceiling = self.bytes.max(now + WINDOW + UNREFUSED_DEBT_MAX);
        self.take(limit, cost, now);
        self.bytes = self.bytes.min(ceiling);
    }

    fn are_full(&self, now: Duration) -> bool {
        self.reads.max(self.writes).max(self.bytes) <= now
    }
}

/// The buckets of each [`Class`].
type Classes = [Buckets; 4];

/// The buckets of all clients of one limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Clients {
    shared: Classes,
    /// Under the default limit, each client has its own buckets until this map is full.
    own: BTreeMap<Principal, Classes>,
    /// A full map is searched for idle clients at most once in a window.
    next_sweep: Duration,
}

impl Clients {
    /// The buckets of `client`, or the shared ones.
    fn buckets(&mut self, client: Option<&Principal>, clients_max: usize, now: Duration) -> &mut Classes {
        let Some(client) = client else { return &mut self.shared };
        if !self.own.contains_key(client) {
            if self.own.len() >= clients_max && now >= self.next_sweep {
                // A new client starts with full buckets, so this forgets nothing.
                self.own.retain(|_, classes| !classes.iter().all(|buckets| buckets.are_full(now)));
                self.next_sweep = now + WINDOW;
            }
            if self.own.len() < clients_max {
                self.own.insert(client.clone(), Classes::default());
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

    /// Visits the limits that count for a client, in their order.
    fn for_each_limit(
        &mut self,
        client: &[Principal],
        now: Duration,
        mut visit: impl FnMut(&RateLimit, &mut Classes, &mut u64),
    ) {
        for principal in client.iter().chain([&Principal::Default]) {
            let Some(Account { limit, clients, exceeded }) = self.accounts.get_mut(principal) else {
                continue;
            };
            visit(limit, clients.buckets(own_key(limit, client), self.clients_max, now), exceeded);
            if limit.mode == Mode::Enforce {
                break;
            }
        }
    }

    /// Decides about a request.
    pub fn admit(&mut self, client: &[Principal], cost: Cost, now: Duration) -> Verdict {
        let mut verdict = Verdict::default();
        self.for_each_limit(client, now, |limit, classes, exceeded| {
            let buckets = &mut classes[cost.class as usize];
            let wait = buckets.wait(limit, cost.kind, now);
            if wait.is_zero() {
                buckets.take(limit, cost, now);
                verdict.payers.extend(payer(limit, cost.class));
            } else {
                *exceeded += 1;
                verdict.exceeded = Some(Exceeded { limit: limit.clone(), wait });
            }
        });
        verdict
    }

    /// How long it takes until the enforced limit of a client admits a request. This takes nothing.
    pub fn wait(&mut self, client: &[Principal], cost: Cost, now: Duration) -> Duration {
        let mut wait = Duration::ZERO;
        self.for_each_limit(client, now, |limit, classes, _| {
            if limit.mode == Mode::Enforce {
                wait = classes[cost.class as usize].wait(limit, cost.kind, now);
            }
        });
        wait
    }

    /// Takes a request that the enforced limit has not [admitted](Limiter::admit), and that runs nevertheless.
    pub fn overdraw(&mut self, client: &[Principal], cost: Cost, now: Duration) -> Option<Payer> {
        let mut found = None;
        self.for_each_limit(client, now, |limit, classes, _| {
            if limit.mode == Mode::Enforce {
                classes[cost.class as usize].take(limit, cost, now);
                found = payer(limit, cost.class);
            }
        });
        found
    }

    /// Takes a request that is neither refused nor delayed. Returns the payers of its reply.
    pub fn pay(&mut self, client: &[Principal], cost: Cost, now: Duration) -> Vec<Payer> {
        let mut payers = Vec::new();
        self.for_each_limit(client, now, |limit, classes, _| {
            let is_over = !classes[cost.class as usize].wait(limit, cost.kind, now).is_zero();
            // No request ever waits for the buckets of probes and renewals, so a debt there would cost nothing.
            let class = if is_over && cost.class == Class::Liveness { Class::Keys } else { cost.class };
            classes[class as usize].take_bounded(limit, cost, now);
            payers.extend(payer(limit, class).map(|payer| Payer { has_bounded_debt: true, ..payer }));
        });
        payers
    }

    /// Takes the bytes of a reply from the [payers](Verdict::payers) of its request.
    pub fn charge_reply(&mut self, client: &[Principal], payers: &[Payer], bytes: u64, now: Duration) {
        for Payer { principal, class, has_bounded_debt } in payers {
            // The limit may have been removed while the request ran.
            if let Some(Account { limit, clients, .. }) = self.accounts.get_mut(principal) {
                let classes = clients.buckets(own_key(limit, client), self.clients_max, now);
                let buckets = &mut classes[*class as usize];
                let cost = Cost { class: *class, kind: None, bytes };
                if *has_bounded_debt {
                    buckets.take_bounded(limit, cost, now);
                } else {
                    buckets.take(limit, cost, now);
                }
            }
        }
    }
}

/// Only a limit on bytes is charged for replies.
fn payer(limit: &RateLimit, class: Class) -> Option<Payer> {
    limit.bytes.map(|_| Payer { principal: limit.principal.clone(), class, has_bounded_debt: false })
}

/// The name of a client's own buckets, unless the clients of this limit share theirs.
#[must_use]
pub fn own_key<'a>(limit: &RateLimit, client: &'a [Principal]) -> Option<&'a Principal> {
    client.first().filter(|_| limit.principal == Principal::Default)
}
