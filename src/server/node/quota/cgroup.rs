//! What Linux says about the memory of this process: the limits that apply to it, and what counts against them.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

/// Without a limit, cgroup v1 names a number above this.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// Returns a file's content, or nothing if there is no such file.
type Read<'a> = &'a dyn Fn(&Path) -> String;

/// The memory of this process at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reading {
    /// The process's cgroup and its ancestors, as far as they have a limit.
    pub(super) groups: Vec<Group>,
    pub(super) machine: Option<Machine>,
    /// The anonymous memory of the process, with its page tables.
    pub(super) process_bytes: u64,
    /// Whether the process had the descriptors and the memory to read every file.
    pub(super) is_complete: bool,
}

/// A cgroup that has a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Group {
    /// The lower one of `memory.max` and `memory.high`. Above the latter, the kernel slows a process to a halt.
    pub(super) limit_bytes: u64,
    pub(super) max_bytes: Option<u64>,
    /// What the kernel charges to all its processes, without the cache that the kernel can drop.
    pub(super) charged_bytes: u64,
    /// The part of that which is the kernel's own, such as the buffers of sockets.
    pub(super) kernel_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Machine {
    pub(super) total_bytes: u64,
    /// What processes can still get, with the free swap space.
    pub(super) available_bytes: u64,
}

impl Reading {
    pub(super) fn now() -> Reading {
        let has_failed = Cell::new(false);
        let reading = Reading::of(&|path| {
            fs::read_to_string(path).unwrap_or_else(|error| {
                let cause = error.raw_os_error().map(Errno::from_raw);
                if matches!(cause, Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM)) {
                    has_failed.set(true);
                }
                String::new()
            })
        });
        Reading { is_complete: !has_failed.get(), ..reading }
    }

    fn of(read: Read<'_>) -> Reading {
        let mut groups = Vec::new();
        for line in read(Path::new("/proc/self/cgroup")).lines() {
            groups.extend(limited_groups(line, read));
        }
        let status = read(Path::new("/proc/self/status"));
        let process_kibibytes = sum(&status, &["RssAnon:", "VmPTE:"]);
        Reading { groups, machine: machine(read), process_bytes: process_kibibytes << 10, is_complete: true }
    }

    /// The lowest limit that applies, if the system tells.
    pub(super) fn limit_bytes(&self) -> Option<u64> {
        let of_groups = self.groups.iter().map(|group| group.limit_bytes);
        of_groups.chain(self.machine_bytes()).min()
    }

    /// The same without `memory.high`, which releases up to 0.1.3 ignore.
    pub(super) fn max_bytes(&self) -> Option<u64> {
        let of_groups = self.groups.iter().filter_map(|group| group.max_bytes);
        of_groups.chain(self.machine_bytes()).min()
    }

    fn machine_bytes(&self) -> Option<u64> {
        self.machine.map(|machine| machine.total_bytes)
    }
}

/// The number after `name` in a file with one name on each line.
fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

fn sum(text: &str, names: &[&str]) -> u64 {
    names.iter().filter_map(|name| field(text, name)).sum()
}

fn machine(read: Read<'_>) -> Option<Machine> {
    let text = read(Path::new("/proc/meminfo"));
    let total = field(&text, "MemTotal:")?;
    let available = field(&text, "MemAvailable:").unwrap_or(total) + sum(&text, &["SwapFree:"]);
    Some(Machine { total_bytes: total << 10, available_bytes: available << 10 })
}

/// The groups that limit the one in a line of `/proc/self/cgroup`. The last one is at the root of the mount, where a
/// container sees its own group.
fn limited_groups(line: &str, read: Read<'_>) -> Vec<Group> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { return Vec::new() };
    let ancestors = Path::new(group.trim_start_matches('/')).ancestors();
    if controllers.is_empty() {
        ancestors.filter_map(|group| group_of_v2(&below("/sys/fs/cgroup", group), read)).collect()
    } else if controllers.split(',').any(|name| name == "memory") {
        ancestors.filter_map(|group| group_of_v1(&below("/sys/fs/cgroup/memory", group), read)).collect()
    } else {
        Vec::new()
    }
}

fn below(mount: &str, group: &Path) -> PathBuf {
    Path::new(mount).join(group)
}

/// The number in a file. A limit that is not set reads as "max" in v2.
fn number(file: &Path, read: Read<'_>) -> Option<u64> {
    read(file).trim().parse().ok().filter(|bytes| *bytes < UNLIMITED_BYTES)
}

