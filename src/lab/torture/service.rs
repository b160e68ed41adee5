//! Probes whether a cluster commits small writes while a fault lasts.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::churn::RETRY_PAUSE;
use super::error::Error;
use super::nemesis::Nemesis;
use super::regions::WRITE_TIMEOUT;
use super::requests::{endpoint, execute, within};
use crate::core::raft::Bytes;
use crate::sim::history::{Call, Step};

/// How long a cluster may take to acknowledge a small write. It is 60 election timeouts, so that a debug build on a busy
/// machine passes.
pub(super) const SERVICE_TIMEOUT: Duration = Duration::from_secs(30);

/// How many keys a probe of a sharded cluster writes, in order to reach most of its groups.
pub(super) const SHARDED_KEYS: usize = 8;

impl Nemesis<'_> {
    /// Waits until one of these members acknowledges a write. In a sharded cluster, it does so for several keys. After
    /// [`SERVICE_TIMEOUT`], the inner result has the last error.
    pub(super) async fn await_service(&mut self, slots: &[usize]) -> Result<Result<(), String>, Error> {
        let keys = if self.members.is_sharded() { SHARDED_KEYS } else { 1 };
        let deadline = Instant::now() + SERVICE_TIMEOUT;
        for key in 0..keys {
            loop {
                let slot = *self.random.pick(slots);
                let Err(last) = self.probe(slot, key).await else { break };
                self.members.check()?;
                if Instant::now() > deadline {
                    return Ok(Err(last));
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(Ok(()))
    }

    /// Sends one small write. In a sharded cluster, `key` selects its key.
    pub(super) async fn probe(&self, slot: usize, key: usize) -> Result<(), String> {
        if !self.members.is_sharded() {
            return self.write_at(slot).await;
        }
        // The history of a sharded cluster has only its workload, so this deletes a key that does not exist.
        let then = vec![Step::Delete(Bytes::from(format!("probe/{key}").into_bytes()))];
        let call = Call::Write { compares: Vec::new(), then, otherwise: Vec::new() };
        let channel = endpoint(&self.members.slots[slot].client_address).connect_lazy();
        let answer = within(WRITE_TIMEOUT, execute(channel, &call)).await;
        answer.map(drop).map_err(|status| status.message().to_owned())
    }
}
