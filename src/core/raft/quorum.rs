//! Quorum calculations for simple and joint configurations.
//!
//! Elections, commits and read confirmation all count nodes with these functions. The functions are generic
//! over what is acknowledged, and no result depends on the order of node ids.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::rules::Rules;
use super::types::{Configuration, Index, NodeId};

/// Whether the nodes that satisfy `has` form a quorum of `configuration`. A quorum is a majority of the
/// voters and, in a joint configuration, also a majority of the outgoing voters (§6). An empty configuration
/// has no quorum.
pub fn is_quorum<R: Rules>(configuration: &Configuration, mut has: impl FnMut(NodeId) -> bool) -> bool {
    let mut majority = |voters: &BTreeSet<NodeId>| {
        let count = voters.iter().filter(|id| has(**id)).count();
        !voters.is_empty() && count >= R::majority(voters.len())
    };
    let incoming = majority(&configuration.voters);
    match &configuration.outgoing {
        Some(outgoing) => R::joint_decision(incoming, majority(outgoing)),
        None => incoming,
    }
}

/// The highest index that a quorum of `configuration` has reached. `reached` returns each voter's index.
pub fn quorum_index<R: Rules>(configuration: &Configuration, reached: impl Fn(NodeId) -> Index) -> Index {
    let majority_index = |voters: &BTreeSet<NodeId>| {
        if voters.is_empty() {
            return Index::ZERO;
        }
        let needed = R::majority(voters.len());
        assert!(needed >= 1 && needed <= voters.len(), "majority size must be between 1 and the voter count");
        // Seven voters fit without an allocation; larger sets are rare.
        const INLINE: usize = 7;
        if voters.len() <= INLINE {
            let mut sorted = [Index::ZERO; INLINE];
            voters.iter().zip(&mut sorted).for_each(|(id, slot)| *slot = reached(*id));
            let sorted = &mut sorted[..voters.len()];
            R::rank(sorted);
            sorted[needed - 1]
        } else {
            let mut sorted: Vec<Index> = voters.iter().map(|id| reached(*id)).collect();
            R::rank(&mut sorted);
            sorted[needed - 1]
        }
    };
    let incoming = majority_index(&configuration.voters);
    match &configuration.outgoing {
        Some(outgoing) => R::joint_index(incoming, majority_index(outgoing)),
        None => incoming,
    }
}
