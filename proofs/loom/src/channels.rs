//! Cases that check the queue, the watch and the answer separately, under any engine.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use crate::engine::{Load, thread};
use crate::handoff::{Closed, Refused, Rules, answer_under, block_on, queue_under, watch_under};

/// Each accepted value arrives once, in its producer's order, and each refused value is returned. The queue never
/// exceeds its capacity. The consumer gets `Closed` only after it has taken every value.
pub(crate) fn queue_delivers<R: Rules>(load: Load) {
    let capacity = load.clients.max(2) - 1;
    let (sender, mut receiver) = queue_under::<_, R>(capacity);
    let producers: Vec<_> = (0..load.clients)
        .map(|client| {
            let sender = sender.clone();
            thread::spawn(move || {
                let mut refused = Vec::new();
                for number in 0..load.each {
                    match sender.push((client, number)) {
                        Ok(()) => {}
                        Err(Refused::Full(value)) => refused.push(value),
                        Err(Refused::Closed(_)) => panic!("the receiver was dropped early"),
                    }
                }
                refused
            })
        })
        .collect();
    drop(sender);
    let mut batch = Vec::new();
    let mut taken = Vec::new();
    while block_on(receiver.take(&mut batch)).is_ok() {
        assert!(
            (1..=capacity).contains(&batch.len()),
            "{} queued items exceed the capacity {capacity}",
            batch.len()
        );
        taken.append(&mut batch);
    }
    for client in 0..load.clients {
        let numbers = taken.iter().filter(|(from, _)| *from == client).map(|(_, number)| number);
        assert!(numbers.is_sorted_by(|a, b| a < b), "client {client} is out of order: {taken:?}");
    }
    let refused =
        producers.into_iter().flat_map(|producer| producer.join().expect("the thread does not panic"));
    let all: Vec<_> = taken.into_iter().chain(refused).collect();
    let distinct: BTreeSet<_> = all.iter().collect();
    assert_eq!(
        (all.len(), distinct.len()),
        (load.clients * load.each, all.len()),
        "lost or duplicated: {all:?}"
    );
}

/// A receiver that moves to another task between polls is woken in the new task.
pub(crate) fn queue_wakes_the_latest<R: Rules>(load: Load) {
    let (sender, mut receiver) = queue_under::<_, R>(load.clients);
    let mut batch = Vec::new();
    let polled = receiver.poll_take(&mut Context::from_waker(Waker::noop()), &mut batch);
    assert_eq!(polled, Poll::Pending);
    for client in 0..load.clients {
        let sender = sender.clone();
        thread::spawn(move || sender.push(client).expect("the queue is not full"));
    }
    let mut left = load.clients;
    while left > 0 {
        block_on(receiver.take(&mut batch)).expect("a sender still exists");
        left -= batch.drain(..).count();
    }
}

/// A wait for a version that moves to another task between polls is woken in the new task.
pub(crate) fn watch_wakes_the_latest<R: Rules>(load: Load) {
    let last = load.each;
    let (mut publisher, watch) = watch_under::<_, _, R>(0, 0);
    let mut awaited = pin!(watch.reached(last));
    assert_eq!(awaited.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Pending);
    let publishing =
        thread::spawn(move || (1..=last).for_each(|version| publisher.publish(version, version)));
    assert_eq!(block_on(awaited).map(|view| view.version), Ok(last));
    publishing.join().expect("the thread does not panic");
}

/// Cancelling a wait, at any time, does not remove the registration of another waiter.
pub(crate) fn watch_survives_cancellation<R: Rules>(load: Load) {
    let last = load.each;
    let (mut publisher, watch) = watch_under::<_, _, R>(0, 0);
    let publishing =
        thread::spawn(move || (1..=last).for_each(|version| publisher.publish(version, version)));
    let others: Vec<_> = (1..load.clients)
        .map(|_| {
            let watch = watch.clone();
            thread::spawn(move || block_on(watch.reached(last)).expect("the version is published").version)
        })
        .collect();
    for awaited in 1..=last {
        let awaits = pin!(watch.reached(awaited));
        if let Poll::Ready(view) = awaits.poll(&mut Context::from_waker(Waker::noop())) {
            assert!(view.expect("the version is published").version >= awaited, "{awaited} is not reached");
        }
    }
    assert_eq!(block_on(watch.reached(last)).map(|view| view.version), Ok(last));
    publishing.join().expect("the thread does not panic");
    others.into_iter().for_each(|other| assert_eq!(other.join().expect("the thread does not panic"), last));
}

/// Versions only increase, and each keeps the value that was published with it. A waiter resumes once its version is
/// reached and no earlier, or gets `Closed` if the publisher is dropped first.
pub(crate) fn watch_advances<R: Rules>(load: Load) {
    let last = load.each;
    let (mut publisher, watch) = watch_under::<_, _, R>(0, 0);
    let look = move |watch: crate::handoff::Watch<usize, usize, R>| {
        let mut before = watch.latest();
        for awaited in 1..=last {
            let view = block_on(watch.reached(awaited)).expect("every version is published");
            assert!(view.version >= awaited, "{awaited} is not reached at {}", view.version);
            let after = watch.latest();
            assert!(before.version <= view.version && view.version <= after.version, "a view went back");
            assert!(view.value == view.version && after.value == after.version, "a view mixes two versions");
            before = after;
        }
        let end = block_on(watch.reached(last + 1));
        assert!(end == Err(Closed), "{} is not reached at {end:?}", last + 1);
    };
    let publishing =
        thread::spawn(move || (1..=last).for_each(|version| publisher.publish(version, version)));
    let others = (1..load.clients).map(|_| {
        let watch = watch.clone();
        thread::spawn(move || look(watch))
    });
    let others: Vec<_> = others.collect();
    look(watch.clone());
    others
        .into_iter()
        .chain([publishing])
        .for_each(|thread| thread.join().expect("the thread does not panic"));
}

/// Every request gets its own answer or `Closed`, whenever the receiver is dropped.
pub(crate) fn shutdown_answers_all_clients<R: Rules>(load: Load) {
    let (sender, mut receiver) = queue_under::<_, R>(1);
    let clients: Vec<_> = (0..load.clients)
        .map(|client| {
            let sender = sender.clone();
            thread::spawn(move || {
                for number in 0..load.each {
                    let (responder, pending) = answer_under::<_, R>();
                    let taken = sender.push(((client, number), responder)).is_ok();
                    if let Ok(answer) = block_on(pending) {
                        assert!(taken && answer == (client, number), "received another request's answer");
                    }
                }
            })
        })
        .collect();
    drop(sender);
    let mut batch = Vec::new();
    if block_on(receiver.take(&mut batch)).is_ok() {
        batch.drain(..).for_each(|(question, responder)| responder.answer(question));
    }
    drop(receiver);
    clients.into_iter().for_each(|client| client.join().expect("the thread does not panic"));
}
