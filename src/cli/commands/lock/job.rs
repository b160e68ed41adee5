//! The command that runs under a lock, with all processes that it starts.
//!
//! A process group of its own would cut the command off from the terminal. So this process adopts the command's
//! orphans, and finds its descendants in `/proc`.

use std::collections::BTreeMap;
use std::pin::pin;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpgrp, tcgetpgrp};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::signals::Signals;
use crate::cli::output::FAILED;

/// How long processes get to disappear after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Job {
    command: Pid,
    /// Children from before an `exec` of this program, such as the `tee` of a script's log.
    inherited: Vec<Pid>,
    exits: unix::Signal,
    /// The time between SIGTERM and SIGKILL.
    grace: Duration,
}

impl Job {
    pub(super) fn start(command: &mut Command, grace: Duration) -> io::Result<Job> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(true)?;
        let exits = unix::signal(SignalKind::child())?;
        let inherited = descendants(&[])?;
        let command = Pid::from_raw(command.spawn()?.id().cast_signed());
        Ok(Job { command, inherited, exits, grace })
    }

    /// Passes signals on, and returns the command's status. If `lost` ends first, stops the command.
    pub(super) async fn supervise(
        mut self,
        signals: &mut Signals,
        lost: impl Future<Output = ExitCode>,
    ) -> io::Result<ExitCode> {
        let mut lost = pin!(lost);
        let mut was_signalled = false;
        let status = loop {
            tokio::select! {
                biased;
                status = &mut lost => break status,
                signal = signals.next() => {
                    was_signalled = true;
                    if !is_from_keyboard(signal) {
                        self.send(Some(signal))?;
                    }
                }
                _ = self.exits.recv() => match self.reap() {
                    // An interrupted shell leaves its children running.
                    Some(status) if was_signalled => break status,
                    Some(status) => return Ok(status),
                    None => {}
                },
            }
        };
        self.stop().await?;
        Ok(status)
    }

    async fn stop(&self) -> io::Result<()> {
        let kill_at = Instant::now() + self.grace;
        let mut left = self.send(Some(Signal::SIGTERM))?;
        while let Some(process) = left.first() {
            if Instant::now() > kill_at + KILL_TIMEOUT {
                return Err(io::Error::other(format!(
                    "cannot stop process {process}: it runs without the lock"
                )));
            }
            sleep(POLL_INTERVAL).await;
            self.reap();
            left = self.send((Instant::now() >= kill_at).then_some(Signal::SIGKILL))?;
        }
        Ok(())
    }

    /// Signals all processes of the command, and returns them.
    fn send(&self, signal: Option<Signal>) -> io::Result<Vec<Pid>> {
        let processes = descendants(&self.inherited)?;
        for process in &processes {
            // It may have ended meanwhile. `stop` reports one that stays.
            _ = kill(*process, signal);
        }
        Ok(processes)
    }

    /// Collects the children that have ended. If the command is one, returns its status as a shell would.
    fn reap(&self) -> Option<ExitCode> {
        let mut status = None;
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(child, code)) if child == self.command => status = Some(code),
                Ok(WaitStatus::Signaled(child, signal, _)) if child == self.command => {
                    status = Some(128 + signal as i32);
                }
                Ok(WaitStatus::StillAlive) => break,
                Ok(_) => {}
                // No child is left, or one has died of a signal without a name.
                Err(_) => {
                    status = status.or(kill(self.command, None).is_err().then_some(FAILED.into()));
                    break;
                }
            }
        }
        status.map(|code| ExitCode::from(u8::try_from(code).unwrap_or(FAILED)))
    }
}

/// The terminal sends these to the command too. Many programs skip their cleanup at a second Ctrl-C.
fn is_from_keyboard(signal: Signal) -> bool {
    matches!(signal, Signal::SIGINT | Signal::SIGQUIT) && tcgetpgrp(io::stdin()) == Ok(getpgrp())
}

/// The descendants of this process, parents first, without those of `excluded`.
fn descendants(excluded: &[Pid]) -> io::Result<Vec<Pid>> {
    let entries = fs::read_dir("/proc")?.flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw));
    let mut children = BTreeMap::<_, Vec<Pid>>::new();
    for process in processes.filter(|process| !excluded.contains(process)) {
        children.entry(parent(process)).or_default().push(process);
    }
    let mut found = Vec::new();
    let mut pending = vec![Pid::this()];
    while let Some(process) = pending.pop() {
        let own = children.remove(&Some(process)).unwrap_or_default();
        found.extend(&own);
        pending.extend(own);
    }
    Ok(found)
}

fn parent(process: Pid) -> Option<Pid> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The state and the parent follow the name, which may contain any character.
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(1)?.parse().ok().map(Pid::from_raw)
}
