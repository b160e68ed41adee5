//! States and actions as text, for counterexamples and the Explorer.
//!
//! `t1.0@g2` is the first attempt of client 1, with its home in group 2. `a=1(v2)` is a key, its value and its version.

use std::fmt;

use dkv::machine::OpOutcome;
use dkv::shard::{Call, Command, Request};

use super::history::{Status, list, record};
use super::model::{Action, Event, Fate, State};
use super::task::{Progress, Role};

/// The name of an enum's variant.
fn variant(value: &impl fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn call(call: &Call) -> String {
    let (group, request) = call;
    let text = match request {
        Request::Propose(
            command @ (Command::Prepare { txn, .. }
            | Command::Enqueue { txn, .. }
            | Command::Decide { txn, .. }
            | Command::Finish { txn, .. }
            | Command::Abort(txn)
            | Command::Forget(txn)),
        ) => format!("{} {txn:?}", variant(command)),
        Request::Propose(Command::Import { page, .. }) => {
            let changes =
                page.puts.iter().map(record).chain(page.deletes.iter().map(|key| format!("no {key:?}")));
            format!("Import {}{}", list(changes), if page.is_last { " (last)" } else { "" })
        }
        Request::Propose(Command::Map(change)) => variant(change),
        Request::Propose(command) => variant(command),
        Request::Read(query) | Request::StaleRead(query) => variant(query),
        request => variant(request),
    };
    format!("{text} to {group:?}")
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Role::Client(client) => write!(f, "coordinator {}", client + 1),
            Role::Recovery(txn, group) => write!(f, "recovery of {txn:?} in {group:?}"),
            Role::Mover(epoch) => write!(f, "mover of epoch {epoch}"),
        }
    }
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Event::Resume(task, map) => write!(f, "{} runs with map {}", task.role, map.version),
            Event::Call(task, at, fate) => {
                let fate = match fate {
                    Fate::Answered => "is answered",
                    Fate::Lost => "is lost",
                    Fate::Late => "times out",
                    Fate::Doubled => "is doubled",
                };
                let (sent, _) = &task.round[*at];
                write!(f, "{}: {} {fate}", task.role, call(sent))
            }
            Event::Stray(stray) => write!(f, "a stray {} arrives", call(stray)),
            Event::Crash(task) => write!(f, "{} crashes", task.role),
            Event::Recover(txn, group) => write!(f, "{} starts", Role::Recovery(*txn, *group)),
            Event::BeginMove(keys, to) => write!(f, "a move of {} to {to:?} begins", keys.join(", ")),
            Event::StartMover(map) => write!(f, "a further {} starts", Role::Mover(map.moves[0].epoch)),
            Event::Cancel(epoch) => write!(f, "the move of epoch {epoch} is cancelled"),
            Event::ResumeSlots(group, epoch) => write!(f, "{group:?} resumes the slots of epoch {epoch}"),
            Event::Raise => f.write_str("the cluster reaches level 3"),
            Event::Compact(group) => write!(f, "{group:?} compacts its history"),
            Event::Restart(group) => write!(f, "{group:?} restarts from its snapshot"),
        }
    }
}

fn status(status: &Status) -> String {
    match status {
        Status::Unsent => "not sent".to_owned(),
        Status::Open { .. } => "no answer".to_owned(),
        Status::Failed(error) => format!("failed as {error:?}"),
        Status::Answered { outcome, .. } => {
            let outcomes = outcome.outcomes.iter().map(|outcome| match outcome {
                OpOutcome::Range(range) => list(range.kvs.iter().map(record)),
                outcome => variant(outcome),
            });
            format!("answered {} {}", if outcome.succeeded { "then" } else { "else" }, list(outcomes))
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(broken) = &self.violation {
            writeln!(f, "VIOLATED {}: {}", broken.property, broken.detail)?;
        }
        for (client, known) in self.history.iter().enumerate() {
            writeln!(f, "client {}: {}", client + 1, status(known))?;
        }
        let map = self.cluster.map();
        let slots = list(map.groups.iter().map(|(id, placement)| format!("{id:?}: {}", placement.slots)));
        let moves = list(map.moves.iter().map(|it| format!("{} to {:?}", it.slots, it.to)));
        writeln!(f, "map {}: slots {slots}, moves {moves}", map.version)?;
        for (id, group) in self.cluster.data_groups() {
            let keys = group.keys.iter().map(|kv| record(kv) + if group.serves(kv) { "" } else { " hidden" });
            let open = group.open.iter().map(|txn| {
                format!("{} {txn:?}", if group.locks.contains_key(txn) { "lock" } else { "record" })
            });
            let revision = group.revision().0;
            let served = &group.served;
            writeln!(
                f,
                "{id:?}: serves {served}, revision {revision}, keys {}, holds {}",
                list(keys),
                list(open)
            )?;
        }
        for task in self.tasks.iter().filter(|task| !task.round.is_empty()) {
            let calls = task.round.iter().map(|(sent, progress)| match progress {
                Progress::Replied(reply) => format!("{}: {}", call(sent), variant(reply)),
                Progress::Sent | Progress::Doubled => call(sent),
            });
            writeln!(f, "{} has sent {}", task.role, list(calls))?;
        }
        writeln!(f, "strays: {}", list(self.strays.iter().map(|stray| call(stray))))?;
        write!(f, "left: {:?}", self.budget)
    }
}
