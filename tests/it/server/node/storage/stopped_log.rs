//! Stops the log's thread of a real member while it waits for work. It then hangs outside any operation of the disk.

use std::fs;

use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use crate::kit::programs::skip;
use crate::kit::{Cluster, eventually};

/// A thread of a child process, which stays stopped until this is dropped.
struct Stopped(Pid);

impl Stopped {
    /// Returns `None` if this process may not trace others.
    fn new(process: u32, name: &str) -> Option<Stopped> {
        let tasks = fs::read_dir(format!("/proc/{process}/task")).expect("the process runs").flatten();
        let has_name = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("comm")).is_ok_and(|found| found.trim_end() == name)
        };
        let task = tasks.into_iter().find(has_name).expect("the thread exists");
        let id = Pid::from_raw(task.file_name().to_string_lossy().parse().expect("the name is a number"));
        ptrace::seize(id, Options::empty()).ok()?;
        ptrace::interrupt(id).expect("the thread is traced");
        waitpid(id, Some(WaitPidFlag::__WALL)).expect("the thread stops");
        Some(Stopped(id))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        ptrace::detach(self.0, None).ok();
    }
}

#[test]
#[ignore = "gate"]
fn a_leader_whose_log_takes_no_write_is_replaced() {
    let cluster = Cluster::start("stopped-log", 3, "");
    cluster.member(0).put("before", "1");
    let Some(_stopped) = Stopped::new(cluster.member(0).process.id(), "log") else {
        return skip("needs ptrace");
    };
    eventually("a write at a follower", || cluster.member(1).succeeds(&["put", "after", "2"]));
    assert_eq!(cluster.metric(0, "etcd_server_is_leader"), 0);
}
