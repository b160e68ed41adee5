//! The queue of logins under floods of every shape, and the limit on guesses.

use std::time::Duration;

use dkv::policy::logins::{Attempt, Client, Failures, Queue, Ticket};

use super::choices::{Counted, explore, for_all};

/// How many logins of one byte the queue holds.
const CAPACITY: u64 = 12;

/// How one number of a flood's logins compares with that of its victim, which is 0.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    Same,
    Other,
    /// Each login has a new one.
    Changing,
}

/// A client waits for one login of a flood, whatever its size, if anything that the flood keeps tells them apart. If not, it
/// waits only for the logins that came before it.
pub(super) fn floods() -> Counted {
    use self::Shape::*;
    for_all(|choices| {
        let victim =
            Client { is_root: choices.flip("the victim is root"), source: 0, user: 0, connection: 0 };
        let is_root = choices.flip("the flood claims to be root");
        let shapes =
            ["source", "user", "connection"].map(|name| choices.pick(name, &[Same, Other, Changing]));
        let bytes = choices.pick("bytes of each login", &[1, 5]);
        let mut sent = 0;
        let mut flood = |queue: &mut Queue, count: u64| {
            let mut dropped = Vec::new();
            for _ in 0..count {
                sent += 1;
                let [source, user, connection] = shapes.map(|shape| [0, 1, 1 + sent][shape as usize]);
                dropped.extend(queue.push(Client { is_root, source, user, connection }, bytes).1);
            }
            dropped
        };

        let mut queue = Queue::new(CAPACITY);
        flood(&mut queue, choices.pick("logins before", &[0, 1, 3, 40]));
        let (ticket, mut dropped) = queue.push(victim, 1);
        let per_turn = choices.pick("logins in each turn", &[1, 2, 20]);
        let is_apart = is_root != victim.is_root || shapes.into_iter().find(|it| *it != Same) == Some(Other);
        for _ in 0..if is_apart { 2 } else { CAPACITY } {
            dropped.extend(flood(&mut queue, per_turn));
            if dropped.contains(&ticket) {
                ensure!(!is_apart, "the victim is dropped");
                return Ok(());
            }
            if queue.pop() == Some(ticket) {
                return Ok(());
            }
        }
        Err("the victim still waits".to_owned())
    })
}

/// Each login leaves the queue once, the bytes stay within their bound, and none is dropped while there is room.
pub(super) fn tickets() -> Counted {
    let client = |is_root, source, connection| Client { is_root, source, user: 0, connection };
    let clients = [client(true, 0, 0), client(false, 0, 0), client(false, 0, 1), client(false, 1, 0)];
    explore([(Queue::new(4), Vec::<(Ticket, u64)>::new())], 5, |(queue, waiting), choices| {
        let total = |waiting: &[(Ticket, u64)]| waiting.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let left = match choices.pick("step", &["push", "pop", "cancel"]) {
            "push" => {
                let bytes = choices.pick("bytes", &[1, 3]);
                let (ticket, dropped) = queue.push(choices.pick("client", &clients), bytes);
                waiting.push((ticket, bytes));
                ensure!(dropped.is_empty() == (total(waiting) <= 4), "{dropped:?} are dropped");
                dropped
            }
            "pop" => {
                let next = queue.pop();
                ensure!(next.is_none() == waiting.is_empty(), "the next is {next:?}");
                Vec::from_iter(next)
            }
            _ => {
                let oldest = waiting.first().map(|(ticket, _)| *ticket);
                // A call cancels its ticket at its end, even if that has left the queue.
                [oldest; 2].into_iter().flatten().for_each(|ticket| queue.cancel(ticket));
                Vec::from_iter(oldest)
            }
        };
        let before = waiting.len();
        waiting.retain(|(ticket, _)| !left.contains(ticket));
        ensure!(waiting.len() + left.len() == before, "{left:?} did not all wait");
        ensure!(total(waiting) <= 4, "the queue holds {waiting:?}");
        Ok(())
    })
}

/// A client learns about ten passwords, and then about one a second. The right one ends the limit.
pub(super) fn guesses() -> Counted {
    for_all(|choices| {
        let pause = Duration::from_millis(choices.pick("milliseconds between attempts", &[0, 250, 1000]));
        let repeats = choices.flip("each guess is sent twice");
        let mut failures = Failures::default();
        let mut now = Duration::ZERO;
        for round in [0, 100] {
            let mut checked = 0;
            for guess in round..round + 30 {
                now += pause;
                if failures.attempt(guess, now) == Attempt::Counted {
                    checked += 1;
                    failures.note(guess, false);
                    ensure!(
                        !repeats || failures.attempt(guess, now) == Attempt::Repeated,
                        "a repetition counts"
                    );
                }
            }
            ensure!(checked == 10 + (20 * pause).as_secs(), "{checked} passwords are checked");
            now += Duration::from_secs(1);
            ensure!(failures.attempt(999, now) == Attempt::Counted, "the right password is not checked");
            failures.note(999, true);
        }
        Ok(())
    })
}
