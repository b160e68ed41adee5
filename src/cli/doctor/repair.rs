//! Warns of cluster settings that have no effect, or that let any host join.

use super::{Finding, Problem};
use crate::server::node::Liveness;
use crate::server::proto::Member;
use crate::server::proto::dkv::Problems;

/// Checks the settings that one member reports. `answers` tells whether the member with an id has answered the doctor.
pub(super) fn examine(
    problems: &Problems,
    members: &[Member],
    answers: impl Fn(u64) -> bool,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut spares = problems.members.iter().filter(|(_, member)| member.is_spare);
    if problems.auto_replace
        && !spares.any(|(id, spare)| spare.liveness == Liveness::Alive.to_string() || answers(*id))
    {
        let reason = "auto-replace is on, but no spare is alive, so a dead voter would not be replaced";
        let remedy = "Start a spare: run `dkv serve` with the usual settings, and `--join ADDRESS --spare` in place of --initial-cluster";
        findings.push(Finding::new("the cluster", Problem::NoSpare, reason, remedy));
    }
    let mut peer_urls = members.iter().flat_map(|member| &member.peer_urls);
    if problems.open_join && peer_urls.any(|url| url.starts_with("http://")) {
        let reason = "open-join is on without peer TLS, so any process that reaches a peer port can join and \
                      read all keys";
        let remedy =
            "Run `dkv config set open-join off` once all members have joined, or use peer certificates";
        findings.push(Finding::new("the cluster", Problem::OpenJoin, reason, remedy));
    }
    findings
}
