//! Reads the memory and the CPU time of a process from Linux's `/proc`.

use std::time::Duration;
use std::{fs, io};

pub(super) const MIB: f64 = (1 << 20) as f64;

/// What a process uses.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) resident_bytes: u64,
    /// The most that was ever resident.
    pub(super) peak_bytes: u64,
    /// User and system time of all threads since the start.
    pub(super) cpu: Duration,
    /// The consensus thread's part of `cpu`, if there is such a thread and the kernel keeps scheduler statistics.
    pub(super) consensus_cpu: Option<Duration>,
    /// The bytes written to files, or 0 if the kernel does not count them.
    pub(super) written_bytes: u64,
}

impl Usage {
    pub(super) fn of(process: u32) -> io::Result<Usage> {
        let read = |name| fs::read_to_string(format!("/proc/{process}/{name}"));
        let status = read("status")?;
        let bytes = |label| number(&status, label).map(|kib| kib << 10).ok_or(io::ErrorKind::InvalidData);
        Ok(Usage {
            resident_bytes: bytes("VmRSS:")?,
            peak_bytes: bytes("VmHWM:")?,
            cpu: cpu(process)?,
            consensus_cpu: thread_cpu(process, "consensus"),
            written_bytes: read("io").ok().and_then(|io| number(&io, "write_bytes:")).unwrap_or(0),
        })
    }
}

/// The CPU time of the threads with this name.
fn thread_cpu(process: u32, name: &str) -> Option<Duration> {
    let nanos = |thread: fs::DirEntry| {
        let read = |file| fs::read_to_string(thread.path().join(file)).ok();
        if read("comm")?.trim_end() == name { number(&read("schedstat")?, "") } else { None }
    };
    let threads = fs::read_dir(format!("/proc/{process}/task")).ok()?.flatten();
    threads.filter_map(nanos).map(Duration::from_nanos).reduce(|sum, time| sum + time)
}

/// The number after `label` in the first line that starts with it.
fn number(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

/// Reads the CPU clock of the process. `/proc/PID/stat` has the same time, but in steps of 10 ms.
#[cfg(target_os = "linux")]
fn cpu(process: u32) -> io::Result<Duration> {
    let process = nix::unistd::Pid::from_raw(process.cast_signed());
    Ok(nix::time::clock_getcpuclockid(process)?.now()?.into())
}

#[cfg(not(target_os = "linux"))]
fn cpu(_: u32) -> io::Result<Duration> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_starts_its_line() {
        assert_eq!(number("VmHWM:\t 9 kB\nVmRSS:\t    2048 kB\n", "VmRSS:"), Some(2048));
        assert_eq!(number("cancelled_write_bytes: 7\n", "write_bytes:"), None);
        assert_eq!(number("1500 20 3\n", ""), Some(1500));
    }
}
