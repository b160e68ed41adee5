//! `--regions`: one cluster over several regions, which must keep serving while any one of them is lost.

use std::iter;
use std::str::FromStr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::churn::RETRY_PAUSE;
use super::error::{ClusterError, Error};
use super::history::{Outcome, PROBE};
use super::nemesis::{CUT, Nemesis};
use super::requests::{endpoint, execute, within};
use crate::core::raft::Bytes;
use crate::sim::history::{Call, Step};

const MEMBERS_MAX: usize = 9;

/// How long the surviving members may take to acknowledge a write each.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of voters in each region. The regions are named `r1`, `r2` and so on.
#[derive(Clone, Debug)]
pub(crate) struct Layout(Vec<usize>);

impl FromStr for Layout {
    type Err = String;

    fn from_str(text: &str) -> Result<Layout, String> {
        let size = |size: &str| size.parse().ok().filter(|size| (1..=MEMBERS_MAX).contains(size));
        let sizes: Option<Vec<_>> = text.split('+').map(size).collect();
        let layout = sizes.map(Layout).filter(|layout| layout.members() <= MEMBERS_MAX).ok_or_else(|| {
            format!("give the voters of each region, such as 2+2+1: at least 1 each, and at most {MEMBERS_MAX} in all")
        })?;
        match layout.0.iter().find(|size| 2 * **size >= layout.members()) {
            Some(size) => Err(format!(
                "no quorum survives the loss of {size} of {} voters: give each region less than half, as in 2+2+1",
                layout.members()
            )),
            None => Ok(layout),
        }
    }
}

impl Layout {
    pub(crate) fn members(&self) -> usize {
        self.0.iter().sum()
    }

    /// The region of each member.
    pub(super) fn regions(&self) -> Vec<String> {
        (1..).zip(&self.0).flat_map(|(number, size)| iter::repeat_n(format!("r{number}"), *size)).collect()
    }
}

impl Nemesis<'_> {
    /// Takes away each region in turn, so that even a short run covers all of them.
    pub(super) async fn cut_regions(&mut self) -> Result<String, Error> {
        let mut regions = self.members.regions().to_vec();
        regions.dedup();
        let mut losses = Vec::new();
        while !regions.is_empty() {
            let region = regions.swap_remove(self.random.below(regions.len() as u64) as usize);
            losses.push(self.cut_region(&region).await?);
            self.proxy.heal();
            self.members.revive().await?;
            let recovery = self.between(100, 1500);
            self.wait(recovery).await?;
        }
        Ok(losses.join("; "))
    }

    /// Cuts a region off or kills it. The other members must serve writes, both at first and at the end.
    async fn cut_region(&mut self, region: &str) -> Result<String, Error> {
        let (lost, survivors): (Vec<_>, Vec<_>) =
            self.members.occupied().into_iter().partition(|slot| self.members.regions()[*slot] == region);
        let is_killed = self.random.chance(333);
        let what =
            self.announce(format!("region {region} is {}", if is_killed { "killed" } else { "cut off" }));
        let from = Instant::now();
        self.proxy.set(|from, to| (lost.contains(&from) != lost.contains(&to)).then_some(CUT));
        if is_killed {
            for slot in lost {
                self.members.process(slot).kill().await;
            }
        }
        self.expect_writes(&survivors, region).await?;
        let failover = from.elapsed();
        self.wait_for_elections().await?;
        self.expect_writes(&survivors, region).await?;
        Ok(format!("{what}, and all other members serve writes after {} ms", failover.as_millis()))
    }

    /// Waits until each of these members has acknowledged a new write.
    async fn expect_writes(&mut self, slots: &[usize], lost_region: &str) -> Result<(), Error> {
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        for slot in slots {
            while let Err(last) = self.write_at(*slot).await {
                self.members.check()?;
                if Instant::now() > deadline {
                    let name = self.name(*slot);
                    let region = lost_region.to_owned();
                    return Err(
                        ClusterError::Unavailable { name, region, timeout: FAILOVER_TIMEOUT, last }.into()
                    );
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Sends one put. It is part of the history, so it must also survive the return of the region.
    pub(super) async fn write_at(&self, slot: usize) -> Result<(), String> {
        let key = Bytes::from(&b"probe"[..]);
        let value = Bytes::from(format!("probe.{}", self.recorder.tick()).into_bytes());
        let then = vec![Step::Get(key.clone()), Step::Put(key, value)];
        let call = Call::Write { compares: Vec::new(), then, otherwise: Vec::new() };
        let channel = endpoint(&self.members.slots[slot].client_address).connect_lazy();
        let invocation = self.recorder.invoke(call.clone());
        let answer = within(WRITE_TIMEOUT, execute(channel, &call)).await;
        let result = answer.as_ref().map(drop).map_err(|status| status.message().to_owned());
        self.recorder.complete(invocation, Outcome::from(answer), PROBE, slot, None);
        result
    }
}
