//! Gives this member's [`Limiter`] the replicated limits and the time, and lets requests wait for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tonic::Status;

use super::Member;
use super::lines::Lines;
use crate::core::kv::{EngineError, View};
use crate::core::machine::{Principal, RATE_LIMITS_ROW, RateLimit, Table, Tables};
use crate::core::raft::{Bytes, Index};
use crate::core::requests::rates::{Class, Cost, Exceeded, Limiter, Payer, own_key};

/// How many busy clients get buckets of their own under the default limit.
const CLIENTS_MAX: usize = 16_384;

/// The longest wait of a call at the front of a line. So even a rate of 0 lets one request pass in this time.
const TURN_MAX: Duration = Duration::from_secs(1);

pub(super) struct Rates {
    start: Instant,
    /// Whether the limiter has any limit. Without one, a call takes no lock.
    has_limits: AtomicBool,
    loaded: Mutex<Loaded>,
    lines: Lines,
}

struct Loaded {
    limiter: Limiter,
    /// The stored bytes of the limits. Holding them keeps any other bytes from getting their address.
    source: Option<Bytes>,
    /// The last entry of the view that they are from.
    applied: Index,
}

impl Rates {
    pub(super) fn new() -> Rates {
        let loaded = Loaded { limiter: Limiter::new(CLIENTS_MAX), source: None, applied: Index::ZERO };
        Rates {
            start: Instant::now(),
            has_limits: AtomicBool::new(false),
            loaded: Mutex::new(loaded),
            lines: Lines::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().expect("no holder panics")
    }
}

/// Charges the replies of one call to the limits that have admitted it.
pub(crate) struct Meter {
    rates: Arc<Rates>,
    client: Vec<Principal>,
    payers: Vec<Payer>,
}

impl Meter {
    pub(crate) fn charge(&self, bytes: u64) {
        let Meter { rates, client, payers } = self;
        rates.lock().limiter.charge_reply(client, payers, bytes, rates.start.elapsed());
    }
}

/// What the rate limits say about a request.
#[derive(Default)]
pub(crate) struct Metered {
    pub(crate) exceeded: Option<Exceeded>,
    pub(crate) client: Vec<Principal>,
    pub(crate) payers: Vec<Payer>,
}

impl Member {
    /// Locks the limiter, which then has the latest applied limits. Returns `None` while there are none.
    fn limiter(&self) -> Result<Option<MutexGuard<'_, Loaded>>, EngineError> {
        let view = self.client.latest();
        let source = view.row(Table::Meta, RATE_LIMITS_ROW)?.map(|row| row.bytes);
        if source.is_none() && !self.rates.has_limits.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let mut loaded = self.rates.lock();
        let address = |source: &Option<Bytes>| source.as_ref().map(|bytes| bytes.as_ptr());
        let applied = view.position().applied.index;
        // Another thread may have come with a later view meanwhile.
        if address(&source) != address(&loaded.source) && applied >= loaded.applied {
            loaded.limiter.set_limits(RateLimit::all(&*view)?);
            self.rates.has_limits.store(source.is_some(), Ordering::Relaxed);
            loaded.source = source;
            loaded.applied = applied;
        }
        Ok(Some(loaded))
    }

    pub(crate) fn has_rate_limits(&self) -> Result<bool, EngineError> {
        Ok(self.limiter()?.is_some())
    }

    /// Counts a request against the limits of its client. `identify` is called only if there are limits.
    pub(crate) fn admit(
        &self,
        identify: impl FnOnce() -> Vec<Principal>,
        cost: Cost,
    ) -> Result<Metered, EngineError> {
        let Some(mut loaded) = self.limiter()? else { return Ok(Metered::default()) };
        let client = identify();
        let verdict = loaded.limiter.admit(&client, cost, self.rates.start.elapsed());
        Ok(Metered { exceeded: verdict.exceeded, client, payers: verdict.payers })
    }

    /// The same for a request that is neither refused nor delayed.
    pub(crate) fn pay(
        &self,
        identify: impl FnOnce() -> Vec<Principal>,
        cost: Cost,
    ) -> Result<Metered, EngineError> {
        let Some(mut loaded) = self.limiter()? else { return Ok(Metered::default()) };
        let client = identify();
        let payers = loaded.limiter.pay(&client, cost, self.rates.start.elapsed());
        Ok(Metered { exceeded: None, client, payers })
    }

    /// Lets a request that `limit` has not admitted wait behind the others of its client, and then counts it. Returns who
    /// pays for its reply.
    pub(crate) async fn wait_for_turn(
        &self,
        limit: &RateLimit,
        client: &[Principal],
        cost: Cost,
    ) -> Result<Option<Payer>, Status> {
        let now = || self.rates.start.elapsed();
        let at_front = async {
            loop {
                let wait = self.limiter()?.map(|mut loaded| loaded.limiter.wait(client, cost, now()));
                // The timer would round a wait of zero up to a millisecond.
                let Some(wait) = wait.filter(|wait| !wait.is_zero()) else { break };
                sleep(wait.min(TURN_MAX)).await;
                // Events have no deadline, and a large batch in each turn would exceed any rate. The limit may have changed.
                let is_batch_of_events = cost.class == Class::Events && cost.kind.is_none();
                if !is_batch_of_events {
                    break;
                }
            }
            Ok(self.limiter()?.and_then(|mut loaded| loaded.limiter.overdraw(client, cost, now())))
        };
        // Reads and writes have separate rates, and a release must not wait behind new watchers.
        let line = (&limit.principal, own_key(limit, client), cost.class, cost.kind);
        self.rates.lines.pass(line, cost.bytes, at_front).await
    }

    /// What charges the replies of a request, if they count.
    pub(crate) fn meter(&self, Metered { client, payers, .. }: Metered) -> Option<Meter> {
        (!payers.is_empty()).then(|| Meter { rates: Arc::clone(&self.rates), client, payers })
    }

    /// Each rate limit, with the number of requests that have exceeded it at this member.
    pub(crate) fn rate_limits(&self) -> Result<Vec<(RateLimit, u64)>, EngineError> {
        let Some(loaded) = self.limiter()? else { return Ok(Vec::new()) };
        Ok(loaded.limiter.limits().map(|(limit, exceeded)| (limit.clone(), exceeded)).collect())
    }
}
