//! Single-threaded search through every reachable state. The large runs use it instead of stateright's
//! checker.
//!
//! Stateright stores the path to each pending state, uses a concurrent set, and allocates a state for each
//! step. A single thread needs none of that. This search keeps one path and builds each successor in a
//! recycled state. It prefetches the visited-set entry of a successor and reads it when that successor's turn
//! comes.
//!
//! Like stateright, it takes the last action first. A state counts as visited when it is expanded, not when
//! it is generated. Only then does every cycle have an edge back onto the path (Tarjan, 1972), which the
//! search reports to the state space. `tests/it/gate.rs` checks that both checkers count the same states and
//! transitions.
//!
//! Left out: multiple threads, because configurations run in parallel; and properties, which the state space
//! checks.

pub mod baseline;
pub mod progress;
pub(crate) mod visited;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::{iter, mem};

use crate::search::visited::Visited;

/// A state space.
pub(crate) trait Space {
    /// A state.
    type State: Clone;
    /// The label of a transition.
    type Action: Copy;

    /// Checks a newly visited state and appends its enabled actions. `Break` ends the search at this state.
    fn expand(
        &mut self,
        state: &Self::State,
        extent: &Extent,
        actions: &mut Vec<Self::Action>,
    ) -> ControlFlow<()>;

    /// Overwrites `next`, a recycled state, with the successor of `state` under `action`.
    fn step(&mut self, state: &Self::State, action: &Self::Action, next: &mut Self::State);

    /// The 64-bit identity of a state. States with equal fingerprints count as one.
    fn fingerprint(&self, state: &Self::State) -> u64;

    /// Reports a back edge: `action` leads from `state` to a state on the current path, possibly to itself. Every cycle
    /// has at least one such edge. `Break` ends the search at `state`.
    fn closes_a_cycle(&mut self, state: &Self::State, action: &Self::Action) -> ControlFlow<()>;
}

/// The statistics of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The number of distinct states visited.
    pub(crate) distinct_states: usize,
    /// The number of states whose successors were generated.
    pub(crate) expanded: usize,
    /// The number of successors that are queued.
    pub(crate) waiting: usize,
    /// The number of transitions taken.
    pub(crate) transitions: usize,
    /// The number of states on the longest path.
    pub(crate) depth: usize,
}

struct Waiting<S: Space> {
    state: Box<S::State>,
    fingerprint: u64,
    /// The action that led here, or `None` for the initial state.
    by: Option<S::Action>,
    depth: usize,
}

/// The fingerprints of the states on the current path, as a chained hash set. Every successor is looked up here, and
/// nearly all lookups miss.
struct Ancestors {
    /// Each fingerprint, with the depth of the previous one in the same slot, or 0.
    path: Vec<(u64, u32)>,
    /// For each slot, the depth of its deepest fingerprint, or 0.
    slots: Box<[u32; Ancestors::SLOTS]>,
}

impl Ancestors {
    /// Paths have a few dozen states, so most slots stay empty.
    const SLOTS: usize = 1 << 11;

    fn new() -> Ancestors {
        Ancestors { path: Vec::new(), slots: Box::new([0; Ancestors::SLOTS]) }
    }

    #[inline]
    #[allow(clippy::cast_possible_truncation)] // only its low bits are used
    fn slot(fingerprint: u64) -> usize {
        fingerprint as usize % Ancestors::SLOTS
    }

    /// Truncates the path, and appends `fingerprint` at `depth`. The initial state has depth 1.
    #[inline]
    fn push_at_depth(&mut self, fingerprint: u64, depth: usize) {
        while self.path.len() >= depth
            && let Some((left, before)) = self.path.pop()
        {
            self.slots[Ancestors::slot(left)] = before;
        }
        let depth = u32::try_from(depth).expect("a path is in memory");
        let previous = mem::replace(&mut self.slots[Ancestors::slot(fingerprint)], depth);
        self.path.push((fingerprint, previous));
    }

    #[inline]
    fn contains(&self, fingerprint: u64) -> bool {
        let at = |depth: u32| self.path.get((depth as usize).checked_sub(1)?);
        iter::successors(at(self.slots[Ancestors::slot(fingerprint)]), |(_, before)| at(*before))
            .any(|(other, _)| *other == fingerprint)
    }
}

/// The state at which a search ended, and the actions that lead to it.
pub(crate) type End<S> = (<S as Space>::State, Vec<<S as Space>::Action>);

