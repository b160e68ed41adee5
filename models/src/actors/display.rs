//! The text of the actor model's states and actions, in the [notation](shorthand) that the models share.
//!
//! Timers are not shown. Those that may fire are among the next actions.

use std::fmt;

use dkv::raft::Timer;
use stateright::actor::{ActorModelAction, Id};

use super::{Action, Budgets, Ghost, PROPERTIES, Process, REFINES, SystemState, link};
use crate::cluster::diagram::{Drawn, Event, Fate};
use crate::cluster::shorthand::{self, Flight};
use crate::refinement::spec;
use crate::support::interned::content_hash;

impl<P: Process> fmt::Display for Action<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |actor: &Id| format!("n{}", usize::from(*actor) + P::FIRST_ID);
        match self {
            Action::Move(ActorModelAction::Deliver { src, dst, msg }) => {
                write!(f, "deliver {}→{} {}", name(src), name(dst), P::packet_text(msg))
            }
            Action::Move(ActorModelAction::Timeout(id, timer)) => write!(f, "fire {timer:?} of {}", name(id)),
            Action::Move(ActorModelAction::SelectRandom { actor, random, .. }) => {
                write!(f, "propose {} at {}", P::request_text(random), name(actor))
            }
            Action::Move(ActorModelAction::Crash(id)) => write!(f, "crash {}", name(id)),
            Action::Move(ActorModelAction::Recover(id)) => write!(f, "restart {}", name(id)),
            Action::Move(other) => write!(f, "{other:?}"),
            Action::Partition(id) => write!(f, "partition {}", name(&Id::from(*id))),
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

/// The text that the Explorer shows for a state.
impl<P: Process> fmt::Debug for SystemState<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ghost { cluster, spent, violated } = &self.history;
        for (member, is_down) in self.actor_states.iter().zip(&self.crashed) {
            writeln!(f, "{}{}", member.node(), if *is_down { " DOWN" } else { "" })?;
        }

        let mut flights = self.flights();
        for flight in &mut flights {
            (flight.from, flight.to) = link::<P>(flight.from, flight.to);
        }
        shorthand::network(f, &flights, cluster.cuts.iter().copied())?;
        writeln!(f, "committed: {}", shorthand::entries_by(&*self.committed, P::command_text))?;

        writeln!(f, "stores:")?;
        for member in &self.actor_states {
            let value = member.store_text();
            let id = member.node().id();
            let applied = member.applied();
            let hash = content_hash(&member.snapshot()) >> 32;
            writeln!(f, "  {id} {value} applied={applied} snapshot={hash:08x}")?;
        }

        if self.checks(REFINES) {
            writeln!(f, "abstract cluster{}:", if self.holds(REFINES) { "" } else { ", before this step" })?;
            for (id, spec::Replica { prefix, tail, known }) in &cluster.replicas {
                writeln!(
                    f,
                    "  n{id} prefix={prefix} known={known} tail={}",
                    shorthand::entries_by(tail, P::command_text)
                )?;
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

impl<P: Process> Drawn for SystemState<P> {
    type Action = Action<P>;
    type Packet = String;

    const FIRST_ID: usize = P::FIRST_ID;

    fn lifelines(&self) -> usize {
        self.actor_states.len()
    }

    fn flights(&self) -> Vec<Flight<String>> {
        let flights = self.links().iter().flat_map(|(&(from, to), queue)| {
            queue.iter().map(move |packet| Flight {
                from: from.into(),
                to: to.into(),
                packet: P::packet_text(packet),
            })
        });
        flights.collect()
    }

    fn event(&self, action: &Action<P>) -> Event<String> {
        match *action {
            Action::Move(ActorModelAction::Deliver { src, dst, ref msg }) => Event::Packet(
                Flight { from: src.into(), to: dst.into(), packet: P::packet_text(msg) },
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
