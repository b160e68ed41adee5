//! Partial failures of the network: a peer seems reachable, although its entries do not get through, or not on every
//! connection.
//!
//! The property is that **writes commit whenever a majority can exchange entries**, if need be on new connections or on
//! those that the other side opens. A cluster that ignores such a fault at one member still has a majority, so most
//! faults come with the [outage](super::outage) of another member.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::error::{ClusterError, Error};
use super::held_lease::{HeldLease, RENEWAL_INTERVAL, TTL};
use super::nemesis::Nemesis;
use super::outage::Outage;
use super::overload::large_write;
use super::requests::{endpoint, execute};
use super::service::{SERVICE_TIMEOUT, SHARDED_KEYS};
use crate::lab::proxy::Dials;

/// The largest packet that passes during `large-packets`, and the size of a value that exceeds it.
const MTU: usize = 1400;
const ABOVE_MTU_BYTES: usize = 6000;

/// The two followers' shares of 40 Mbit/s, in bytes per second.
const SHARES: [u64; 2] = [4_750_000, 250_000];

/// How long the shares last before the swap, and again after it. It is longer than the lease's TTL.
const SHARE_TIME: Duration = Duration::from_secs(15);

/// The clients that fill the leader's link, and the size of their values.
const FLOOD_WRITERS: usize = 3;
const FLOOD_BYTES: usize = 1_000_000;

/// The size of those values if a quorum may need the small share. A small write must not wait long behind them.
const TRICKLE_BYTES: usize = 100_000;

/// The pause of a client after a large write that has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// Sends one large write after another, with `pause` between them. The keys differ, to reach several groups.
async fn write_forever(address: String, value_bytes: usize, pause: Duration) {
    let channel = endpoint(&address).connect_lazy();
    for key in (0..SHARDED_KEYS).cycle() {
        let answer = execute(channel.clone(), &large_write(&format!("large/{key}"), value_bytes)).await;
        sleep(if answer.is_ok() { pause } else { FAILURE_PAUSE }).await;
    }
}

