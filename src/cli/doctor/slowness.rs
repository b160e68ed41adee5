//! The disks and links that running members report as slow.

use super::{Finding, Problem};
use crate::cli::output::member_table::label;
use crate::server::proto::Member;
use crate::server::proto::dkv::Problems;

const DISK_REMEDY: &str = "Every write waits for a majority of the disks. Move the data directory to a faster disk, or \
    move other work off this one";

const LINK_REMEDY: &str = "Check the bandwidth between the two members, and whether one lacks processor time. Large \
    writes wait or are refused while the link is full. If no write gets through at all, check the MTU of both machines";

/// The findings of the member at `address`, which knows `members`.
pub(super) fn examine(address: &str, problems: &Problems, members: &[Member]) -> Vec<Finding> {
    let disk = problems.slow_disk_millis.map(|millis| {
        Finding::new(address, Problem::SlowDisk, format!("syncs of the log take {millis} ms"), DISK_REMEDY)
    });
    let mut links: Vec<_> = problems.slow_link_millis.iter().collect();
    links.sort_unstable();
    let links = links.into_iter().map(|(id, millis)| {
        let member = label(members, *id);
        let reason = format!("heartbeats or entries take {millis} ms on the link with member {member}");
        Finding::new(address, Problem::SlowLink, reason, LINK_REMEDY)
    });
    disk.into_iter().chain(links).collect()
}