/// Searches all states that are reachable from `start`, and adds them to `visited`. Returns the statistics, and the
/// final state if the space ended the search.
#[inline(never)]
pub(crate) fn depth_first<S: Space>(
    space: &mut S,
    start: S::State,
    visited: &mut Visited,
) -> (Extent, Option<End<S>>) {
    let fingerprint = space.fingerprint(&start);
    let mut extent = Extent::default();
    let mut stack = vec![Waiting::<S> { state: Box::new(start), fingerprint, by: None, depth: 1 }];
    let mut path = Vec::new();
    let mut ancestors = Ancestors::new();
    let mut actions = Vec::new();
    // States that are no longer needed. Their allocations are reused for successors.
    let mut spare = Vec::new();

    while let Some(Waiting { state, fingerprint, by, depth }) = stack.pop() {
        if !visited.insert(fingerprint) {
            spare.push(state);
            continue;
        }

        // A path of `depth` states has `depth - 1` actions, and the last of them is `by`.
        path.truncate(depth.saturating_sub(2));
        path.extend(by);
        ancestors.push_at_depth(fingerprint, depth);
        extent.distinct_states = visited.len();
        extent.waiting = stack.len();
        extent.depth = extent.depth.max(depth);
        if space.expand(&state, &extent, &mut actions).is_break() {
            return (extent, Some((*state, path)));
        }
        extent.expanded += 1;
        extent.transitions += actions.len();

        for action in &actions {
            let mut next = spare.pop().unwrap_or_else(|| state.clone());
            space.step(&state, action, &mut next);
            let fingerprint = space.fingerprint(&next);
            if ancestors.contains(fingerprint) && space.closes_a_cycle(&state, action).is_break() {
                return (extent, Some((*state, path)));
            }
            match visited.ask(fingerprint) {
                true => stack.push(Waiting { state: next, fingerprint, by: Some(*action), depth: depth + 1 }),
                false => spare.push(next),
            }
        }
        actions.clear();
        spare.push(state);
    }
    (extent, None)
}

