//! The text of the actor model's states and actions, in the notation of the direct model.
//!
//! Timers are not shown. Those that may fire are among the next actions.

use std::fmt;

use dkv::raft::Timer;
use dkv::replica::{Rules, StateMachine};
use stateright::actor::ActorModelAction;

use super::{Action, Budgets, Ghost, PROPERTIES, Packet, REFINES, Response, State};
use crate::cluster::diagram::{Drawn, Event, Fate};
use crate::cluster::shorthand::{self, Flight};
use crate::inputs::commands;
use crate::refinement::spec;
use crate::support::interned::content_hash;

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
            Action::Move(ActorModelAction::Crash(id)) => write!(f, "crash n{}", usize::from(*id)),
            Action::Move(ActorModelAction::Recover(id)) => write!(f, "restart n{}", usize::from(*id)),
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
        for (server, is_down) in self.actor_states.iter().zip(&self.crashed) {
            writeln!(f, "{}{}", server.node(), if *is_down { " DOWN" } else { "" })?;
        }
        shorthand::network(f, &self.flights(), cluster.cuts.iter().copied())?;
        writeln!(f, "committed: {}", shorthand::entries(&*self.committed))?;
        writeln!(f, "stores:")?;
        for server in &self.actor_states {
            let value = server.store.query(&()).ok().and_then(|found| found.kvs.into_iter().next());
            let value =
                value.map_or("empty".to_owned(), |pair| format!("k={}", pair.record.value.escape_ascii()));
            let (id, applied, hash) =
                (server.node().id(), server.store.applied().index, content_hash(&server.snapshot()) >> 32);
            writeln!(f, "  {id} {value} applied={applied} snapshot={hash:08x}")?;
        }
        if self.checks(REFINES) {
            writeln!(f, "abstract cluster{}:", if self.holds(REFINES) { "" } else { ", before this step" })?;
            for (id, spec::Replica { prefix, tail, known }) in &cluster.replicas {
                writeln!(f, "  n{id} prefix={prefix} known={known} tail={}", shorthand::entries(tail))?;
            }
        }
        let crashes = if self.crashes > 0 { format!(", {} crashes", self.crashes) } else { String::new() };
        writeln!(f, "spent: {spent}{crashes}")?;
        match violated {
            Some((property, detail)) => write!(f, "VIOLATED {property}: {detail}"),
            None => {
                f.write_str("every property holds:")?;
                PROPERTIES
                    .iter()
                    .filter(|name| self.checks(name))
                    .try_for_each(|name| write!(f, "\n  {name}"))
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
        let flights = self.links().iter().flat_map(|(&(from, to), queue)| {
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
                ActorModelAction::Timeout(actor, _)
                | ActorModelAction::SelectRandom { actor, .. }
                | ActorModelAction::Crash(actor)
                | ActorModelAction::Recover(actor),
            ) => Event::At(actor.into()),
            Action::Move(_) | Action::Partition(_) | Action::Heal => Event::Elsewhere,
        }
    }

    fn broken(&self) -> Option<&'static str> {
        self.history.violated.as_ref().map(|(property, _)| *property)
    }
}
