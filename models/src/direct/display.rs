//! Renders a state of the direct model as text and as a sequence diagram.

use std::fmt;

use dkv::cluster::Worker;

use crate::cluster::diagram::{Drawn, Event, Fate};
use crate::cluster::member::Subject;
use crate::cluster::shorthand::{self, Flight};
use crate::cluster::state::State;
use crate::direct::converge;
use crate::direct::memo::{Memo, Stepping};
use crate::inputs::actions::Action;
use crate::inputs::commands::Packet;
use crate::properties::{CONVERGENCE, STEPWISE};

/// The text that the Explorer shows for a state, including the verdict of each property.
impl<P: Subject> fmt::Debug for State<P> {
    #[inline(never)]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (id, member) in self.members().enumerate() {
            match member.node() {
                Some(node) => write!(f, "{node}")?,
                None => write!(f, "n{id} down, its log ends at {}", member.synced().last())?,
            }
            if member.pending() > 0 {
                write!(f, " | synced {} +{} writes", member.synced().last(), member.pending())?;
            }
            for worker in Worker::ALL.into_iter().filter(|worker| member.executor.has_work(*worker)) {
                write!(f, " | {} work pending", worker.name())?;
            }
            if member.waiting_requests() > 0 {
                write!(f, " | {} requests pending", member.waiting_requests())?;
            }
            writeln!(f)?;
        }

        shorthand::network(
            f,
            &self.flights(),
            self.directions().filter(|(from, to)| self.is_cut(*from, *to)),
        )?;
        writeln!(f, "committed: {}", shorthand::entries(self.ledger().entries()))?;
        writeln!(f, "spent: {}", self.spent)?;

        // The Explorer's pane is too narrow for long lines.
        let list = |names: &[&str]| {
            let lines: Vec<String> = names.chunks(5).map(|line| line.join(", ")).collect();
            lines.join(",\n  ")
        };
        let all = list(&STEPWISE);
        if let Some(broken) = &self.violated {
            write!(f, "VIOLATED {broken}")?;
            // The checks of a step stop at the first violation.
            let others = STEPWISE.into_iter().chain([CONVERGENCE]).filter(|name| *name != broken.property);
            return write!(f, "\nnot checked after the violation:\n  {}", list(&others.collect::<Vec<_>>()));
        }
        match converge::healed(&mut Memo::new(Stepping::Plain), self) {
            Ok(rounds) => {
                write!(f, "every property holds:\n  {all},\n  {CONVERGENCE} (converges in {rounds} rounds)")
            }
            Err(broken) if broken.property == CONVERGENCE => {
                write!(f, "VIOLATED {broken}\nevery other property holds:\n  {all}")
            }
            Err(broken) => write!(f, "every property holds here:\n  {all}\nVIOLATED later, {broken}"),
        }
    }
}

impl<P: Subject> Drawn for State<P> {
    type Action = Action;
    type Packet = Packet;

    fn lifelines(&self) -> usize {
        self.count()
    }

    fn flights(&self) -> Vec<Flight<Packet>> {
        let flights = self.directions().flat_map(|(from, to)| {
            let packets = self.queue(from, to).into_iter().flat_map(|queue| &queue.packets);
            packets.map(move |packet| Flight { from, to, packet: Packet::clone(packet) })
        });
        flights.collect()
    }

    fn event(&self, action: &Action) -> Event<Packet> {
        let (way, fate) = match *action {
            Action::Deliver(way) => (way, Fate::Delivered),
            Action::Duplicate(way) => (way, Fate::Duplicated),
            Action::Drop(way) => (way, Fate::Dropped),
            _ => return action.member().map_or(Event::Elsewhere, Event::At),
        };
        let mut link =
            self.flights().into_iter().filter(|flight| (flight.from, flight.to) == (way.from, way.to));
        link.nth(way.position.into()).map_or(Event::Elsewhere, |flight| Event::Packet(flight, fate))
    }

    fn broken(&self) -> Option<&'static str> {
        self.violated.as_ref().map(|broken| broken.property)
    }
}
