//! Cases for the channels to and from the worker threads: the pool, deferred wake-ups and the relay.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::engine::{Load, thread};
use crate::handoff::{Responder, Rules, Wakeups, answer_under, block_on, pool, queue_under, relay};

/// Concurrent jobs are spread evenly, each arrives once, and a finished job no longer counts against its worker.
pub(crate) fn pool_balances<R: Rules>(load: Load) {
    let (pool, mut inboxes) = pool::<usize, R>(load.clients);
    let pool = Arc::new(pool);
    let acceptors = Vec::from_iter((0..load.clients).map(|job| {
        let pool = Arc::clone(&pool);
        thread::spawn(move || pool.assign(job))
    }));
    acceptors.into_iter().for_each(|acceptor| acceptor.join().expect("the thread does not panic"));
    let mut running = Vec::new();
    for inbox in &mut inboxes {
        let mut jobs = Vec::new();
        block_on(inbox.take(&mut jobs)).expect("the pool still exists");
        assert_eq!(jobs.len(), 1, "the jobs are spread unevenly");
        running.append(&mut jobs);
    }
    assert!((0..load.clients).all(|job| running.iter().any(|(found, _)| *found == job)), "a job was lost");

    drop(running.pop());
    let acceptor = thread::spawn(move || pool.assign(usize::MAX));
    let mut idle = inboxes.pop().expect("there is a worker");
    let mut jobs = Vec::new();
    block_on(idle.take(&mut jobs)).expect("the idle worker gets the next job");
    assert!(block_on(idle.take(&mut Vec::new())).is_err(), "the worker outlives its pool");
    acceptor.join().expect("the thread does not panic");
}

/// A producer that defers its wake-up does not delay another producer's value.
pub(crate) fn quiet_push_delays_no_other_value<R: Rules>(_load: Load) {
    let (sender, mut receiver) = queue_under::<_, R>(2);
    let consumer = thread::spawn(move || {
        let mut batch = Vec::new();
        let mut taken = Vec::new();
        while taken.len() < 2 && block_on(receiver.take(&mut batch)).is_ok() {
            taken.append(&mut batch);
        }
        taken
    });
    let kept = sender.push_quietly("quiet").expect("the queue is not full");
    sender.push("loud").expect("the queue is not full");
    assert_eq!(consumer.join().expect("the thread does not panic"), ["quiet", "loud"]);
    drop(kept);
}

/// Workers and an event loop, wired as in a server: requests and replies are quiet, and relays deliver the wake-ups.
pub(crate) fn relays_carry_requests<R: Rules>(load: Load) {
    let (sender, mut requests) = queue_under::<_, R>(load.clients);
    let workers = Vec::from_iter((0..load.clients).map(|worker| {
        let sender = sender.clone();
        thread::spawn(move || {
            let (relay, task) = relay::<R>();
            let mut task = pin!(task);
            let mut client = pin!(async {
                for number in 0..load.each {
                    let (responder, reply) = answer_under::<_, R>();
                    let queued = sender.push_quietly(((worker, number), responder, relay.clone()));
                    drop(relay.pass(queued.ok().expect("the queue is not full")));
                    assert_eq!(reply.await, Ok((worker, number)));
                }
            });
            block_on(poll_fn(|context| {
                assert!(task.as_mut().poll(context).is_pending(), "the relay has a handle");
                client.as_mut().poll(context)
            }));
        })
    }));
    drop(sender);
    let mut batch = Vec::new();
    while block_on(requests.take(&mut batch)).is_ok() {
        let mut wakeups = Wakeups::default();
        for (request, responder, relay) in batch.drain(..) {
            wakeups.add(relay.pass(responder.answer_quietly(request)));
        }
    }
    workers.into_iter().for_each(|worker| worker.join().expect("the thread does not panic"));
}

/// A wake-up arrives whether the relay's task delivers it, is dropped while holding it, or was dropped before.
pub(crate) fn relay_loses_nothing<R: Rules>(_load: Load) {
    let (relay, task) = relay::<R>();
    let (responder, reply) = answer_under::<_, R>();
    let client = thread::spawn(move || block_on(reply));
    let worker = thread::spawn(move || pin!(task).poll(&mut Context::from_waker(Waker::noop())));
    drop(relay.pass(responder.answer_quietly(7)));
    assert_eq!(client.join().expect("the thread does not panic"), Ok(7));
    assert_eq!(worker.join().expect("the thread does not panic"), Poll::Pending);
}

/// An event loop ignores new reads while its ReadIndex is in flight. It takes them when the confirmation wakes it, and
/// waits for reads again once it is idle.
pub(crate) fn reads_wait_for_a_turn<R: Rules>(load: Load) {
    let (read, mut reads) = queue_under::<_, R>(load.clients);
    let (ask, mut questions) = queue_under::<_, R>(1);
    let peer = thread::spawn(move || {
        let mut batch: Vec<Responder<(), R>> = Vec::new();
        while block_on(questions.take(&mut batch)).is_ok() {
            batch.drain(..).for_each(|question| question.answer(()));
        }
    });
    let worker =
        thread::spawn(move || (0..load.clients).for_each(|id| read.push(id).expect("the queue is not full")));
    let mut batch = Vec::new();
    let mut served = Vec::new();
    while !batch.is_empty() || block_on(reads.take(&mut batch)).is_ok() {
        let (question, confirmed) = answer_under::<_, R>();
        assert!(ask.push(question).is_ok(), "one round is in flight at a time");
        block_on(confirmed).expect("the peer answers");
        served.append(&mut batch);
        _ = reads.poll_take(&mut Context::from_waker(Waker::noop()), &mut batch);
    }
    assert!(served.into_iter().eq(0..load.clients), "a read was lost");
    drop(ask);
    [peer, worker].into_iter().for_each(|thread| thread.join().expect("the thread does not panic"));
}
