//! Gives this member's [`Limiter`] the replicated limits and the time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use super::Member;
use crate::core::kv::{EngineError, View};
use crate::core::machine::{Principal, RATE_LIMITS_ROW, RateLimit, Table, Tables};
use crate::core::raft::{Bytes, Index};
use crate::core::requests::rates::{Exceeded, Kind, Limiter};

/// How many busy clients get buckets of their own under the default limit.
const CLIENTS_MAX: usize = 16_384;

pub(super) struct Rates {
    start: Instant,
    /// Whether the limiter has any limit. Without one, a call takes no lock.
    has_limits: AtomicBool,
    loaded: Mutex<Loaded>,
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
        Rates { start: Instant::now(), has_limits: AtomicBool::new(false), loaded: Mutex::new(loaded) }
    }

    fn lock(&self) -> MutexGuard<'_, Loaded> {
        self.loaded.lock().expect("no holder panics")
    }
}

/// Charges the replies of one call to the limits that have admitted it.
pub(crate) struct Meter {
    rates: Arc<Rates>,
    client: Vec<Principal>,
    payers: Vec<Principal>,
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
    pub(crate) meter: Option<Meter>,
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
    pub(crate) fn meter(
        &self,
        identify: impl FnOnce() -> Vec<Principal>,
        kind: Kind,
        bytes: u64,
    ) -> Result<Metered, EngineError> {
        let Some(mut loaded) = self.limiter()? else { return Ok(Metered::default()) };
        let client = identify();
        let verdict = loaded.limiter.admit(&client, kind, bytes, self.rates.start.elapsed());
        let payers = verdict.payers;
        let meter = (!payers.is_empty()).then(|| Meter { rates: Arc::clone(&self.rates), client, payers });
        Ok(Metered { exceeded: verdict.exceeded, meter })
    }

    /// Each rate limit, with the number of requests that have exceeded it at this member.
    pub(crate) fn rate_limits(&self) -> Result<Vec<(RateLimit, u64)>, EngineError> {
        let Some(loaded) = self.limiter()? else { return Ok(Vec::new()) };
        Ok(loaded.limiter.limits().map(|(limit, exceeded)| (limit.clone(), exceeded)).collect())
    }
}
