//! Tests the results and the number of wake-ups of the primitives in `dkv::handoff`. `proofs/loom` checks
//! their interleavings.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use dkv::handoff::{Closed, Refused, Rounds, View, answer, block_on, commit_in_groups, queue, watch};

/// A task that only counts how often it is woken.
#[derive(Default)]
struct Task(AtomicUsize);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Task {
    fn poll<F: Future + Unpin>(self: &Arc<Self>, future: &mut F) -> Poll<F::Output> {
        pin!(future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }

    fn woken(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

#[test]
fn a_batch_costs_one_wake_up() {
    let (sender, mut receiver) = queue(8);
    let task = Arc::new(Task::default());
    let mut batch = Vec::new();
    assert_eq!(task.poll(&mut pin!(receiver.take(&mut batch))), Poll::Pending);
    for number in 0..5 {
        sender.push(number).expect("the queue has capacity");
    }
    assert_eq!(task.woken(), 1);
    assert_eq!(task.poll(&mut pin!(receiver.take(&mut batch))), Poll::Ready(Ok(())));
    assert_eq!(batch, [0, 1, 2, 3, 4]);
    sender.push(5).expect("the queue has capacity");
    assert_eq!(task.woken(), 1, "a consumer that is not waiting is not woken");
}

#[test]
fn a_full_queue_gives_the_value_back() {
    let (sender, mut receiver) = queue(2);
    let mut batch = Vec::new();
    assert_eq!([1, 2, 3].map(|number| sender.push(number)), [Ok(()), Ok(()), Err(Refused::Full(3))]);
    assert_eq!(block_on(receiver.take(&mut batch)), Ok(()));
    assert_eq!(sender.push(3), Ok(()));
    drop(receiver);
    assert_eq!(sender.push(4), Err(Refused::Closed(4)));
}

#[test]
fn the_memory_of_a_batch_is_used_again() {
    let (sender, mut receiver) = queue(100);
    let mut batch = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..4 {
        (0..100).for_each(|number| sender.push(number).expect("the queue has capacity"));
        assert_eq!(block_on(receiver.take(&mut batch)), Ok(()));
        addresses.push(batch.as_ptr());
        batch.clear();
    }
    assert_eq!(addresses[..2], addresses[2..]);
}

#[test]
fn the_last_producer_tells_the_consumer() {
    let (sender, mut receiver) = queue(2);
    let other = sender.clone();
    let task = Arc::new(Task::default());
    let mut batch: Vec<u8> = Vec::new();
    assert_eq!(task.poll(&mut pin!(receiver.take(&mut batch))), Poll::Pending);
    drop(sender);
    assert_eq!(task.woken(), 0);
    drop(other);
    assert_eq!(task.woken(), 1);
    assert_eq!(task.poll(&mut pin!(receiver.take(&mut batch))), Poll::Ready(Err(Closed)));
}

#[test]
fn a_consumer_that_goes_answers_everybody() {
    let (sender, receiver) = queue(2);
    let (responder, pending) = answer::<u8>();
    assert!(sender.push(responder).is_ok());
    drop(receiver);
    assert_eq!(block_on(pending), Err(Closed));
    let (responder, pending) = answer::<u8>();
    assert!(
        matches!(sender.push(responder), Err(Refused::Closed(_))),
        "the refused responder is dropped here"
    );
    assert_eq!(block_on(pending), Err(Closed));
}

#[test]
fn only_who_has_what_he_waits_for_is_woken() {
    let (mut publisher, watch) = watch(0, "nothing");
    let tasks: [Arc<Task>; 3] = std::array::from_fn(|_| Arc::default());
    let woken = || tasks.each_ref().map(|task| task.woken());
    let [mut first, mut same, mut last] = [1, 1, 3].map(|version| Box::pin(watch.reached(version)));
    assert_eq!(tasks[0].poll(&mut first), Poll::Pending);
    assert_eq!(tasks[1].poll(&mut same), Poll::Pending);
    assert_eq!(tasks[2].poll(&mut last), Poll::Pending);
    publisher.publish(2, "two");
    assert_eq!(woken(), [1, 1, 0]);
    assert_eq!(tasks[0].poll(&mut first), Poll::Ready(Ok(View { version: 2, value: "two" })));
    drop(publisher);
    assert_eq!(woken(), [1, 1, 1]);
    assert_eq!(tasks[1].poll(&mut same), Poll::Ready(Ok(View { version: 2, value: "two" })));
    assert_eq!(tasks[2].poll(&mut last), Poll::Ready(Err(Closed)));
    assert_eq!(watch.latest().value, "two", "the last view stays");
}

#[test]
fn who_gives_up_leaves_nothing_behind() {
    let (mut publisher, watch) = watch(0, ());
    let task = Arc::new(Task::default());
    for _ in 0..10 {
        assert_eq!(task.poll(&mut Box::pin(watch.reached(1))), Poll::Pending);
    }
    assert_eq!(Arc::strong_count(&task), 1);
    publisher.advance(1);
    assert_eq!(task.woken(), 0);
}

#[test]
fn a_publisher_that_would_go_back_stops_instead() {
    let (mut publisher, watch) = watch(5, ());
    let outcome = thread::spawn(move || publisher.advance(4)).join();
    assert!(outcome.is_err());
    assert_eq!(watch.latest().version, 5);
    assert_eq!(block_on(watch.reached(6)), Err(Closed));
}

#[test]
fn one_who_waits_gets_the_answer() {
    let (responder, mut pending) = answer();
    let task = Arc::new(Task::default());
    assert_eq!(task.poll(&mut pending), Poll::Pending);
    responder.answer("yes");
    assert_eq!(task.woken(), 1);
    assert_eq!(task.poll(&mut pending), Poll::Ready(Ok("yes")));
}

#[test]
fn the_latest_task_that_waits_is_the_one_to_wake() {
    let (responder, mut pending) = answer();
    let [before, after]: [Arc<Task>; 2] = std::array::from_fn(|_| Arc::default());
    assert_eq!(before.poll(&mut pending), Poll::Pending);
    assert_eq!(after.poll(&mut pending), Poll::Pending);
    responder.answer(());
    assert_eq!([before.woken(), after.woken()], [0, 1]);
}

#[test]
fn whatever_waits_can_move_between_threads() {
    fn moves<T: Send>(_: &T) {}
    let (_sender, mut receiver) = queue::<Vec<u8>>(1);
    let (_publisher, watch) = watch(0, Vec::<u8>::new());
    let (_responder, pending) = answer::<Vec<u8>>();
    moves(&receiver.take(&mut Vec::new()));
    moves(&watch.reached(1));
    moves(&pending);
}

#[test]
fn a_sync_that_fails_is_announced_to_nobody() {
    let (sender, mut writes) = queue(8);
    let mut outcomes = Vec::new();
    let mut announced = Vec::new();
    let write = |batch: u32| {
        let (responder, outcome) = answer::<()>();
        assert!(sender.push((batch, responder)).is_ok());
        outcome
    };
    outcomes.push(write(1));
    let sync = |batch: &mut Vec<(u32, _)>| {
        let is_second = batch[0].0 == 2;
        // Writes that arrive during the first sync form the second batch.
        if !is_second {
            outcomes.extend([write(2), write(2)]);
        }
        if is_second { Err("the disk failed") } else { Ok(()) }
    };
    assert_eq!(commit_in_groups(&mut writes, sync, |count| announced.push(count)), Err("the disk failed"));
    assert_eq!(announced, [1]);
    drop(writes);
    assert!(
        outcomes.into_iter().all(|outcome| block_on(outcome) == Err(Closed)),
        "every writer learns that the queue is closed"
    );
}

#[test]
fn a_read_is_served_by_a_round_that_began_after_it_came() {
    let mut rounds = Rounds::<&str>::default();
    assert!(!rounds.begin(), "no read is waiting");
    rounds.join("first");
    assert!(rounds.begin());
    rounds.join("late");
    assert!(!rounds.begin(), "a round is in progress");
    assert_eq!(rounds.end(), ["first"]);
    assert!(rounds.begin());
    assert_eq!(rounds.end(), ["late"]);
    assert_eq!(rounds.end(), [""; 0], "no round is in progress");
}
