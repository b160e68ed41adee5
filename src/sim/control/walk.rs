//! A random walk through a cluster that is too large for an exhaustive search.

use alloc::string::String;

use super::actions::Action;
use super::state::{Cluster, Setup};
use crate::core::random::Random;
use crate::core::shard::{GroupId, Rules};

const KEYS: [&str; 6] = ["a", "b", "c", "x", "y", "z"];
const ADDRESSES: u64 = 6;
const GROUPS_MAX: usize = 4;

/// Picks a random action. Starts are the most frequent, so that members do not stay down for long.
fn sample_action<R: Rules>(cluster: &Cluster<R>, random: &mut Random, has_transactions: bool) -> Action {
    let [at, other] = [(); 2].map(|()| random.between(1, ADDRESSES) as u8);
    let groups = &cluster.map.groups;
    let group: GroupId =
        *groups.keys().nth(random.below(groups.len() as u64) as usize).expect("it is in range");
    let key = *random.pick(&KEYS);
    match random.below(40) {
        0 | 1 => Action::Crash(at),
        2 => Action::Wipe(at, group),
        3 => Action::Rewind(at, group),
        4 => Action::Destroy(at),
        5 | 6 => Action::DeclareDead(at),
        7 => Action::Lag(at),
        8 => Action::Forget(at),
        9 => Action::Compact(group),
        10 => Action::AddMember(at),
        11 => Action::AddSpare(at),
        12 | 13 => Action::RemoveMember(at),
        14 if groups.len() < GROUPS_MAX => Action::AddGroup,
        15 => Action::RemoveGroup(group),
        16 | 17 => Action::MoveSlot(key, group),
        18 | 19 => Action::MoveReplica(group, at, other),
        20 => Action::Rebalance,
        21 => Action::Cancel,
        22 => Action::Elapse,
        23 | 24 => Action::Raise,
        25..=29 => Action::Put(key),
        30..=32 if has_transactions => {
            Action::Abandon([key, *random.pick(&KEYS)], random.next_u64(), random.between(1, 4) as u8)
        }
        _ => Action::Start(at),
    }
}

/// Takes random steps with faults, then heals the cluster and rebalances it. `trace` is called with each random action
/// that was enabled.
///
/// # Errors
/// The name of a violated property, and a description of the violation.
pub fn walk<R: Rules>(seed: u64, mut trace: impl FnMut(Action)) -> Result<(), (&'static str, String)> {
    let random = &mut Random::new(seed);
    let mut setup = Setup::new(random.between(3, 5) as u8, random.between(1, 3) as u16);
    setup.quota_bytes = *random.pick(&[1500, 2500, u64::MAX]);
    setup.compacts = random.chance(500);
    let mut cluster = Cluster::<R>::new(setup);
    if random.chance(500) {
        cluster.settle(|_| false);
    }
    // Half of all seeds have transactions. The small seeds of the regression tests have none.
    let has_transactions = seed > u64::MAX / 2;
    let permille = *random.pick(&[500, 800, 900]);
    for _ in 0..random.between(50, 600) {
        let steps = cluster.steps();
        let is_step = !steps.is_empty() && random.chance(permille);
        let action =
            if is_step { *random.pick(&steps) } else { sample_action(&cluster, random, has_transactions) };
        if cluster.violation.is_none() && cluster.perform(action) {
            trace(action);
            cluster.check_suspensions();
        }
    }
    cluster.settle(|_| false);
    if cluster.violation.is_none() && cluster.perform(Action::Raise) && cluster.perform(Action::Rebalance) {
        cluster.settle(|_| false);
        cluster.check_leaders();
    }
    cluster.violation.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use crate::core::shard::Shipped;

    /// Each seed reaches a rare case: removing a dead member when space is short (87) or a second member is dead
    /// (4364), and a move that committed at level 2 and is short of space (4326).
    #[test]
    fn regression_seeds_pass() {
        for seed in [87, 4326, 4364] {
            assert_eq!(super::walk::<Shipped>(seed, drop), Ok(()), "{seed}");
        }
    }
}
