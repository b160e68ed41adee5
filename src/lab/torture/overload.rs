//! Faults that make a cluster slow: slow disks, thin links and bursts of large writes. It must still serve.

use std::convert::Infallible;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::error::{ClusterError, Error, HarnessError};
use super::nemesis::Nemesis;
use super::requests::{endpoint, execute};
use super::service::SERVICE_TIMEOUT;
use super::thread::StoppedThread;
use crate::core::raft::Bytes;
use crate::lab::proxy::LinkFaults;
use crate::sim::history::{Call, Step};

/// How long a log thread runs between two stops. A sync on a healthy disk fits into that.
const RUN_TIME: Duration = Duration::from_millis(30);

/// The writes of a burst, and the size of each.
const BURST_WRITES: usize = 48;
const BURST_WRITE_BYTES: usize = 128 << 10;

/// Stops the log threads of these processes again and again, so that each write waits for up to `sync`.
async fn slow_down_logs(processes: Vec<u32>, sync: Duration) -> Infallible {
    loop {
        let stopped: Vec<_> = processes.iter().map(|id| StoppedThread::stop(*id, "log")).collect();
        sleep(sync).await;
        drop(stopped);
        sleep(RUN_TIME).await;
    }
}

/// A write whose compare never holds. Its entry fills the log and the links, and changes nothing that the checks follow.
pub(super) fn large_write(key: &str, value_bytes: usize) -> Call {
    let key = Bytes::from(key.as_bytes());
    let value = Bytes::from(vec![b'v'; value_bytes]);
    let compares = vec![(key.clone(), Some(key.clone()))];
    Call::Write { compares, then: vec![Step::Put(key, value)], otherwise: Vec::new() }
}

/// Sends all writes of a burst at once. Dropping the result cancels them.
fn begin_burst(address: &str) -> JoinSet<()> {
    let call = large_write("burst", BURST_WRITE_BYTES);
    let channel = endpoint(address).connect_lazy();
    let write = |_| {
        let channel = channel.clone();
        let call = call.clone();
        // The member may refuse a part of the burst.
        async move { drop(execute(channel, &call).await) }
    };
    (0..BURST_WRITES).map(write).collect()
}

impl Nemesis<'_> {
    /// Makes the log of every member slow.
    pub(super) async fn slow_down_disks(&mut self) -> Result<String, Error> {
        let sync = self.between(200, 1500);
        let what = self.announce(format!("all members take up to {} ms for a write", sync.as_millis()));
        let occupied = self.members.occupied().into_iter();
        let processes = occupied.filter_map(|slot| self.members.process(slot).id()).collect();
        tokio::select! {
            never = slow_down_logs(processes, sync) => match never {},
            served = self.expect_service(&what) => served?,
        }
        Ok(what)
    }

    /// Limits the rate of all links, and sends a burst that takes them many seconds.
    pub(super) async fn thin_links(&mut self) -> Result<String, Error> {
        let kilobytes = self.random.between(300, 1500);
        let (victim, name) = self.victim().await;
        let what =
            self.announce(format!("links carry {kilobytes} kB/s, and {name} gets a burst of large writes"));
        let thin = LinkFaults { bytes_per_second: Some(1000 * kilobytes), ..LinkFaults::default() };
        self.proxy.set(|_, _| Some(thin));
        self.make_room_for_bursts()?;
        let _burst = begin_burst(&self.members.slots[victim].client_address);
        self.expect_service(&what).await?;
        Ok(what)
    }

    /// Sends a burst to every member.
    pub(super) async fn send_bursts(&mut self) -> Result<String, Error> {
        let what = self.announce("every member gets a burst of large writes".to_owned());
        self.make_room_for_bursts()?;
        let occupied = self.members.occupied().into_iter();
        let _bursts: Vec<_> =
            occupied.map(|slot| begin_burst(&self.members.slots[slot].client_address)).collect();
        self.expect_service(&what).await?;
        Ok(what)
    }

    pub(super) fn make_room_for_bursts(&self) -> Result<(), HarnessError> {
        let Some(disk) = self.disk else { return Ok(()) };
        disk.grow_for_bursts().map_err(HarnessError::write(&disk.path))
    }

    /// Lets a fault last for some election timeouts. Some member must then acknowledge a small write.
    async fn expect_service(&mut self, what: &str) -> Result<(), Error> {
        self.wait_for_elections().await?;
        let Err(last) = self.await_service(&self.members.occupied()).await? else { return Ok(()) };
        Err(ClusterError::NoService { fault: what.to_owned(), timeout: SERVICE_TIMEOUT, last }.into())
    }
}
