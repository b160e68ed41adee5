//! Takes one member out beside a [partial failure](super::partial) of the network, so that a quorum needs the other ones.
//!
//! The member is down, its disk hangs, or an old copy of its data directory runs in its place. The copy has its own client
//! port, because a stale member may serve stale reads until a peer refuses it. It may exit at any time.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tokio::net::TcpSocket;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::churn::RETRY_PAUSE;
use super::error::{ClusterError, Error, HarnessError};
use super::files::remove_data;
use super::members::{ELECTION_MS, reserve_port};
use super::nemesis::Nemesis;
use super::service::SHARDED_KEYS;
use super::thread::StoppedThread;
use crate::cli::supervisor::Process;
use crate::lab::proxy::Dials;

/// How long a member runs after its directory was copied. Every peer must meet it meanwhile, because a peer that knows
/// only the copied incarnation rightly admits the copy.
const AGING: Duration = Duration::from_millis(4 * ELECTION_MS);

/// How long an old copy gets to complete a quorum: enough for new connections and some elections.
const STALE_QUORUM_TIME: Duration = Duration::from_millis(10 * ELECTION_MS);

/// A member that is out. Dropping this releases its disk or kills its copy, whose directory then stays as evidence.
pub(super) struct Outage {
    pub(super) slot: usize,
    pub(super) what: String,
    cause: Cause,
}

enum Cause {
    Down,
    HungDisk { _log: StoppedThread },
    OldCopy(Box<OldCopy>),
}

struct OldCopy {
    process: Process,
    directory: PathBuf,
    /// A copy that cannot dial is not refused at its start. Its peers must refuse it on the connections that they open.
    dials: Dials,
    _client_port: TcpSocket,
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

impl Nemesis<'_> {
    /// Takes a random member out, this many times in a thousand. An old copy waits for [`Nemesis::start_old_copy`].
    pub(super) async fn begin_outage(&mut self, permille: u64) -> Result<Option<Outage>, Error> {
        if !self.random.chance(permille) {
            return Ok(None);
        }
        let slot = self.random_member();
        let (cause, how) = match self.random.below(6) {
            0 => (Cause::Down, "is down"),
            1 | 2 => match self.members.process(slot).id().and_then(|id| StoppedThread::stop(id, "log")) {
                Some(log) => (Cause::HungDisk { _log: log }, "has a hung disk"),
                None => (Cause::Down, "is down, because its log thread could not be stopped"),
            },
            3 => (self.copy_member(slot, Dials::Succeed).await?, "starts from an old copy"),
            _ => (self.copy_member(slot, Dials::Hang).await?, "starts from an old copy that cannot dial"),
        };
        if !matches!(cause, Cause::HungDisk { .. }) {
            self.members.process(slot).kill().await;
        }
        Ok(Some(Outage { slot, what: format!("{} {how}", self.name(slot)), cause }))
    }

    /// Copies a member's directory, and lets the member go on until that copy is stale.
    async fn copy_member(&mut self, slot: usize, dials: Dials) -> Result<Cause, Error> {
        self.members.process(slot).kill().await;
        let original = self.members.data_dir(slot);
        let directory = self.members.old_copy_dir(slot);
        let target = directory.clone();
        // The proxy runs on this thread, and must not wait for the copy.
        let copied = spawn_blocking(move || copy_directory(&original, &target)).await;
        copied.expect("the copy does not panic").map_err(HarnessError::write(&directory))?;

        self.members.start(slot).await?;
        self.expect_progress(&self.members.occupied(), "no fault was active").await?;
        // The end of the run must not cut this short.
        sleep(AGING).await;

        let (port, client_address) = reserve_port().map_err(HarnessError::Port)?;
        let release = self.members.slots[slot].release;
        let process = self.members.prepare(slot, release, &directory, &client_address.to_string())?;
        Ok(Cause::OldCopy(Box::new(OldCopy { process, directory, dials, _client_port: port })))
    }

    /// Starts the old copy, if the outage has one.
    pub(super) fn start_old_copy(&self, outage: Option<&mut Outage>) -> Result<(), Error> {
        let Some(Outage { slot, cause: Cause::OldCopy(copy), .. }) = outage else { return Ok(()) };
        if copy.dials != Dials::Succeed {
            self.proxy.change(|from, _| from == *slot, |faults| faults.dials = copy.dials);
            // The peers must be able to reach the copy, whichever other dials fail.
            self.proxy.change(|_, to| to == *slot, |faults| faults.dials = Dials::Succeed);
        }
        Ok(copy.process.start()?)
    }

    /// Ends an outage. The caller restarts the member. An old copy that still runs must first fail to complete a quorum.
    pub(super) async fn end_outage(&mut self, outage: Option<Outage>) -> Result<(), Error> {
        let Some(Outage { slot, cause: Cause::OldCopy(mut copy), .. }) = outage else { return Ok(()) };
        if copy.process.try_wait().is_none() {
            // Another fault could hide that the copy counts in a quorum.
            self.proxy.heal();
            self.proxy.change(|from, _| from == slot, |faults| faults.dials = copy.dials);
            self.expect_no_quorum_with(slot).await?;
        }
        copy.process.kill().await;
        remove_data(&copy.directory);
        Ok(())
    }

    /// Isolates members until the others are one short of a quorum without `stale`. No write may then commit.
    async fn expect_no_quorum_with(&mut self, stale: usize) -> Result<(), Error> {
        let mut isolated = self.members.occupied();
        // Any two members of a sharded cluster may be a quorum of some group.
        let count = if self.members.is_sharded() { 1 } else { isolated.len() / 2 };
        isolated.retain(|slot| *slot != stale);
        let mut kept = Vec::new();
        for _ in 0..count {
            kept.push(isolated.swap_remove(self.random.below(isolated.len() as u64) as usize));
        }
        isolated.into_iter().for_each(|slot| self.cut_off(slot));

        let end = Instant::now() + STALE_QUORUM_TIME;
        while Instant::now() < end {
            let slot = *self.random.pick(&kept);
            let key = self.random.below(SHARDED_KEYS as u64) as usize;
            if self.probe(slot, key).await.is_ok() {
                return Err(
                    ClusterError::StaleQuorum { name: self.name(slot), stale: self.name(stale) }.into()
                );
            }
            self.members.check()?;
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}
