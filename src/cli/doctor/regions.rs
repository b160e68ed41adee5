//! Finds the regions whose loss a cluster would not survive, and the links to other clusters that carry no data.

use super::{Finding, Problem};
use crate::core::host::critical_regions;
use crate::server::proto::Member;
use crate::server::proto::dkv::{LinkStatus, Problems};

/// Checks the placement of the voters. Those without a region are taken to fail independently.
pub(super) fn placement(problems: &Problems, members: &[Member]) -> Vec<Finding> {
    let voters = members.iter().filter(|member| !member.is_learner);
    let regions: Vec<_> = voters.map(|voter| problems.members.get(&voter.id)?.region.as_ref()).collect();
    let finding = |region| {
        let count = regions.iter().filter(|other| **other == Some(region)).count();
        let all = regions.len();
        let reason = format!(
            "the cluster would not survive the loss of region {region}: it has {count} of {all} voters, and a \
             quorum is {}",
            all / 2 + 1
        );
        let remedy = "To survive it, spread the voters over at least three regions, such as 1+1+1 or 2+2+1";
        Finding::new(format!("region {region}"), Problem::CriticalRegion, reason, remedy)
    };
    critical_regions(regions.iter().copied()).into_iter().map(finding).collect()
}

/// Checks the links that a member reports. Only the leader knows their problems.
pub(super) fn links(problems: &Problems) -> impl Iterator<Item = Finding> {
    problems.links.iter().filter_map(|LinkStatus { name, prefix, problem, .. }| {
        let reason = format!("no changes of {prefix:?} arrive: {}", problem.as_ref()?);
        let remedy = format!(
            "Remove the cause, and the link resumes by itself. If the other cluster is gone for good, run \
             `dkv geo unlink {name}`, because tombstones are kept for it"
        );
        Some(Finding::new(format!("link {name}"), Problem::BrokenLink, reason, remedy))
    })
}
