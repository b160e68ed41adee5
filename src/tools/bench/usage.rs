//! Reads the memory and the CPU time of a process from Linux's `/proc`.

use std::time::Duration;
use std::{fs, io};

/// The unit of the times in `/proc/PID/stat`, which Linux keeps constant.
const TICK: Duration = Duration::from_millis(10);

/// What a process uses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Usage {
    pub(super) resident_bytes: u64,
    /// The most that was ever resident.
    pub(super) peak_bytes: u64,
    /// User and system time of all threads since the start.
    pub(super) cpu: Duration,
}

impl Usage {
    pub(super) fn of(process: u32) -> io::Result<Usage> {
        let read = |name| fs::read_to_string(format!("/proc/{process}/{name}"));
        Usage::parse(&read("status")?, &read("stat")?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn parse(status: &str, stat: &str) -> Option<Usage> {
        let bytes = |name| {
            let kib = status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?;
            Some(kib.parse::<u64>().ok()? << 10)
        };
        // The second field is the program's name, which may contain anything. The times are fields 14 and 15.
        let mut times =
            stat.rsplit_once(')')?.1.split_whitespace().skip(11).map(|field| field.parse::<u32>().ok());
        Some(Usage {
            resident_bytes: bytes("VmRSS:")?,
            peak_bytes: bytes("VmHWM:")?,
            cpu: TICK * times.next()?? + TICK * times.next()??,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_does_not_shift_the_fields() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 3 0 120 30 5 6 20 0 1 0";
        let expected =
            Usage { resident_bytes: 2 << 20, peak_bytes: 9 << 10, cpu: Duration::from_millis(1500) };
        assert_eq!(Usage::parse("VmHWM:\t 9 kB\nVmRSS:\t    2048 kB\n", stat), Some(expected));
        assert_eq!(Usage::parse("", stat), None);
    }
}
