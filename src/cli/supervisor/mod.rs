//! Starts, watches and stops the member processes of `dkv up`, `dkv bench` and `dkv torture`.
//!
//! A [`Process`] keeps a member's command, so it can start the member again. A dkv member reports its startup as an
//! [`Event`] on standard output and exits when its standard input closes. The supervisor holds that pipe, so no dkv
//! member outlives it, even if the supervisor is killed.

mod engines;
mod event;
pub(crate) mod ports;
pub(crate) mod restart;

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::oneshot;
use tokio::time::timeout;

pub(crate) use self::engines::{Engines, WrongEngineCount};
pub(crate) use self::event::Event;

/// A failure of this machine, as opposed to a failure of a member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot find the path of this program: {0}")]
    CurrentExe(#[source] io::Error),
    #[error("cannot run {} to start member {name}: {source}", program.display())]
    Spawn { name: String, program: PathBuf, source: io::Error },
    #[error("cannot wait for the process of member {name}: {source}")]
    Wait { name: String, source: io::Error },
    #[error("no free ports at or above {first}")]
    NoFreePorts { first: u16 },
}

/// Returns the path of the running `dkv` binary.
pub(crate) fn current_exe() -> Result<PathBuf, Error> {
    std::env::current_exe().map_err(Error::CurrentExe)
}

/// The user's settings that members inherit. They tune a member, and do not affect its identity, addresses or TLS.
const INHERITED: &[&str] = &[
    "DKV_AUDIT_LOG",
    "DKV_AUDIT_REQUESTS",
    "DKV_AUTO_COMPACTION",
    "DKV_AUTO_COMPACTION_MODE",
    "DKV_AUTO_COMPACTION_RETENTION",
    "DKV_BACKUP_INTERVAL",
    "DKV_BACKUP_KEEP",
    "DKV_BACKUP_TO",
    "DKV_ELECTION_TIMEOUT",
    "DKV_GEO_USER_FILE",
    "DKV_HEARTBEAT_INTERVAL",
    "DKV_LOG_FORMAT",
    "DKV_LOG_LEVEL",
    "DKV_MAX_LEVEL",
    "DKV_QUOTA_BACKEND_BYTES",
    "DKV_RECORD",
    "DKV_RECORD_BYTES",
    "DKV_SNAPSHOT_COUNT",
    "DKV_WARNING_UNARY_REQUEST_DURATION",
    "DKV_WATCH_PROGRESS_NOTIFY_INTERVAL",
];

/// A command without the variables that the user's environment may hold for another server.
pub(crate) fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os() {
        let name = variable.to_string_lossy();
        let is_setting = name.starts_with("DKV_") || name.starts_with("ETCD_");
        // etcd needs this one to run on some processors.
        if is_setting && !INHERITED.contains(&&*name) && name != "ETCD_UNSUPPORTED_ARCH" {
            command.env_remove(&variable);
        }
    }
    command.env_remove("NOTIFY_SOCKET");
    command
}

/// The flags that every member needs. dkv and etcd use the same names for them.
pub(crate) struct MemberFlags<'a> {
    pub(crate) name: &'a str,
    pub(crate) client_url: &'a str,
    pub(crate) initial_cluster: &'a str,
    pub(crate) data_dir: &'a Path,
}

/// How a member's startup ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Startup {
    /// The member serves clients, and says so in this sentence.
    Serving { message: String },
    /// The member exited because it could not listen on this address.
    ListenFailed { address: String, status: ExitStatus },
    /// The member exited for another reason.
    Exited(ExitStatus),
}

/// A member's command and, while it runs, its process. Dropping it kills the process.
pub(crate) struct Process {
    name: String,
    command: Command,
    running: Option<Running>,
}

struct Running {
    child: Child,
    /// Held apart from the child, because `Child::wait` would close it and so stop the member.
    stdin: Option<ChildStdin>,
    /// The member's startup event. `None` once [`Process::startup`] has returned it.
    event: Option<oneshot::Receiver<Event>>,
    is_paused: bool,
}

impl Process {
    /// Prepares `program serve`. The program may be of release 0.1.0.
    pub(crate) fn dkv(program: &Path, flags: &MemberFlags<'_>) -> Process {
        let mut command = isolated(program);
        command.args(["serve", "--until-input-ends"]).env(Event::VARIABLE, "1");
        Process::new(command, flags)
    }

    /// Prepares a member of etcd. It reports no startup event and ignores its standard input.
    pub(crate) fn etcd(program: &Path, flags: &MemberFlags<'_>) -> Process {
        Process::new(isolated(program), flags)
    }

    /// Prepares `program bench floor`. It reports no startup event.
    pub(crate) fn floor(program: &Path, name: &str, port: u16) -> Process {
        let mut command = isolated(program);
        command.args(["bench", "floor", "--port", &port.to_string()]);
        Process::piped(command, name)
    }

    fn new(mut command: Command, flags: &MemberFlags<'_>) -> Process {
        command.args(["--name", flags.name, "--listen-client-urls", flags.client_url]);
        command.args(["--initial-cluster", flags.initial_cluster]);
        command.args([OsStr::new("--data-dir"), flags.data_dir.as_os_str()]);
        Process::piped(command, flags.name)
    }

