//! The handle of an embedded member, and the thread behind it.
//!
//! The handle and the thread share only channels, so the member never depends on the caller's runtime. The thread
//! publishes its outcome last, when the ports and the data directory are free.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};

use super::client::Client;
use super::config::Config;
use super::directory;
use super::error::{Error, ErrorKind, ServeError};
use super::plan::Plan;
use super::server::{Server, Stop};
use crate::server::node::runtime;
use crate::server::threads::{self, Panic, Supervisor};

/// How long a stopped member waits for its other threads, which a stalled disk may block.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_POLL: Duration = Duration::from_millis(5);

/// A running member.
///
/// Dropping it stops the member without a transfer of leadership, and blocks until its ports and its data directory are
/// free. That loses no acknowledged write.
#[derive(Debug)]
#[must_use = "dropping a member stops it"]
pub struct Member {
    access: Access,
    thread: MemberThread,
}

/// How a member that has started is reached.
#[derive(Clone, Debug)]
struct Access {
    client_url: String,
    peer_url: String,
    client: Client,
}

/// The member's thread. Dropping this stops the thread, and waits for it.
#[derive(Debug)]
struct MemberThread {
    state: watch::Receiver<State>,
    stop: Option<oneshot::Sender<Stop>>,
    handle: Option<JoinHandle<()>>,
}

/// What the thread has reported. Each field is set at most once.
#[derive(Clone, Debug, Default)]
struct State {
    access: Option<Access>,
    is_ready: bool,
    outcome: Option<Result<(), Error>>,
}

impl Member {
    pub(super) async fn start(config: Config) -> Result<Member, Error> {
        let (report, state) = watch::channel(State::default());
        let (stop, stopped) = oneshot::channel();
        let handle = threads::spawn_with_large_stack("member", move || {
            // Making the plan starts the first threads.
            let supervisor = Supervisor::of_this_thread();
            let plan = Plan::new(config).map_err(|error| Error::new(ErrorKind::Config, error));
            let outcome = plan.and_then(|plan| run(plan, &supervisor, &report, stopped));
            report.send_modify(|state| state.outcome = Some(outcome));
        });
        let handle = handle.map_err(|error| Error::new(ErrorKind::Other, error))?;
        // This exists before the first wait, so that a cancelled start stops the thread.
        let thread = MemberThread { state, stop: Some(stop), handle: Some(handle) };
        let state = thread.wait_for(|state| state.access.is_some()).await?;
        let access = state.access.expect("only a failure ends a member that was not asked to stop");
        Ok(Member { access, thread })
    }

    /// A client that reaches this member within the process. Wait until the member is [ready](Member::ready), or the
    /// first requests may fail for lack of a leader.
    #[must_use]
    pub fn client(&self) -> Client {
        self.access.client.clone()
    }

    /// The first advertised client URL, such as `http://127.0.0.1:41623`. It has the actual port in place of port 0.
    #[must_use]
    pub fn client_url(&self) -> &str {
        &self.access.client_url
    }

    /// The advertised peer URL, through which other members can [join](super::Builder::join).
    #[must_use]
    pub fn peer_url(&self) -> &str {
        &self.access.peer_url
    }

    /// Waits until the member has reached a quorum and caught up, for the first time since its start. This has no
    /// timeout, so start a quorum of a cluster's members first.
    ///
    /// # Errors
    /// The member has stopped by itself.
    pub async fn ready(&self) -> Result<(), Error> {
        self.thread.wait_for(|state| state.is_ready).await.map(drop)
    }

    /// Waits until the member stops by itself, for example because its disk failed, it was removed, or one of its
    /// threads panicked.
    pub async fn failed(&self) -> Error {
        self.thread
            .wait_for(|_| false)
            .await
            .expect_err("only a failure ends a member that was not asked to stop")
    }

    /// Transfers leadership, answers open requests and stops. The ports and the data directory are then free.
    ///
    /// # Errors
    /// The member had stopped by itself, or the directory is still in use after 30 seconds.
    pub async fn stop(mut self) -> Result<(), Error> {
        if let Some(stop) = self.thread.stop.take() {
            stop.send(Stop::Graceful).ok();
        }
        self.thread.wait_for(|_| false).await.map(drop)
    }
}

