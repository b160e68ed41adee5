//! Sends the requests of a [`Procedure`], and keeps its time.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Shards;
use super::limits::{Admission, Limits, Line, RangePlaces};
use crate::core::auth::Caller;
use crate::core::machine::Txn;
use crate::core::raft::{Index, Refusal};
use crate::core::replica::Failure;
use crate::core::shard::control::{Outcome, Task};
use crate::core::shard::{
    Answer, Call, Command, Coordinator, GroupId, Next, Pause, Procedure, Reply, Request, Shipped, TxnError,
};

/// How long a request waits for the meta group, after a data group has shown that the map is stale.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// A future that goes on in a task of its own if it is dropped early. A cancelled call then leaves no lock behind.
struct Detaching<T: Send + 'static>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T: Send + 'static> Detaching<T> {
    async fn run(mut self) -> T {
        poll_fn(|context| {
            let polled = self.0.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(context));
            self.0.take_if(|_| polled.is_ready());
            polled
        })
        .await
    }
}

impl<T: Send + 'static> Drop for Detaching<T> {
    fn drop(&mut self) {
        if let Some(future) = self.0.take().filter(|_| !std::thread::panicking())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(future);
        }
    }
}

/// The client of a procedure.
struct Waiter {
    caller: Arc<Caller>,
    /// Closes when the client goes away.
    presence: oneshot::Sender<()>,
    is_read: bool,
    begun: Instant,
    retry_time: Duration,
    /// The line of the group in which it first met a conflict, and its place there.
    line: Option<Arc<Line>>,
    place: Option<OwnedSemaphorePermit>,
    /// The latest [`Reply::Waiting`].
    ahead: Option<Index>,
}

impl Waiter {
    fn has_given_up(&self) -> bool {
        let in_line = self.line.as_ref().map(|line| line.deadline(self.begun, self.retry_time));
        self.presence.is_closed() || Instant::now() >= in_line.unwrap_or(self.begun + self.retry_time)
    }

    /// Joins a line at the first conflict. Tells the line if its queue has advanced.
    fn observe(&mut self, limits: &Limits, group: GroupId, reply: &Reply) {
        match *reply {
            Reply::Conflict => _ = self.line.get_or_insert_with(|| limits.line(group)),
            Reply::Waiting(ahead) => {
                let line = self.line.get_or_insert_with(|| limits.line(group));
                if self.ahead.replace(ahead).is_some_and(|before| before != ahead) {
                    line.note_progress();
                }
            }
            _ => {}
        }
    }

    /// Waits for a place in its line. Returns false if it has given up.
    async fn take_place(&mut self) -> bool {
        let Some(line) = self.line.clone() else { return true };
        let mut entered = std::pin::pin!(line.enter(self.is_read));
        while self.place.is_none() && !self.has_given_up() {
            tokio::select! {
                place = &mut entered => self.place = place,
                () = self.presence.closed() => {}
                () = sleep_until(line.deadline(self.begun, self.retry_time)) => {}
            }
        }
        self.place.is_some()
    }
}

impl Shards {
    /// Runs a client's transaction. See [`Coordinator::pinned`] and [`Coordinator::may_be_stale`].
    pub(crate) async fn execute(
        self: &Arc<Self>,
        txn: Txn,
        caller: Arc<Caller>,
        connection: &RangePlaces,
        pinned: Option<GroupId>,
        may_be_stale: bool,
    ) -> Result<(Answer, Admission), TxnError> {
        self.await_map().await.ok_or(TxnError::Moving)?;
        let retry_time = self.retry_time();
        let busy = TxnError::Unavailable(Failure::Refused(Refusal::Busy));
        let admission = timeout(retry_time, self.limits.admit(&txn, connection)).await.map_err(|_| busy)?;
        let coordinator: Coordinator = Coordinator::new(txn, self.random());
        let shards = Arc::clone(self);
        let coordinator = coordinator.pinned(pinned).may_be_stale(may_be_stale);
        let coordinator = coordinator.within(self.meta.settings().entry_limits);
        let (presence, _present) = oneshot::channel();
        let mut waiter = Waiter {
            caller,
            presence,
            is_read: coordinator.is_read_only(),
            begun: Instant::now(),
            retry_time,
            line: None,
            place: None,
            ahead: None,
        };
        // The admission goes with the future, so a client gains nothing by cancelling its calls.
        let run = async move {
            let answer = shards.drive(coordinator, Some(&mut waiter)).await?;
            waiter.line.iter().for_each(|line| line.note_progress());
            Ok((answer, admission))
        };
        let result = Detaching(Some(Box::pin(run))).run().await;
        match &result {
            Ok((answer, _)) if answer.revisions.len() > 1 => self.counters.cross_group.add(1),
            Err(TxnError::Contended) => self.counters.contended.add(1),
            Err(TxnError::Unknown) => self.counters.unknown.add(1),
            _ => {}
        }
        result
    }