    fn piped(mut command: Command, name: &str) -> Process {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        Process { name: name.to_owned(), command, running: None }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The command, to which the caller may add flags, variables and a standard error.
    pub(crate) fn command(&mut self) -> &mut Command {
        &mut self.command
    }

    /// Whether the process was started and its exit has not been observed.
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The id of the process while it runs.
    pub(crate) fn id(&self) -> Option<u32> {
        self.running.as_ref()?.child.id()
    }

    /// Starts the process without waiting for it.
    pub(crate) fn start(&mut self) -> Result<(), Error> {
        let mut child = self.command.spawn().map_err(|source| Error::Spawn {
            name: self.name.clone(),
            program: self.command.as_std().get_program().into(),
            source,
        })?;
        let (sender, event) = oneshot::channel();
        tokio::spawn(event::read(child.stdout.take().expect("standard output is piped"), sender));
        let stdin = child.stdin.take();
        self.running = Some(Running { child, stdin, event: Some(event), is_paused: false });
        Ok(())
    }

    /// Waits until a started dkv member serves clients or exits. Returns `None` if no startup is in progress.
    pub(crate) async fn startup(&mut self) -> Result<Option<Startup>, Error> {
        let Some(running) = &mut self.running else { return Ok(None) };
        let Some(event) = &mut running.event else { return Ok(None) };
        let event = event.await;
        running.event = None;
        Ok(match event {
            Ok(Event::Serving { message }) => Some(Startup::Serving { message }),
            Ok(Event::ListenFailed { address }) => {
                self.wait().await?.map(|status| Startup::ListenFailed { address, status })
            }
            Err(_) => self.wait().await?.map(Startup::Exited),
        })
    }

    /// Waits until the process exits on its own. Returns `None` if it is not running.
    pub(crate) async fn wait(&mut self) -> Result<Option<ExitStatus>, Error> {
        let Some(running) = &mut self.running else { return Ok(None) };
        let status = running.child.wait().await;
        self.running = None;
        status.map(Some).map_err(|source| Error::Wait { name: self.name.clone(), source })
    }

    /// Returns the exit status if the process has exited since the last call.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.running.as_mut()?.child.try_wait().ok().flatten()?;
        self.running = None;
        Some(status)
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) async fn kill(&mut self) {
        if let Some(mut running) = self.running.take() {
            // This fails only if the process has already exited.
            running.child.kill().await.ok();
        }
    }

    /// Closes a dkv member's standard input and waits for its exit. Kills it after `grace`.
    pub(crate) async fn stop(&mut self, grace: Duration) {
        self.resume();
        if let Some(running) = &mut self.running {
            running.stdin = None;
            timeout(grace, running.child.wait()).await.ok();
        }
        self.kill().await;
    }

    /// Sends SIGSTOP.
    pub(crate) fn pause(&mut self) {
        self.set_paused(true, Signal::SIGSTOP);
    }

    /// Sends SIGCONT if the process is paused.
    pub(crate) fn resume(&mut self) {
        self.set_paused(false, Signal::SIGCONT);
    }

    fn set_paused(&mut self, is_paused: bool, signal: Signal) {
        if let Some(running) = &mut self.running
            && std::mem::replace(&mut running.is_paused, is_paused) != is_paused
            && let Some(id) = running.child.id()
        {
            // If the process has exited, the next `wait` or `try_wait` reports that.
            kill(Pid::from_raw(id.cast_signed()), signal).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shell script in place of a member.
    pub(crate) fn script(text: &str) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", text, "member"]);
        let flags = MemberFlags { name: "n1", client_url: "", initial_cluster: "", data_dir: Path::new("") };
        Process::new(command, &flags)
    }

    async fn startup_of(text: &str) -> Startup {
        let mut process = script(text);
        process.start().expect("sh exists");
        process.startup().await.expect("the process is a child").expect("the process was started")
    }

    #[tokio::test]
    async fn a_startup_ends_with_an_event_or_an_exit() {
        let serving = startup_of(r#"echo noise; echo '{"event":"serving","message":"ready"}'; read _"#).await;
        assert_eq!(serving, Startup::Serving { message: "ready".to_owned() });
        let failed = startup_of(r#"echo '{"event":"listen_failed","address":"a:1"}'; exit 1"#).await;
        assert!(matches!(&failed, Startup::ListenFailed { address, .. } if address == "a:1"), "{failed:?}");
        let exited = startup_of("exit 7").await;
        assert!(matches!(exited, Startup::Exited(status) if status.code() == Some(7)), "{exited:?}");
    }

    /// Otherwise torture could not tell whether a removed member exits on its own.
    #[tokio::test]
    async fn waiting_leaves_standard_input_open() {
        let mut process = script("read _");
        process.start().expect("sh exists");
        assert!(timeout(Duration::ZERO, process.wait()).await.is_err());
        assert!(process.running.as_ref().is_some_and(|running| running.stdin.is_some()));
        process.pause();
        process.stop(Duration::MAX).await;
        assert!(!process.is_running());
    }
}
