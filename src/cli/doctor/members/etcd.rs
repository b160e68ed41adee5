//! Reports the members of a real etcd. dkv's levels, engines and remedies do not apply to them.

use super::Answers;
use crate::cli::doctor::{Finding, Problem};
use crate::core::host::address::Address;

const REMEDY: &str = "Examine it with `etcdctl endpoint health --cluster` and `etcdctl alarm list`";

/// Removes the members of etcd from `answers`, including the silent ones, and returns a finding for each.
pub(super) fn extract(answers: &mut Answers) -> Vec<Finding> {
    let members =
        answers.values().flatten().filter(|answer| answer.is_etcd).flat_map(|answer| &answer.members);
    let listed = Vec::from_iter(members.flat_map(|member| &member.client_urls).map(|url| Address::of(url)));
    let mut findings = Vec::new();
    answers.retain(|address, answer| {
        let (problem, reason) = match answer {
            Ok(answer) if answer.is_etcd => {
                let server = format!("this is etcd {}, not dkv", answer.status.version);
                match answer.status.errors.join("; ").trim() {
                    "" => (Problem::Etcd, format!("{server}, so only its status was checked")),
                    errors => (Problem::FailingEtcd, format!("{server}, and it reports: {errors}")),
                }
            }
            Err(cause) if listed.contains(&Address::of(address)) => (
                Problem::SilentMember,
                format!("a member of etcd does not answer at {}", cause.describe(address)),
            ),
            _ => return true,
        };
        findings.push(Finding::new(address, problem, reason, REMEDY));
        false
    });
    findings
}
