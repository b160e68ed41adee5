//! Checks that the core's quorums satisfy the axioms of `smt/membership/background.spec`.

use std::collections::BTreeSet;

use dkv::raft::quorum::is_quorum;
use dkv::raft::ready::{MemberChange, changed_configuration};
use dkv::raft::rules::Raft;
use dkv::raft::types::{Configuration, NodeId};

/// Enough for majorities of one to four voters, overlapping or not.
const IDS: u64 = 4;

fn set(bits: u64) -> BTreeSet<NodeId> {
    (0..IDS).filter(|id| bits >> id & 1 == 1).map(NodeId).collect()
}

fn every_set() -> impl Iterator<Item = BTreeSet<NodeId>> + Clone {
    (1..1 << IDS).map(set)
}

/// The configurations that the core allows to follow `configuration`.
fn following(configuration: &Configuration) -> Vec<Configuration> {
    if configuration.is_joint() {
        return vec![configuration.after_joint()];
    }
    let after = |voters: BTreeSet<NodeId>| {
        // Always add a learner, so that the configuration changes even if the voters do not.
        let mut changes = vec![MemberChange::AddLearner(NodeId(IDS))];
        let added = voters.difference(&configuration.voters);
        changes.extend(added.flat_map(|id| [MemberChange::AddLearner(*id), MemberChange::Promote(*id)]));
        changes.extend(configuration.voters.difference(&voters).map(|id| MemberChange::Remove(*id)));
        changed_configuration::<Raft>(configuration, &changes).expect("the changes are valid")
    };
    every_set().map(after).collect()
}

fn quorums(configuration: &Configuration) -> Vec<u64> {
    (0..1 << IDS).filter(|bits| is_quorum::<Raft>(configuration, |id| bits >> id.0 & 1 == 1)).collect()
}

#[test]
fn quorums_of_neighbours_and_of_siblings_intersect() {
    let finals = every_set().map(Configuration::of_voters);
    let joint = finals.clone().flat_map(|configuration| following(&configuration));
    let mut pairs = 0;
    for configuration in finals.chain(joint.filter(Configuration::is_joint)) {
        let family = [vec![configuration.clone()], following(&configuration)].concat();
        let family: Vec<Vec<u64>> = family.iter().map(quorums).collect();
        for (at, one) in family.iter().enumerate() {
            for other in &family[at..] {
                assert!(
                    !one.is_empty() && one.iter().all(|left| other.iter().all(|right| left & right != 0))
                );
                pairs += 1;
            }
        }
    }
    assert_eq!(pairs, 15 * 16 * 17 / 2 + 15 * 14 * 3);
}
