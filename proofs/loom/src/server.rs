//! Cases that combine the queue, the watch and the answer as a server does: group commit and batched reads.

use std::collections::VecDeque;
use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use crate::engine::{Load, thread};
use crate::handoff::{
    Closed, Pending, Responder, Rounds, Rules, Sender, Watch, answer_under, block_on, commit_in_groups,
    queue_under, watch_under,
};

/// An event of the consensus task.
enum Event {
    Writes,
    Reads,
    Durable,
    LogEnded,
    Confirmed,
    Over,
}

/// A write, identified by its client and sequence number.
type Write = (usize, usize);

/// A queue of requests, each of which is answered with a log index.
type Requests<R> = Sender<Responder<usize, R>, R>;

/// The durable writes, used only for assertions. The engine does not see this lock, so it does not affect the schedule.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<Vec<Write>>>);

/// A sync has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SyncFailed;

impl Disk {
    fn content(&self) -> Vec<Write> {
        self.0.lock().expect("the lock is not poisoned").clone()
    }

    /// Makes a batch durable, or fails if it contains `bad`.
    fn sync(&self, batch: &mut Vec<Write>, bad: Option<Write>) -> Result<(), SyncFailed> {
        if bad.is_some_and(|bad| batch.contains(&bad)) {
            return Err(SyncFailed);
        }
        self.0.lock().expect("the lock is not poisoned").append(batch);
        Ok(())
    }
}

/// Every write is acknowledged, none before it is durable, and none is written twice.
pub(crate) fn group_commit<R: Rules>(load: Load) {
    let (disk, answered) = write_in_groups::<R>(load, None);
    let mut all = disk.content();
    all.sort_unstable();
    all.dedup();
    assert_eq!((all.len(), answered), (load.clients * load.each, all.len()), "each write is on disk once");
}

/// The sync fails for the batch that contains the first client's first write. No write in that batch or a later one is
/// acknowledged, and no client waits forever.
pub(crate) fn sync_fails<R: Rules>(load: Load) {
    let bad = (0, 0);
    let (disk, answered) = write_in_groups::<R>(load, Some(bad));
    let content = disk.content();
    assert!(!content.contains(&bad), "the failed write is not on disk");
    assert!(answered <= content.len(), "{answered} are acknowledged, and {} durable", content.len());
}

/// Clients submit writes to the consensus task, which passes them to a log thread that syncs them in batches. The batch
/// that contains `bad` fails. Returns the disk and the number of acknowledged writes.
fn write_in_groups<R: Rules>(load: Load, bad: Option<Write>) -> (Disk, usize) {
    let disk = Disk::default();
    let (sender, mut proposals) = queue_under::<_, R>(load.clients);
    let clients: Vec<_> = (0..load.clients)
        .map(|client| {
            let sender = sender.clone();
            let disk = disk.clone();
            thread::spawn(move || write_each(client, load.each, &sender, &disk, bad.is_some()))
        })
        .collect();
    drop(sender);

    let (writes, mut to_log) = queue_under::<_, R>(usize::MAX);
    let (reports, mut reported) = queue_under::<usize, R>(usize::MAX);
    let log_disk = disk.clone();
    let log = thread::spawn(move || {
        let sync = |batch: &mut Vec<_>| log_disk.sync(batch, bad);
        let announce =
            |count| assert!(reports.push(count).is_ok(), "the consensus task still receives reports");
        // The result matters only to an operator. The consensus task notices a failure when this thread drops its
        // channels.
        let _ended = commit_in_groups(&mut to_log, sync, announce);
    });

    let mut batch = Vec::new();
    let mut waiting = VecDeque::<Responder<(), R>>::new();
    let mut answered = 0;
    let mut counts = Vec::new();
    let mut open = true;
    loop {
        let next = |context: &mut Context<'_>| {
            if let Poll::Ready(taken) = reported.poll_take(context, &mut counts) {
                return Poll::Ready(taken.map_or(Event::LogEnded, |()| Event::Durable));
            }
            if open && let Poll::Ready(taken) = proposals.poll_take(context, &mut batch) {
                match taken {
                    Ok(()) => return Poll::Ready(Event::Writes),
                    Err(_) => open = false,
                }
            }
            if !open && waiting.is_empty() { Poll::Ready(Event::Over) } else { Poll::Pending }
        };
        match block_on(poll_fn(next)) {
            Event::Writes => {
                for (write, responder) in batch.drain(..) {
                    // A log thread that has failed refuses the write. It also closes the reports, which ends this loop.
                    assert!(writes.push(write).is_ok() || bad.is_some(), "only a failed log refuses a write");
                    waiting.push_back(responder);
                }
            }
            Event::Durable => {
                for count in counts.drain(..) {
                    waiting.drain(..count).for_each(|responder| responder.answer(()));
                    answered += count;
                }
            }
            Event::LogEnded | Event::Reads | Event::Confirmed | Event::Over => break,
        }
    }
    // Dropping the responders gives `Closed` to the clients that still wait.
    drop((writes, proposals, waiting));
    clients.into_iter().chain([log]).for_each(|thread| thread.join().expect("the thread does not panic"));
    (disk, answered)
}