fn group_of_v2(directory: &Path, read: Read<'_>) -> Option<Group> {
    let max_bytes = number(&directory.join("memory.max"), read);
    let high_bytes = number(&directory.join("memory.high"), read);
    let limit_bytes = max_bytes.into_iter().chain(high_bytes).min()?;

    let current_bytes = number(&directory.join("memory.current"), read).unwrap_or(0);
    let stat = read(&directory.join("memory.stat"));
    // The files of a tmpfs are on neither list of file pages, so they stay charged.
    let droppable_bytes = sum(&stat, &["active_file", "inactive_file", "slab_reclaimable"]);
    let charged_bytes = current_bytes.saturating_sub(droppable_bytes);
    let kernel_bytes = sum(&stat, &["sock", "slab_unreclaimable", "kernel_stack"]);
    Some(Group { limit_bytes, max_bytes, charged_bytes, kernel_bytes })
}

/// v1 does not charge sockets to this limit, and does not tell which of the kernel's memory can be dropped.
fn group_of_v1(directory: &Path, read: Read<'_>) -> Option<Group> {
    let limit_bytes = number(&directory.join("memory.limit_in_bytes"), read)?;
    let charged_bytes = sum(&read(&directory.join("memory.stat")), &["total_rss", "total_shmem"]);
    Some(Group { limit_bytes, max_bytes: Some(limit_bytes), charged_bytes, kernel_bytes: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(groups: &str, files: &[(&str, &str)]) -> Reading {
        let proc = [
            ("/proc/meminfo", "MemTotal:  24000 kB\nMemAvailable:  12 kB\nSwapFree: 3 kB\n"),
            ("/proc/self/status", "Name:\tdkv\nRssAnon:\t  7 kB\nVmPTE:\t1 kB\n"),
            ("/proc/self/cgroup", groups),
        ];
        Reading::of(&|path| {
            let file = proc.iter().chain(files).find(|(name, _)| Path::new(name) == path);
            file.map_or_else(String::new, |(_, content)| (*content).to_owned())
        })
    }

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        reading(groups, files).limit_bytes()
    }

    #[test]
    fn the_tightest_limit_applies() {
        let own = "/sys/fs/cgroup/pod/app/memory.max";
        let parent = "/sys/fs/cgroup/pod/memory.max";
        assert_eq!(limit("0::/pod/app\n", &[(own, "max\n")]), Some(24000 << 10));
        assert_eq!(limit("0::/pod/app\n", &[(own, "1000\n"), (parent, "2000\n")]), Some(1000));
        assert_eq!(limit("0::/pod/app\n", &[(own, "max\n"), (parent, "2000\n")]), Some(2000));
        assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.max", "3000\n")]), Some(3000));
        assert_eq!(Reading::of(&|_| String::new()).limit_bytes(), None);
    }

    #[test]
    fn memory_high_is_a_limit() {
        let files = [("/sys/fs/cgroup/a/b/memory.max", "900\n"), ("/sys/fs/cgroup/a/memory.high", "800\n")];
        let reading = reading("0::/a/b\n", &files);
        assert_eq!((reading.limit_bytes(), reading.max_bytes()), (Some(800), Some(900)));
    }

    #[test]
    fn limits_of_cgroup_v1_apply() {
        let groups = "5:cpu:/x\n4:memory:/docker/a\n0::/\n";
        let root = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(groups, &[(root, "9223372036854771712\n")]), Some(24000 << 10));
        assert_eq!(limit(groups, &[(root, "4000\n")]), Some(4000));
        assert_eq!(limit(groups, &[("/sys/fs/cgroup/memory/docker/memory.limit_in_bytes", "5\n")]), Some(5));
    }

    #[test]
    fn the_cache_that_the_kernel_can_drop_is_not_charged() {
        let stat = "anon 400\nfile 350\nshmem 50\nsock 200\ninactive_file 200\nactive_file 100\n\
                    slab_reclaimable 30\nslab_unreclaimable 20\n";
        let files = [
            ("/sys/fs/cgroup/memory.max", "1000\n"),
            ("/sys/fs/cgroup/memory.current", "1000\n"),
            ("/sys/fs/cgroup/memory.stat", stat),
        ];
        let expected = Reading {
            groups: vec![Group {
                limit_bytes: 1000,
                max_bytes: Some(1000),
                charged_bytes: 670,
                kernel_bytes: 220,
            }],
            machine: Some(Machine { total_bytes: 24000 << 10, available_bytes: 15 << 10 }),
            process_bytes: 8 << 10,
            is_complete: true,
        };
        assert_eq!(reading("0::/\n", &files), expected);
    }
}
