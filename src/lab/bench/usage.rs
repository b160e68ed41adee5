//! Reads what a process uses from Linux's `/proc`.

use std::path::Path;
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
    /// The part of `cpu` that dkv spends on consensus and peers, if the kernel keeps scheduler statistics.
    pub(super) consensus_cpu: Option<Duration>,
    /// The context switches of the threads that still run.
    pub(super) switches: u64,
    /// The bytes written to files, or 0 if the kernel does not count them.
    pub(super) written_bytes: u64,
}

impl Usage {
    pub(super) fn of(process: u32) -> io::Result<Usage> {
        let read = |name| fs::read_to_string(format!("/proc/{process}/{name}"));
        let status = read("status")?;
        let bytes = |label| number(&status, label).map(|kib| kib << 10).ok_or(io::ErrorKind::InvalidData);
        let threads =
            Vec::from_iter(fs::read_dir(format!("/proc/{process}/task"))?.flatten().map(|it| it.path()));
        let consensus_times = threads.iter().filter_map(|thread| consensus_cpu(process, thread));
        Ok(Usage {
            resident_bytes: bytes("VmRSS:")?,
            peak_bytes: bytes("VmHWM:")?,
            cpu: cpu(process)?,
            consensus_cpu: consensus_times.reduce(|sum, time| sum + time),
            switches: threads.iter().filter_map(|thread| switches(thread)).sum(),
            written_bytes: read("io").ok().and_then(|io| number(&io, "write_bytes:")).unwrap_or(0),
        })
    }
}

/// The CPU time of the main thread, or of a thread named `consensus` as an older baseline has it.
fn consensus_cpu(process: u32, thread: &Path) -> Option<Duration> {
    let read = |file| fs::read_to_string(thread.join(file)).ok();
    let is_counted = thread.ends_with(process.to_string()) || read("comm")?.trim_end() == "consensus";
    if is_counted { number(&read("schedstat")?, "").map(Duration::from_nanos) } else { None }
}

fn switches(thread: &Path) -> Option<u64> {
    let status = fs::read_to_string(thread.join("status")).ok()?;
    Some(number(&status, "voluntary_ctxt_switches:")? + number(&status, "nonvoluntary_ctxt_switches:")?)
}

/// The TCP segments that all processes in this network namespace have sent.
pub(super) fn sent_packets() -> Option<u64> {
    sent_segments(&fs::read_to_string("/proc/net/snmp").ok()?)
}

/// The file has a line of names and a line of values for each protocol.
fn sent_segments(snmp: &str) -> Option<u64> {
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    lines.next()?.zip(lines.next()?).find(|(name, _)| *name == "OutSegs")?.1.parse().ok()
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

    #[test]
    fn the_sent_segments_are_found_by_their_column() {
        assert_eq!(sent_segments("Ip: OutSegs\nIp: 1\nTcp: InSegs OutSegs OutRsts\nTcp: 5 7 9\n"), Some(7));
        assert_eq!(sent_segments("Tcp: InSegs\nTcp: 5\n"), None);
    }
}
