//! The dependency graph of a history, and the search for a short cycle in it.
//!
//! The first nodes are the transactions. A chain of further nodes represents the times of their responses, so the
//! real-time order needs only three edges per transaction.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Anomaly, Status, Transaction, report};

/// The maximum number of cycles to search for. Each search takes linear time.
const CYCLES_MAX: usize = 16;

/// The maximum number of a cycle's transactions from which the search for a shorter cycle starts.
const STARTS_MAX: usize = 16;

/// Why one transaction precedes another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dependency {
    /// The second appended `element` directly after an element of the first.
    Write { key: u64, element: u64 },
    /// The second read a list that ends with the first one's `element`.
    Read { key: u64, element: u64 },
    /// The first read the list to which the second appended `element`.
    Anti { key: u64, element: u64, is_gap: bool },
    /// The first was answered before the second began.
    RealTime,
}

/// The kinds of edge that one search follows.
#[derive(Clone, Copy)]
struct Layer {
    /// 0 follows write dependencies, 1 adds read dependencies, and 2 adds anti-dependencies.
    depth: u8,
    has_real_time: bool,
}

impl Layer {
    fn has(self, dependency: Dependency) -> bool {
        match dependency {
            Dependency::Write { .. } => true,
            Dependency::Read { .. } => self.depth >= 1,
            Dependency::Anti { .. } => self.depth >= 2,
            Dependency::RealTime => self.has_real_time,
        }
    }
}

/// Each transaction of a cycle, with its edge to the next one.
type Cycle = Vec<(usize, Dependency)>;

pub(super) struct Graph {
    transactions: usize,
    edges: Vec<Vec<(usize, Dependency)>>,
}

impl Graph {
    pub(super) fn new(transactions: usize) -> Graph {
        Graph { transactions, edges: vec![Vec::new(); transactions] }
    }

    pub(super) fn add(&mut self, from: usize, to: usize, dependency: Dependency) {
        if from != to {
            self.edges[from].push((to, dependency));
        }
    }

    /// Orders each transaction after those that were answered before it began. A chain of extra nodes, one per answer,
    /// keeps the number of edges linear.
    pub(super) fn add_real_time(&mut self, history: &[Transaction], committed: &[usize]) {
        let answered = committed.iter().filter(|at| history[**at].status == Status::Committed);
        let mut answers: Vec<(u64, usize)> = answered.map(|at| (history[*at].returned, *at)).collect();
        answers.sort_unstable();
        let first = self.transactions;
        self.edges.resize(first + answers.len(), Vec::new());
        for (rank, (_, at)) in answers.iter().enumerate() {
            self.add(*at, first + rank, Dependency::RealTime);
            self.add(first + rank.saturating_sub(1), first + rank, Dependency::RealTime);
        }
        for at in committed {
            let earlier = answers.partition_point(|(returned, _)| *returned < history[*at].invoked);
            if earlier > 0 {
                self.add(first + earlier - 1, *at, Dependency::RealTime);
            }
        }
    }

    /// Reports some cycles that share no transaction, if there are any.
    pub(super) fn report_cycles(mut self, history: &[Transaction], anomalies: &mut Vec<Anomaly>) {
        for _ in 0..CYCLES_MAX {
            let Some(cycle) = self.short_cycle() else { return };
            report(anomalies, name(&cycle), || witness(&cycle, history));
            for (transaction, _) in &cycle {
                self.edges[*transaction].clear();
            }
        }
    }

    /// Finds a short cycle in the first layer that has one. Layers without real-time edges are tried first.
    fn short_cycle(&self) -> Option<Cycle> {
        self.any_cycle(Layer { depth: 2, has_real_time: true })?;
        let mut layers = (0..6).map(|rank| Layer { depth: rank % 3, has_real_time: rank >= 3 });
        let (layer, nodes) = layers.find_map(|layer| Some((layer, self.any_cycle(layer)?)))?;
        let starts = nodes.into_iter().filter(|node| *node < self.transactions).take(STARTS_MAX);
        starts.filter_map(|start| self.shortest_cycle(layer, start)).min_by_key(Vec::len)
    }

    /// The nodes of some cycle, by depth-first search.
    fn any_cycle(&self, layer: Layer) -> Option<Vec<usize>> {
        let mut is_on_path = vec![false; self.edges.len()];
        let mut followed = vec![0; self.edges.len()];
        for root in 0..self.transactions {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                let edge = self.edges[node].get(followed[node]);
                followed[node] += 1;
                is_on_path[node] = edge.is_some();
                match edge {
                    None => {
                        path.pop();
                    }
                    Some((_, dependency)) if !layer.has(*dependency) => {}
                    Some(&(next, _)) if is_on_path[next] => {
                        return Some(path.into_iter().skip_while(|node| *node != next).collect());
                    }
                    Some(&(next, _)) => path.push(next),
                }
            }
        }
        None
    }

    /// The cycle through `start` with the fewest transactions, by breadth-first search.
    fn shortest_cycle(&self, layer: Layer, start: usize) -> Option<Cycle> {
        let mut reached_by: Vec<Option<(usize, Dependency)>> = vec![None; self.edges.len()];
        let mut queue = VecDeque::from([start]);
        while reached_by[start].is_none() {
            let node = queue.pop_front()?;
            for &(next, dependency) in &self.edges[node] {
                if layer.has(dependency) && reached_by[next].is_none() {
                    reached_by[next] = Some((node, dependency));
                    // A time node adds nothing to the length of a cycle, so it goes to the front.
                    if next < self.transactions { queue.push_back(next) } else { queue.push_front(next) }
                }
            }
        }

        let mut cycle = Vec::new();
        let mut node = start;
        while cycle.is_empty() || node != start {
            let (previous, dependency) = reached_by[node]?;
            if previous < self.transactions {
                cycle.push((previous, dependency));
            }
            node = previous;
        }
        cycle.reverse();
        Some(cycle)
    }
}

fn name(cycle: &Cycle) -> &'static str {
    let count = |is_kind: fn(&Dependency) -> bool| cycle.iter().filter(|(_, edge)| is_kind(edge)).count();
    let names = match count(|edge| matches!(edge, Dependency::Anti { .. })) {
        0 if count(|edge| matches!(edge, Dependency::Read { .. })) == 0 => ["G0", "G0-realtime"],
        0 => ["G1c", "G1c-realtime"],
        1 => ["G-single", "G-single-realtime"],
        _ if count(|edge| matches!(edge, Dependency::Anti { is_gap: true, .. })) > 0 => ["G2", "G2-realtime"],
        _ => ["G2-item", "G2-item-realtime"],
    };
    names[usize::from(count(|edge| *edge == Dependency::RealTime) > 0)]
}

/// Describes a cycle, with one line for each dependency.
fn witness(cycle: &Cycle, history: &[Transaction]) -> String {
    let mut text = String::from("each of these transactions must precede the next:");
    for ((from, dependency), (to, _)) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
        let from = &history[*from];
        let to = &history[*to];
        text += "\n  ";
        text += &match dependency {
            Dependency::Write { key, element } => {
                format!("{from} appended to key {key}, and then {to} appended {element}")
            }
            Dependency::Read { key, element } => {
                format!("{from} appended {element} to key {key}, and {to} read it")
            }
            Dependency::Anti { key, element, is_gap: false } => {
                format!("{from} read key {key} without {element}, which {to} appended")
            }
            Dependency::Anti { key, element, is_gap: true } => {
                format!("{from} read a range without key {key}, which {to} created with {element}")
            }
            Dependency::RealTime => format!("{from} was answered before {to} began"),
        };
    }
    text
}