/// Searches breadth first for the nearest state with a wanted fingerprint. Returns the number of visited states, and
/// that state unless it is unreachable or the space ended the search.
pub(crate) fn nearest<S: Space>(
    space: &mut S,
    start: S::State,
    is_wanted: impl Fn(u64) -> bool,
) -> (usize, Option<End<S>>) {
    let fingerprint = space.fingerprint(&start);
    if is_wanted(fingerprint) {
        return (1, Some((start, Vec::new())));
    }
    let mut visited = Visited::with_capacity(0);
    let mut extent = Extent::default();
    let mut actions = Vec::new();
    visited.insert(fingerprint);

    // `steps[n - 1]` holds the parent of state `n` and the action that led from it. State 0 is `start`.
    let mut steps: Vec<(usize, S::Action)> = Vec::new();
    let mut waiting = VecDeque::from([(start, 0)]);
    while let Some((state, number)) = waiting.pop_front() {
        extent.distinct_states = visited.len();
        extent.waiting = waiting.len();
        if space.expand(&state, &extent, &mut actions).is_break() {
            return (visited.len(), None);
        }
        extent.expanded += 1;

        for action in actions.drain(..) {
            let mut next = state.clone();
            space.step(&state, &action, &mut next);
            let fingerprint = space.fingerprint(&next);
            if !visited.insert(fingerprint) {
                continue;
            }
            steps.push((number, action));
            if is_wanted(fingerprint) {
                let back = iter::successors(steps.last(), |(before, _)| steps.get(before.checked_sub(1)?));
                let mut path: Vec<_> = back.map(|(_, action)| *action).collect();
                path.reverse();
                return (visited.len(), Some((next, path)));
            }
            waiting.push_back((next, steps.len()));
        }
    }
    (visited.len(), None)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// A graph as adjacency lists. The search ends at the node `end`.
    #[derive(Debug)]
    struct Graph {
        edges: Vec<Vec<usize>>,
        end: usize,
        expanded: Vec<usize>,
        /// The back edges that the search reported.
        closed: Vec<(usize, usize)>,
    }

    impl Space for Graph {
        type State = usize;
        type Action = usize;

        fn expand(&mut self, state: &usize, extent: &Extent, actions: &mut Vec<usize>) -> ControlFlow<()> {
            assert_eq!(extent.expanded, self.expanded.len());
            if *state == self.end {
                return ControlFlow::Break(());
            }
            self.expanded.push(*state);
            actions.extend(0..self.edges[*state].len());
            ControlFlow::Continue(())
        }

        fn step(&mut self, state: &usize, action: &usize, next: &mut usize) {
            *next = self.edges[*state][*action];
        }

        fn fingerprint(&self, state: &usize) -> u64 {
            // Many nodes share a slot of `Ancestors`, which exercises its chains.
            (*state / 3 * Ancestors::SLOTS + *state % 3) as u64 + 1
        }

        fn closes_a_cycle(&mut self, state: &usize, action: &usize) -> ControlFlow<()> {
            self.closed.push((*state, self.edges[*state][*action]));
            ControlFlow::Continue(())
        }
    }

    fn graph() -> impl Strategy<Value = Graph> {
        const NODES: usize = 30;
        let edges = prop::collection::vec(prop::collection::vec(0..NODES, 0..4), NODES);
        (edges, 0..2 * NODES).prop_map(|(edges, end)| Graph {
            edges,
            end,
            expanded: Vec::new(),
            closed: Vec::new(),
        })
    }

    fn reachable(edges: &[Vec<usize>], from: usize) -> BTreeSet<usize> {
        let mut open = vec![from];
        let mut seen = BTreeSet::from([from]);
        while let Some(node) = open.pop() {
            open.extend(edges[node].iter().filter(|next| seen.insert(**next)));
        }
        seen
    }

    /// The length of the shortest path from node 0 to `end`, if there is one.
    fn distance(edges: &[Vec<usize>], end: usize) -> Option<usize> {
        let mut near = BTreeSet::from([0]);
        let mut steps = 0;
        while !near.contains(&end) {
            let next = near.iter().flat_map(|node| edges[*node].iter().copied()).chain(near.iter().copied());
            let next: BTreeSet<usize> = next.collect();
            if next == near {
                return None;
            }
            near = next;
            steps += 1;
        }
        Some(steps)
    }

    proptest! {
        #[test]
        fn the_nearest_state_is_found_by_a_shortest_path(graph in graph()) {
            let edges = graph.edges.clone();
            let wanted = graph.fingerprint(&graph.end);
            let end = graph.end;
            let mut graph = Graph { end: usize::MAX, ..graph };
            let (visited, found) = nearest(&mut graph, 0, |fingerprint| fingerprint == wanted);
            prop_assert_eq!(found.as_ref().map(|(_, path)| path.len()), distance(&edges, end));
            match found {
                Some((state, path)) => {
                    prop_assert_eq!(state, end);
                    prop_assert_eq!(path.iter().fold(0, |node, action| edges[node][*action]), state);
                }
                None => prop_assert_eq!(visited, reachable(&edges, 0).len()),
            }
        }

        #[test]
        fn every_cycle_is_closed_and_nothing_else(graph in graph()) {
            let mut graph = Graph { end: usize::MAX, ..graph };
            depth_first(&mut graph, 0, &mut Visited::with_capacity(0));
            let Graph { mut edges, closed, expanded, .. } = graph;
            for (from, to) in &closed {
                prop_assert!(reachable(&edges, *to).contains(from), "{from} to {to} is on no cycle");
            }
            closed.iter().for_each(|(from, to)| edges[*from].retain(|next| next != to));
            for from in expanded {
                let is_on_a_cycle = edges[from].iter().any(|to| reachable(&edges, *to).contains(&from));
                prop_assert!(!is_on_a_cycle, "no back edge was reported for a cycle through {from}");
            }
        }

        #[test]
        fn every_state_is_expanded_once_unless_the_search_is_ended(mut graph in graph()) {
            let (extent, end) = depth_first(&mut graph, 0, &mut Visited::with_capacity(0));
            let reachable = reachable(&graph.edges, 0);
            let expanded: BTreeSet<usize> = graph.expanded.iter().copied().collect();
            prop_assert_eq!((expanded.len(), extent.expanded), (graph.expanded.len(), expanded.len()));
            prop_assert_eq!(end.is_some(), reachable.contains(&graph.end));
            if let Some((state, path)) = end {
                prop_assert_eq!(state, graph.end);
                prop_assert_eq!(path.iter().fold(0, |node, action| graph.edges[node][*action]), state);
                prop_assert!(extent.depth > path.len() && extent.distinct_states <= reachable.len());
            } else {
                let steps: usize = reachable.iter().map(|node| graph.edges[*node].len()).sum();
                prop_assert_eq!((extent.distinct_states, extent.transitions), (reachable.len(), steps));
                prop_assert_eq!(expanded, reachable);
            }
        }
    }
}
