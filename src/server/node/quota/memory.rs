//! How much memory this process may use, according to Linux's `/proc` and its control groups.

use std::fs;
use std::path::{Path, PathBuf};

/// The memory that this process may use, if the system tells.
pub(super) fn process_limit_bytes() -> Option<u64> {
    limit_bytes(&|path| fs::read_to_string(path).unwrap_or_default())
}

/// The least of the machine's memory and the limits of the process's cgroup and all its ancestors, in cgroup v1 or v2.
/// `read` returns a file's content, or nothing if there is no such file.
fn limit_bytes(read: &dyn Fn(&Path) -> String) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo"));
    let total = machine.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kibibytes = total.and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok());
    let groups = read(Path::new("/proc/self/cgroup"));
    // Without a limit, v2 says "max" and v1 has a huge number.
    let limits = groups.lines().flat_map(limit_files).filter_map(|file| read(&file).trim().parse().ok());
    limits.chain(kibibytes.map(|kibibytes| kibibytes << 10)).min()
}

/// The files that limit the group in one line of `/proc/self/cgroup`. The last one is at the root of the mount, where a
/// container sees its own group.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { return Vec::new() };
    let (mount, file) = match controllers {
        "" => ("/sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|name| name == "memory") => {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    groups.map(|group| Path::new(mount).join(group).join(file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let proc =
            [("/proc/meminfo", "MemTotal:  24000 kB\nMemFree:  12 kB\n"), ("/proc/self/cgroup", groups)];
        limit_bytes(&|path| {
            let file = proc.iter().chain(files).find(|(name, _)| Path::new(name) == path);
            file.map_or_else(String::new, |(_, content)| (*content).to_owned())
        })
    }

    #[test]
    fn the_tightest_limit_applies() {
        let own = "/sys/fs/cgroup/pod/app/memory.max";
        let parent = "/sys/fs/cgroup/pod/memory.max";
        assert_eq!(limit("0::/pod/app\n", &[(own, "max\n")]), Some(24000 << 10));
        assert_eq!(limit("0::/pod/app\n", &[(own, "1000\n"), (parent, "2000\n")]), Some(1000));
        assert_eq!(limit("0::/pod/app\n", &[(own, "max\n"), (parent, "2000\n")]), Some(2000));
        assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.max", "3000\n")]), Some(3000));
        assert_eq!(limit_bytes(&|_| String::new()), None);
    }

    #[test]
    fn limits_of_cgroup_v1_apply() {
        let groups = "5:cpu:/x\n4:memory:/docker/a\n0::/\n";
        let root = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(groups, &[(root, "9223372036854771712\n")]), Some(24000 << 10));
        assert_eq!(limit(groups, &[(root, "4000\n")]), Some(4000));
        assert_eq!(limit(groups, &[("/sys/fs/cgroup/memory/docker/memory.limit_in_bytes", "5\n")]), Some(5));
    }
}