impl Nemesis<'_> {
    /// Turns the open connections of one member or of all into black holes. Half of the time that member is killed and
    /// restarted, as when its machine vanishes behind a proxy.
    pub(super) async fn swallow_bytes(&mut self) -> Result<String, Error> {
        let mut outage = self.begin_outage(600).await?;
        let healthy = self.healthy(outage.as_ref());
        let (victim, name) = self.victim_among(&healthy).await;
        let hits_all = self.random.chance(250);
        let restarts = self.random.chance(500);
        let whose = if hits_all { "all members" } else { &name };
        let mut what = format!("the open connections of {whose} swallow their bytes");
        if restarts {
            what += &format!(", and {} is killed and restarted", self.name(victim));
        }
        let what = self.announce_beside(what, outage.as_ref());

        self.proxy.swallow(|from, to| hits_all || from == victim || to == victim);
        if restarts {
            self.restart(victim).await?;
        }
        self.start_old_copy(outage.as_mut())?;
        self.check_progress(&healthy, what, outage).await
    }

    /// Lets the dials of one member fail, or those of all other members to it.
    pub(super) async fn fail_dials(&mut self) -> Result<String, Error> {
        let mut outage = self.begin_outage(750).await?;
        let healthy = self.healthy(outage.as_ref());
        let (victim, name) = self.victim_among(&healthy).await;
        let is_outgoing = self.random.chance(500);
        // The proxy can neither refuse nor close a QUIC connection, so a restart ends the open ones.
        let is_refused = self.random.chance(500) && !self.members.uses_quic();
        let restarts = self.random.chance(333) || self.members.uses_quic();
        let direction = if is_outgoing { "from" } else { "to" };
        let (dials, how) =
            if is_refused { (Dials::AreRefused, "are refused") } else { (Dials::Hang, "hang") };
        let restart = if restarts { ", and it is killed and restarted" } else { "" };
        let what =
            self.announce_beside(format!("the dials {direction} {name} {how}{restart}"), outage.as_ref());

        let is_hit = |from, to| victim == if is_outgoing { from } else { to };
        self.proxy.change(is_hit, |faults| faults.dials = dials);
        if restarts {
            self.restart(victim).await?;
        }
        self.start_old_copy(outage.as_mut())?;
        self.check_progress(&healthy, what, outage).await
    }

    /// Drops the large packets from and to one member, while every member gets writes that need such packets.
    pub(super) async fn lose_large_packets(&mut self) -> Result<String, Error> {
        // The victim does not count towards the majority. With an outage, three members have none left.
        let mut outage = self.begin_outage(300).await?;
        let mut healthy = self.healthy(outage.as_ref());
        let (victim, name) = self.victim_among(&healthy).await;
        let what = format!("{name} loses all packets above {MTU} bytes");
        let what = self.announce_beside(what, outage.as_ref());

        self.proxy.change(|from, to| from == victim || to == victim, |faults| faults.mtu = Some(MTU));
        self.start_old_copy(outage.as_mut())?;
        let _writers = self.begin_writers(&healthy, ABOVE_MTU_BYTES, FAILURE_PAUSE);
        healthy.retain(|slot| *slot != victim);
        self.check_progress(&healthy, what, outage).await
    }

    /// Gives two followers uneven shares of the leader's link, fills it with large writes, and swaps the shares.
    pub(super) async fn share_unevenly(&mut self) -> Result<String, Error> {
        let mut outage = self.begin_outage(300).await?;
        let healthy = self.healthy(outage.as_ref());
        // The outage may have hit the leader.
        self.expect_progress(&healthy, outage.as_ref().map_or("no fault was active", |out| &out.what))
            .await?;
        let leader = self.leader().await.filter(|leader| healthy.contains(leader)).unwrap_or(healthy[0]);
        let mut followers = self.members.occupied();
        followers.retain(|slot| *slot != leader);
        let fast = followers.swap_remove(self.random.below(followers.len() as u64) as usize);
        let slow = *self.random.pick(&followers);
        let [large, small] = SHARES.map(|rate| rate / 1000);
        let [leader_name, fast_name, slow_name] = [leader, fast, slow].map(|slot| self.name(slot));
        let what = format!(
            "{leader_name}, the leader, sends large writes to {fast_name} at {large} kB/s and to {slow_name} at {small} \
             kB/s, and then the reverse"
        );
        let what = self.announce_beside(what, outage.as_ref());

        // Shards have no leases. With an outage, even a renewal may have to cross the small share.
        let mut lease = None;
        if outage.is_none() && !self.members.is_sharded() {
            let granted = HeldLease::grant(&self.members.slots[leader].client_address).await;
            lease = Some(granted.map_err(|status| self.no_progress(&healthy, &what, status.message()))?);
        }
        self.make_room_for_bursts()?;
        self.start_old_copy(outage.as_mut())?;
        let value_bytes = if outage.is_none() { FLOOD_BYTES } else { TRICKLE_BYTES };
        let writers = self.begin_writers(&[leader; FLOOD_WRITERS], value_bytes, Duration::ZERO);
        for order in [[fast, slow], [slow, fast]] {
            for (follower, rate) in order.into_iter().zip(SHARES) {
                let is_hit = |from, to| from == leader && to == follower;
                self.proxy.change(is_hit, |faults| faults.bytes_per_second = Some(rate));
            }
            self.wait(SHARE_TIME).await?;
            self.expect_progress(&healthy, &what).await?;
        }
        drop(writers);

        if let Some(lease) = lease {
            let is_alive = lease.is_alive().await;
            if !is_alive.map_err(|status| self.no_progress(&healthy, &what, status.message()))? {
                return Err(
                    ClusterError::LeaseLost { fault: what, ttl: TTL, interval: RENEWAL_INTERVAL }.into()
                );
            }
        }
        self.end_outage(outage).await?;
        Ok(what)
    }

    /// The members that are not out.
    fn healthy(&self, outage: Option<&Outage>) -> Vec<usize> {
        let mut slots = self.members.occupied();
        slots.retain(|slot| outage.is_none_or(|outage| outage.slot != *slot));
        slots
    }

    /// As [`Nemesis::victim`], but one of `slots`.
    async fn victim_among(&mut self, slots: &[usize]) -> (usize, String) {
        let (victim, name) = self.victim().await;
        if slots.contains(&victim) {
            return (victim, name);
        }
        let victim = *self.random.pick(slots);
        (victim, self.name(victim))
    }

    fn announce_beside(&self, what: String, outage: Option<&Outage>) -> String {
        self.announce(match outage {
            Some(outage) => format!("{what}, and {}", outage.what),
            None => what,
        })
    }

    async fn restart(&mut self, slot: usize) -> Result<(), Error> {
        self.members.process(slot).kill().await;
        self.members.start(slot).await
    }

    /// Starts a client of large writes at each of these members. Dropping the result stops them.
    fn begin_writers(&self, slots: &[usize], value_bytes: usize, pause: Duration) -> JoinSet<()> {
        let addresses = slots.iter().map(|slot| self.members.slots[*slot].client_address.clone());
        addresses.map(|address| write_forever(address, value_bytes, pause)).collect()
    }

    /// Whether these members are a majority of every group.
    fn is_majority(&self, slots: &[usize]) -> bool {
        let members = self.members.occupied().len();
        // A data group has three replicas, which may be on any members.
        if self.members.is_sharded() { slots.len() + 1 >= members } else { 2 * slots.len() > members }
    }

    /// Lets a fault last for some election timeouts, and ends the outage. If the `connected` members are a majority, they
    /// must first commit a write. Returns the description of the fault with that result.
    async fn check_progress(
        &mut self,
        connected: &[usize],
        mut what: String,
        outage: Option<Outage>,
    ) -> Result<String, Error> {
        let begun = Instant::now();
        self.wait_for_elections().await?;
        if self.is_majority(connected) {
            self.expect_progress(connected, &what).await?;
            what += &format!("; the majority serves writes after {} ms", begun.elapsed().as_millis());
        }
        self.end_outage(outage).await?;
        Ok(what)
    }

    /// Fails unless a member of this majority acknowledges a small write in time.
    pub(super) async fn expect_progress(&mut self, majority: &[usize], fault: &str) -> Result<(), Error> {
        let served = self.await_service(majority).await?;
        Ok(served.map_err(|last| self.no_progress(majority, fault, &last))?)
    }

    fn no_progress(&self, majority: &[usize], fault: &str, last: &str) -> ClusterError {
        let names: Vec<_> = majority.iter().map(|slot| self.name(*slot)).collect();
        ClusterError::NoProgress {
            majority: format!("[{}]", names.join(" ")),
            fault: fault.to_owned(),
            timeout: SERVICE_TIMEOUT,
            last: last.to_owned(),
        }
    }
}
