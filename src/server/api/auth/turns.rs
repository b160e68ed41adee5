//! Gives the few turns for hashing to the calls in a [`Queue`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;
use tonic::Status;

use crate::core::requests::logins::{Client, Queue, Ticket};
use crate::server::api::errors;

/// How many hashes are computed at once. Each takes 19 MiB.
const HASHES_MAX: usize = 2;

/// The bytes of the requests that may wait. They must leave most of the member's memory for requests to other calls.
const WAITING_BYTES_MAX: u64 = 2 << 20;

/// The least that a request counts as, so that 16,384 fit. After a restart all clients log in at once, and a new Go client
/// does not retry.
const REQUEST_BYTES_MIN: u64 = 128;

struct State {
    queue: Queue,
    /// Wakes each waiting call. A call whose sender is dropped was refused.
    wakers: BTreeMap<Ticket, oneshot::Sender<()>>,
    running: Vec<Ticket>,
}

impl State {
    fn give_free_turns(&mut self) {
        while self.running.len() < HASHES_MAX
            && let Some(ticket) = self.queue.pop()
        {
            self.running.push(ticket);
            // A call that is being cancelled gives the turn back itself.
            _ = self.wakers.remove(&ticket).expect("a waiting call has a waker").send(());
        }
    }
}

#[derive(Clone)]
pub(super) struct Turns(Arc<Mutex<State>>);

impl Default for Turns {
    fn default() -> Turns {
        let state =
            State { queue: Queue::new(WAITING_BYTES_MAX), wakers: BTreeMap::new(), running: Vec::new() };
        Turns(Arc::new(Mutex::new(state)))
    }
}

/// A place in the queue, and then the right to hash. Dropping it gives up either.
pub(super) struct Turn {
    turns: Turns,
    ticket: Ticket,
}

impl Turns {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Waits for the turn of a request of so many bytes.
    pub(super) async fn take(&self, client: Client, bytes: u64) -> Result<Turn, Status> {
        let (waker, woken) = oneshot::channel();
        let turn = {
            let mut state = self.lock();
            let (ticket, dropped) =
                state.queue.push(client, bytes.clamp(REQUEST_BYTES_MIN, WAITING_BYTES_MAX));
            state.wakers.insert(ticket, waker);
            for ticket in dropped {
                state.wakers.remove(&ticket);
            }
            state.give_free_turns();
            Turn { turns: self.clone(), ticket }
        };
        woken.await.map_err(|_| errors::too_many())?;
        Ok(turn)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.turns.lock();
        state.queue.cancel(self.ticket);
        state.wakers.remove(&self.ticket);
        state.running.retain(|ticket| *ticket != self.ticket);
        state.give_free_turns();
    }
}
