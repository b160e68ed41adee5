//! Stops one thread of a member while its other threads run, as a hung disk does. It needs `ptrace` on Linux.

#[cfg(not(target_os = "linux"))]
pub(super) use self::elsewhere::{StoppedThread, can_stop};
#[cfg(target_os = "linux")]
pub(super) use self::linux::{StoppedThread, can_stop};

#[cfg(target_os = "linux")]
mod linux {
    use std::fs;
    use std::process::{Command, Stdio};

    use nix::sys::ptrace::{self, Options};
    use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
    use nix::unistd::Pid;

    /// Whether this process may trace its children.
    pub(in crate::lab::torture) fn can_stop() -> bool {
        let Ok(mut child) = Command::new("cat").stdin(Stdio::piped()).spawn() else { return false };
        let is_allowed = ptrace::seize(Pid::from_raw(child.id().cast_signed()), Options::empty()).is_ok();
        child.kill().and_then(|()| child.wait()).is_ok() && is_allowed
    }

    /// A thread that stays stopped until this is dropped. The thread that made it must drop it.
    pub(in crate::lab::torture) struct StoppedThread(Pid);

    impl StoppedThread {
        /// Stops the thread with this name in a child process. Returns `None` if it has no such thread, or if
        /// `ptrace` is refused.
        pub(in crate::lab::torture) fn stop(process: u32, name: &str) -> Option<StoppedThread> {
            let mut tasks = fs::read_dir(format!("/proc/{process}/task")).ok()?.flatten();
            let task = tasks.find(|task| {
                fs::read_to_string(task.path().join("comm")).is_ok_and(|found| found.trim_end() == name)
            })?;
            let id = Pid::from_raw(task.file_name().to_str()?.parse().ok()?);
            ptrace::seize(id, Options::empty()).ok()?;
            ptrace::interrupt(id).ok();
            Some(StoppedThread(id))
        }
    }

    impl Drop for StoppedThread {
        fn drop(&mut self) {
            // Only a thread that has stopped can be released. If it has exited, waiting reaps it.
            let signal = match waitpid(self.0, Some(WaitPidFlag::__WALL)) {
                Ok(WaitStatus::Stopped(_, signal)) => Some(signal),
                _ => None,
            };
            ptrace::detach(self.0, signal).ok();
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod elsewhere {
    pub(in crate::lab::torture) fn can_stop() -> bool {
        false
    }

    /// No thread can be stopped on this system.
    pub(in crate::lab::torture) enum StoppedThread {}

    impl StoppedThread {
        pub(in crate::lab::torture) fn stop(_process: u32, _name: &str) -> Option<StoppedThread> {
            None
        }
    }
}