    /// Runs work of the control plane.
    pub(super) async fn run_task(self: &Arc<Self>, task: Task<Shipped>) -> Outcome {
        let outcome = match task {
            Task::Call((group, found)) if self.map().is_none() => {
                self.call(group, &found).await;
                Outcome::Unfinished
            }
            task => self.drive(task, None).await,
        };
        self.reload_map();
        outcome
    }

    /// Runs a procedure to its end, or until its client gives up. The map must exist.
    async fn drive<P: Procedure>(
        self: &Arc<Self>,
        mut procedure: P,
        mut waiter: Option<&mut Waiter>,
    ) -> P::Output {
        let mut replies = Vec::new();
        let mut pauses = 0u32;
        let mut renewed_at = None;
        loop {
            let map = self.map().expect("a map is never removed");
            let step = procedure.step(&map, std::mem::take(&mut replies));
            self.send_all(step.background);
            match step.next {
                Next::Done(output) => return output,
                Next::Round(calls) => {
                    if let (Some(waiter), [(_, Request::Propose(Command::Enqueue { .. }))]) =
                        (&mut waiter, &calls[..])
                    {
                        if !waiter.take_place().await {
                            break;
                        }
                        renewed_at.get_or_insert_with(Instant::now);
                    }
                    if let Some(at) =
                        renewed_at.as_mut().filter(|at| at.elapsed() >= self.abandoned_after() / 4)
                    {
                        *at = Instant::now();
                        self.send_all(procedure.renewals());
                    }
                    let groups: Vec<GroupId> = calls.iter().map(|(group, _)| *group).collect();
                    replies = self.round(calls, waiter.as_ref().map(|waiter| &waiter.caller)).await;
                    if let Some(waiter) = &mut waiter {
                        let replies = groups.into_iter().zip(&replies);
                        replies.for_each(|(group, reply)| waiter.observe(&self.limits, group, reply));
                    }
                }
                Next::Pause(_) if waiter.as_ref().is_some_and(|waiter| waiter.has_given_up()) => break,
                Next::Pause(Pause::Turn) => {}
                Next::Pause(pause) => {
                    self.counters.retries.add(waiter.is_some().into());
                    self.pause(pause, pauses).await;
                    pauses = pauses.saturating_add(1);
                }
            }
        }
        self.send_all(procedure.releases());
        procedure.give_up()
    }

    /// Sends requests whose replies do not matter.
    fn send_all(self: &Arc<Self>, calls: Vec<Call>) {
        calls.into_iter().for_each(|call| drop(tokio::spawn(Arc::clone(self).call_owned(call, None))));
    }

    /// Pauses after `earlier` pauses of the same request.
    pub(crate) async fn pause(&self, pause: Pause, earlier: u32) {
        sleep(pause.duration(earlier, self.random())).await;
        if pause == Pause::Moved {
            drop(timeout(REFRESH_WAIT, self.current_map()).await);
        }
    }

    async fn round(self: &Arc<Self>, calls: Vec<Call>, caller: Option<&Arc<Caller>>) -> Vec<Reply> {
        if let [(group, request)] = &calls[..] {
            return vec![self.call_as(*group, request, caller.map(Arc::as_ref)).await];
        }
        let tasks: Vec<_> = calls
            .into_iter()
            .map(|call| tokio::spawn(Arc::clone(self).call_owned(call, caller.cloned())))
            .collect();
        let mut replies = Vec::with_capacity(tasks.len());
        for task in tasks {
            replies.push(task.await.unwrap_or(Reply::Failed(Failure::Unknown)));
        }
        replies
    }

    async fn call_owned(self: Arc<Self>, call: Call, caller: Option<Arc<Caller>>) -> Reply {
        let (group, request) = call;
        self.call_as(group, &request, caller.as_deref()).await
    }
}