impl MemberThread {
    /// Waits until `holds` is true or the member has ended.
    async fn wait_for(&self, holds: fn(&State) -> bool) -> Result<State, Error> {
        let mut states = self.state.clone();
        let state = states.wait_for(|state| state.outcome.is_some() || holds(state)).await;
        let state = state.map_err(|_| Error::new(ErrorKind::Panicked, Panic::unseen()))?;
        state.outcome.clone().transpose()?;
        Ok(state.clone())
    }
}

impl Drop for MemberThread {
    fn drop(&mut self) {
        // The thread takes a closed channel for a request to stop at once.
        drop(self.stop.take());
        if let Some(handle) = self.handle.take() {
            // A drop cannot report a panic. `Member::stop` and `Member::failed` do.
            drop(handle.join());
        }
    }
}

/// The body of the member's thread.
fn run(
    plan: Plan,
    supervisor: &Supervisor,
    report: &watch::Sender<State>,
    mut stop: oneshot::Receiver<Stop>,
) -> Result<(), Error> {
    plan.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let client_url = plan.clients.advertised[0].to_string();
    let peer_url = plan.settings.note.told.clone();
    let path = plan.settings.directory.clone();
    let mut holders = vec![plan.links.holders()];
    let mut has_locked = false;
    // The box keeps a debug build from copying this large future through every frame.
    let serve = Box::pin(async {
        let note_lock = |directory| {
            has_locked = true;
            directory
        };
        let start = Server::start(plan, note_lock, watch::Sender::default());
        let server = tokio::select! {
            started = start => started?.with_own_task(),
            _ = &mut stop => return Ok(()),
        };
        tracing::info!("{} {}", server.name(), server.describe());
        holders.push(server.running_workers());
        let access = Access { client_url, peer_url, client: Client::new(server.open_pipe()) };
        report.send_modify(|state| state.access = Some(access));
        let ready = server.ready();
        let report = report.clone();
        tokio::spawn(async move {
            ready.await;
            report.send_modify(|state| state.is_ready = true);
        });
        server.run(async { stop.await.unwrap_or(Stop::Immediate) }).await
    });
    let runtime = runtime::new().map_err(|error| Error::new(ErrorKind::Other, error))?;
    let outcome: Result<(), ServeError> = runtime::run(runtime, async { supervisor.run(serve).await? });
    let outcome = outcome.map_err(|error| Error::new(error.kind(), error));
    let released = await_release(|| {
        holders.iter().any(|holder| holder.strong_count() > 0) || (has_locked && directory::is_locked(&path))
    });
    outcome.and(released)
}

fn await_release(is_in_use: impl Fn() -> bool) -> Result<(), Error> {
    let begun = Instant::now();
    while is_in_use() {
        if begun.elapsed() > RELEASE_TIMEOUT {
            let message =
                "the member has stopped, but its data directory is still in use: check for a stalled disk";
            return Err(Error::new(ErrorKind::Locked, message));
        }
        thread::sleep(RELEASE_POLL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{env, fs, process};

    use super::*;
    use crate::server::embed::Builder;

    #[test]
    fn a_stop_waits_for_every_thread_that_holds_the_peer_ports() {
        let directory = env::temp_dir().join(format!("dkv-embed-holders-{}", process::id()));
        let plan = Plan::new(Builder::new(&directory).parse().expect("the flags are valid"));
        let plan = plan.expect("the settings are valid");
        let links = plan.links.clone();
        let (report, state) = watch::channel(State::default());
        let (stop, stopped) = oneshot::channel();
        let member = thread::spawn(move || run(plan, &Supervisor::of_this_thread(), &report, stopped));
        while !state.borrow().is_ready {
            assert!(!member.is_finished(), "the member has not started");
            thread::sleep(RELEASE_POLL);
        }
        drop(stop);
        while directory::is_locked(&directory) {
            thread::sleep(RELEASE_POLL);
        }
        thread::sleep(40 * RELEASE_POLL);
        assert!(!member.is_finished(), "the stop has ended while another thread holds the links");
        drop(links);
        member.join().expect("it does not panic").expect("it stops");
        fs::remove_dir_all(directory).expect("it is free");
    }
}
