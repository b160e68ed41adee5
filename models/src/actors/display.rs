//! Renders states and actions of the actor model in the direct model's notation, with the abstract cluster
//! below the replicas.
//!
//! Timers are not shown. Those that may fire appear among the next actions.

use std::fmt;

use dkv::raft::Timer;
use dkv::replica::Rules;
use stateright::actor::{ActorModelAction, Network};

use super::{Action, Budgets, Ghost, NO_PANIC, Packet, REFINES, Response, State};
use crate::cluster::diagram::{Drawn, Event, Fate};
use crate::cluster::shorthand::{self, Flight};
use crate::inputs::commands;
use crate::refinement::spec;

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Move(ActorModelAction::Deliver { src, dst, msg }) => {
                write!(f, "deliver n{}→n{} {}", usize::from(*src), usize::from(*dst), shorthand::packet(msg))
            }
            Action::Move(ActorModelAction::Timeout(id, timer)) => {
                write!(f, "fire {timer:?} of n{}", usize::from(*id))
            }
            Action::Move(ActorModelAction::SelectRandom { actor, random, .. }) => {
                write!(f, "propose {} at n{}", commands::text(*random), usize::from(*actor))
            }
            Action::Move(other) => write!(f, "{other:?}"),
            Action::Partition(id) => write!(f, "partition n{id}"),
            Action::Heal => write!(f, "heal"),
        }
    }
}

impl fmt::Display for Budgets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} proposals, {} partitions", self.proposals, self.partitions)?;
        let mut fired = Timer::ALL.into_iter().zip(self.timers).filter(|(_, count)| *count > 0);
        fired.try_for_each(|(timer, count)| write!(f, ", {count} {timer:?}"))
    }
}

/// What the Explorer shows.
impl<R: Rules> fmt::Debug for State<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ghost { cluster, spent, violated } = &self.history;
        for replica in &self.actor_states {
            writeln!(f, "{}", replica.node())?;
        }
        shorthand::network(f, &self.flights(), cluster.cuts.iter().copied())?;
        writeln!(f, "committed: {}", shorthand::entries(&cluster.committed))?;
        writeln!(
            f,
            "in the abstract cluster{}:",
            if violated.is_some() { ", before this step" } else { "" }
        )?;
        for (id, spec::Replica { prefix, tail, known }) in &cluster.replicas {
            writeln!(f, "  n{id} prefix={prefix} known={known} tail={}", shorthand::entries(tail))?;
        }
        writeln!(f, "spent: {spent}")?;
        match violated {
            None => write!(f, "every property holds:\n  {REFINES}, {NO_PANIC}"),
            Some((NO_PANIC, detail)) => {
                write!(f, "VIOLATED {NO_PANIC}: {detail}\nnot checked after the violation:\n  {REFINES}")
            }
            Some((broken, detail)) => {
                write!(f, "VIOLATED {broken}: {detail}\nevery other property holds:\n  {NO_PANIC}")
            }
        }
    }
}

impl<R: Rules> Drawn for State<R> {
    type Action = Action;
    type Response = Response;

    fn lifelines(&self) -> usize {
        self.actor_states.len()
    }

    fn flights(&self) -> Vec<Flight<Response>> {
        let Network::Ordered(links) = &self.network else { unreachable!("links are FIFO") };
        let flights = links.iter().flat_map(|(&(from, to), queue)| {
            queue.iter().map(move |packet| Flight {
                from: from.into(),
                to: to.into(),
                packet: Packet::clone(packet),
            })
        });
        flights.collect()
    }

    fn event(&self, action: &Action) -> Event<Response> {
        match *action {
            Action::Move(ActorModelAction::Deliver { src, dst, ref msg }) => Event::Packet(
                Flight { from: src.into(), to: dst.into(), packet: Packet::clone(msg) },
                Fate::Delivered,
            ),
            Action::Move(
                ActorModelAction::Timeout(actor, _) | ActorModelAction::SelectRandom { actor, .. },
            ) => Event::At(actor.into()),
            Action::Move(_) | Action::Partition(_) | Action::Heal => Event::Elsewhere,
        }
    }

    fn broken(&self) -> Option<&'static str> {
        self.history.violated.as_ref().map(|(property, _)| *property)
    }
}