/// Submits `count` writes, one at a time, and checks that each acknowledged write is durable.
fn write_each<R: Rules>(
    client: usize,
    count: usize,
    sender: &Sender<(Write, Responder<(), R>), R>,
    disk: &Disk,
    may_fail: bool,
) {
    for number in 0..count {
        let (responder, pending) = answer_under::<_, R>();
        let is_taken = sender.push(((client, number), responder)).is_ok();
        assert!(is_taken || may_fail, "each client has one write");
        match block_on(pending) {
            Ok(()) => {
                let is_durable = disk.content().contains(&(client, number));
                assert!(is_durable, "acknowledged and not durable");
            }
            Err(Closed) => assert!(may_fail, "this disk does not fail"),
        }
    }
}

/// Writes and then reads, and checks that the read sees the write.
fn write_then_read<R: Rules>(to_write: &Requests<R>, to_read: &Requests<R>, store: &Watch<usize, usize, R>) {
    let request = |queue: &Requests<R>| {
        let (responder, pending) = answer_under::<_, R>();
        assert!(queue.push(responder).is_ok(), "each client has one request");
        block_on(pending).expect("the request is answered")
    };

    let written = request(to_write);
    let read = request(to_read);
    assert!(read >= written, "a read at {read} misses the write at {written}");

    let view = block_on(store.reached(read)).expect("everything committed is applied");
    assert!(view.value >= written, "the view misses the write at {written}");
}

/// Each client writes and then reads. A second member confirms the leader asynchronously. Meanwhile writes continue,
/// and new readers wait for the next round. A read must see every write that was acknowledged before it began, even if
/// the view is published after the acknowledgement.
pub(crate) fn reads_share_rounds<R: Rules>(load: Load) {
    let (to_write, mut writes) = queue_under::<Responder<usize, R>, R>(load.clients);
    let (to_read, mut reads) = queue_under::<Responder<usize, R>, R>(load.clients);
    let (mut publisher, store) = watch_under::<_, _, R>(0, 0);
    let clients: Vec<_> = (0..load.clients)
        .map(|_| {
            let to_write = to_write.clone();
            let to_read = to_read.clone();
            let store = store.clone();
            thread::spawn(move || {
                for _ in 0..load.each {
                    write_then_read(&to_write, &to_read, &store);
                }
            })
        })
        .collect();
    drop((to_write, to_read));

    let (to_member, mut requests) = queue_under::<Responder<(), R>, R>(1);
    let member = thread::spawn(move || {
        let mut batch = Vec::new();
        while block_on(requests.take(&mut batch)).is_ok() {
            batch.drain(..).for_each(|leader| leader.answer(()));
        }
    });

    let mut batch = Vec::new();
    let mut readers = Vec::new();
    let mut committed = 0;
    let mut rounds = Rounds::<_, R>::default();
    // The round in flight: the commit index at its start, and the pending confirmation.
    let mut round: Option<(usize, Pending<(), R>)> = None;
    loop {
        let next = |context: &mut Context<'_>| {
            if let Some((_, confirmation)) = &mut round
                && let Poll::Ready(outcome) = Pin::new(confirmation).poll(context)
            {
                outcome.expect("the member answers");
                return Poll::Ready(Event::Confirmed);
            }
            match writes.poll_take(context, &mut batch) {
                Poll::Ready(Ok(())) => Poll::Ready(Event::Writes),
                written => match reads.poll_take(context, &mut readers) {
                    Poll::Ready(Ok(())) => Poll::Ready(Event::Reads),
                    Poll::Ready(Err(_)) if written.is_ready() => Poll::Ready(Event::Over),
                    _ => Poll::Pending,
                },
            }
        };
        match block_on(poll_fn(next)) {
            Event::Writes => {
                let first = committed + 1;
                committed += batch.len();
                (first..).zip(batch.drain(..)).for_each(|(index, responder)| responder.answer(index));
                publisher.publish(committed, committed);
            }
            Event::Reads => readers.drain(..).for_each(|reader| rounds.join(reader)),
            Event::Confirmed => {
                let (read_index, _) = round.take().expect("a round is in flight");
                rounds.end().into_iter().for_each(|reader| reader.answer(read_index));
            }
            Event::Durable | Event::LogEnded | Event::Over => break,
        }
        if rounds.begin() {
            let (leader, confirmation) = answer_under();
            assert!(to_member.push(leader).is_ok(), "one round is in flight at a time");
            round = Some((committed, confirmation));
        }
    }
    drop(to_member);
    clients.into_iter().chain([member]).for_each(|thread| thread.join().expect("the thread does not panic"));
}
