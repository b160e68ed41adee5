//! Makes the plan of a failing run smaller.
//!
//! Each turn has its own random numbers, and picks among the actions that are possible at that moment. Any subset of
//! the features and turns is therefore a valid run, whose recovery phases check progress as usual.

use alloc::vec::Vec;

use super::plan::{Plan, TURNS_PER_ROUND};

/// The most runs that one shrinking tries.
const ATTEMPTS_MAX: usize = 600;

/// Leaves out features and turns of a plan with this many rounds, for as long as it still `fails`.
pub fn shrink(mut plan: Plan, rounds: u64, mut fails: impl FnMut(&Plan) -> bool) -> Plan {
    let mut attempts = 0..ATTEMPTS_MAX;
    let mut attempt = |plan: &mut Plan, smaller: Plan| {
        let is_failing = attempts.next().is_some() && fails(&smaller);
        if is_failing {
            *plan = smaller;
        }
        is_failing
    };
    let mut turns: Vec<u64> = (0..rounds * TURNS_PER_ROUND).filter(|turn| plan.runs_turn(*turn)).collect();

    // The chunks halve from all turns down to one. Each pass tries the features again, because fewer turns may need
    // fewer of them.
    let mut chunk = 2 * turns.len();
    while chunk > 1 {
        chunk = chunk.div_ceil(2);
        for feature in plan.features.0.clone() {
            let mut smaller = plan.clone();
            smaller.features.0.remove(&feature);
            attempt(&mut plan, smaller);
        }
        // Leaving out late turns changes the least, so they go first.
        let mut end = turns.len();
        while end > 0 {
            let start = end.saturating_sub(chunk);
            let kept = turns[..start].iter().chain(&turns[end..]).copied().collect();
            let smaller = Plan { turns: Some(kept), ..plan.clone() };
            if attempt(&mut plan, smaller) {
                turns.drain(start..end);
            }
            end = start;
        }
    }
    plan
}
