//! The handle of an embedded member, and the thread behind it.
//!
//! The handle and the thread share only channels, so the member never depends on the caller's runtime. The thread
//! publishes its outcome last, when the ports and the data directory are free.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};

use super::config::Config;
use super::directory;
use super::error::{Error, ErrorKind, ServeError};
use super::plan::Plan;
use super::server::{Server, Stop};
use crate::node::runtime;
use crate::threads::{self, Panic, Supervisor};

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
    urls: Urls,
    state: watch::Receiver<State>,
    stop: Option<oneshot::Sender<Stop>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Debug, Default)]
struct Urls {
    client: String,
    peer: String,
}

/// What the thread has reported. Each field is set at most once.
#[derive(Clone, Debug, Default)]
struct State {
    urls: Option<Urls>,
    is_ready: bool,
    outcome: Option<Result<(), Error>>,
}

impl Member {
    pub(super) async fn start(config: Config) -> Result<Member, Error> {
        let (report, state) = watch::channel(State::default());
        let (stop, stopped) = oneshot::channel();
        let thread = threads::spawn_with_large_stack("member", move || {
            // Making the plan starts the first threads.
            let supervisor = Supervisor::of_this_thread();
            let plan = Plan::new(config).map_err(|error| Error::new(ErrorKind::Config, error));
            let outcome = plan.and_then(|plan| run(plan, &supervisor, &report, stopped));
            report.send_modify(|state| state.outcome = Some(outcome));
        });
        let thread = thread.map_err(|error| Error::new(ErrorKind::Other, error))?;
        // The handle exists before the first wait, so that a cancelled start stops the thread.
        let mut member = Member { urls: Urls::default(), state, stop: Some(stop), thread: Some(thread) };
        let state = member.wait_for(|state| state.urls.is_some()).await?;
        member.urls = state.urls.expect("only a failure ends a member that was not asked to stop");
        Ok(member)
    }

    /// The first advertised client URL, such as `http://127.0.0.1:41623`. It has the actual port in place of port 0.
    #[must_use]
    pub fn client_url(&self) -> &str {
        &self.urls.client
    }

    /// The advertised peer URL, through which other members can [join](super::Builder::join).
    #[must_use]
    pub fn peer_url(&self) -> &str {
        &self.urls.peer
    }

    /// Waits until the member has reached a quorum and caught up, for the first time since its start. This has no
    /// timeout, so start a quorum of a cluster's members first.
    ///
    /// # Errors
    /// The member has stopped by itself.
    pub async fn ready(&self) -> Result<(), Error> {
        self.wait_for(|state| state.is_ready).await.map(drop)
    }

    /// Waits until the member stops by itself, for example because its disk failed, it was removed, or one of its
    /// threads panicked.
    pub async fn failed(&self) -> Error {
        self.wait_for(|_| false).await.expect_err("only a failure ends a member that was not asked to stop")
    }

    /// Transfers leadership, answers open requests and stops. The ports and the data directory are then free.
    ///
    /// # Errors
    /// The member had stopped by itself, or the directory is still in use after 30 seconds.
    pub async fn stop(mut self) -> Result<(), Error> {
        if let Some(stop) = self.stop.take() {
            stop.send(Stop::Graceful).ok();
        }
        self.wait_for(|_| false).await.map(drop)
    }

    /// Waits until `holds` is true or the member has ended.
    async fn wait_for(&self, holds: fn(&State) -> bool) -> Result<State, Error> {
        let mut states = self.state.clone();
        let state = states.wait_for(|state| state.outcome.is_some() || holds(state)).await;
        let state = state.map_err(|_| Error::new(ErrorKind::Panicked, Panic::unseen()))?;
        state.outcome.clone().transpose()?;
        Ok(state.clone())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.stop.take());
        drop(self.thread.take().map(JoinHandle::join));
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
    let urls = Urls { client: plan.clients.advertised[0].to_string(), peer: plan.settings.note.told.clone() };
    let path = plan.settings.directory.clone();
    let mut holders = vec![plan.links.holders()];
    let mut has_locked = false;
    let serve = async {
        let start = Server::start(plan, |directory| {
            has_locked = true;
            directory
        });
        let server = tokio::select! {
            started = start => started?.with_own_task(),
            _ = &mut stop => return Ok(()),
        };
        tracing::info!("{} {}", server.name(), server.describe());
        holders.push(server.running_workers());
        report.send_modify(|state| state.urls = Some(urls));
        let ready = server.ready();
        let report = report.clone();
        tokio::spawn(async move {
            ready.await;
            report.send_modify(|state| state.is_ready = true);
        });
        server.run(async { stop.await.unwrap_or(Stop::Immediate) }).await
    };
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
    use crate::embed::Builder;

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
