//! Uses `dkv::handoff` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::task::{Context, Poll, Waker};

use dkv::handoff::{
    Closed, Pending, Publisher, Receiver, Refused, Responder, Rounds, Rules, Sender, Shared, Strict, View,
    Watch, answer, answer_under, block_on, commit_in_groups, queue, queue_under, watch, watch_under,
};

use super::has;

// handoff::Closed
fn closed_literal() -> Closed { Closed }
fn closed_traits(this: Closed) -> impl Copy + Debug + Eq + Display + std::error::Error + Send + Sync { this }

// handoff::Pending
fn pending_defaults<T>(this: Pending<T>) -> Pending<T, Strict> { this }
fn pending_traits<T: Send, R: Rules>(this: Pending<T, R>)
    -> impl Future<Output = Result<T, Closed>> + Send + Sync
{
    this
}

// handoff::Publisher
fn publisher_defaults<V: Copy + Ord, T>(this: Publisher<V, T>) -> Publisher<V, T, Strict> { this }
fn publisher_traits<V: Copy + Ord + Send, T: Send, R: Rules>(this: Publisher<V, T, R>) -> impl Send + Sync {
    this
}
fn publisher_publish<V: Copy + Ord, T, R: Rules>(this: &mut Publisher<V, T, R>, version: V, value: T) {
    Publisher::<V, T, R>::publish(this, version, value)
}
fn publisher_advance<V: Copy + Ord, R: Rules>(this: &mut Publisher<V, (), R>, version: V) {
    Publisher::<V, (), R>::advance(this, version)
}

// handoff::Receiver
fn receiver_defaults<T>(this: Receiver<T>) -> Receiver<T, Strict> { this }
fn receiver_traits<T: Send, R: Rules>(this: Receiver<T, R>) -> impl Send + Sync { this }
fn receiver_take<T: Send, R: Rules>(this: &mut Receiver<T, R>, batch: &mut Vec<T>)
    -> impl Future<Output = Result<(), Closed>> + Send
{
    Receiver::<T, R>::take(this, batch)
}
fn receiver_poll_take<T, R: Rules>(this: &mut Receiver<T, R>, context: &mut Context<'_>, batch: &mut Vec<T>)
    -> Poll<Result<(), Closed>>
{
    Receiver::<T, R>::poll_take(this, context, batch)
}
fn receiver_is_abandoned<T, R: Rules>(this: &Receiver<T, R>) -> bool { Receiver::<T, R>::is_abandoned(this) }

// handoff::Refused
fn refused_match<T>(this: Refused<T>) {
    match this {
        Refused::Full(a) => has::<T>(a),
        Refused::Closed(a) => has::<T>(a),
    }
}
fn refused_traits<T: Send + Sync + Copy + Debug + Eq>(this: Refused<T>)
    -> impl Copy + Debug + Eq + Send + Sync
{
    this
}

// handoff::Responder
fn responder_defaults<T>(this: Responder<T>) -> Responder<T, Strict> { this }
fn responder_traits<T: Send, R: Rules>(this: Responder<T, R>) -> impl Send + Sync { this }
fn responder_answer<T, R: Rules>(this: Responder<T, R>, answer: T) { Responder::<T, R>::answer(this, answer) }

// handoff::Rounds
fn rounds_defaults<T>(this: Rounds<T>) -> Rounds<T, Strict> { this }
fn rounds_traits<T: Send + Sync, R: Rules>(this: Rounds<T, R>) -> impl Default + Send + Sync { this }
fn rounds_join<T, R: Rules>(this: &mut Rounds<T, R>, reader: T) { Rounds::<T, R>::join(this, reader) }
fn rounds_begin<T, R: Rules>(this: &mut Rounds<T, R>) -> bool { Rounds::<T, R>::begin(this) }
fn rounds_end<T, R: Rules>(this: &mut Rounds<T, R>) -> Vec<T> { Rounds::<T, R>::end(this) }

// handoff::Rules
struct OwnHandoffRules<T>(T);
impl<T> Rules for OwnHandoffRules<T> where Self: Send + Sync + Sized + 'static {}
fn rules_supertraits<This: Rules>(this: This) -> impl Send + Sync + Sized + 'static { this }
fn rules_change<This: Rules, S, T, W: IntoIterator<Item = Waker>>(
    shared: &Shared<S, This>, change: impl FnOnce(&mut S) -> T, sleepers: impl FnOnce(&mut S) -> W,
) -> T {
    <This as Rules>::change::<S, T, W>(shared, change, sleepers)
}
fn rules_find_or_sleep<This: Rules, S, T>(
    shared: &Shared<S, This>, find: impl FnOnce(&mut S) -> Option<T>,
    sleep: impl FnOnce(&mut S) -> Option<Waker>,
) -> Poll<T> {
    <This as Rules>::find_or_sleep::<S, T>(shared, find, sleep)
}
fn rules_leave_waker<This: Rules>(sleeper: &mut Option<Waker>, waker: &Waker) -> Option<Waker> {
    <This as Rules>::leave_waker(sleeper, waker)
}
fn rules_has_room<This: Rules>(waiting: usize, capacity: usize) -> bool {
    <This as Rules>::has_room(waiting, capacity)
}
fn rules_is_over<This: Rules>(waiting: usize, closed: bool) -> bool {
    <This as Rules>::is_over(waiting, closed)
}
fn rules_give_up<This: Rules, T>(waiting: &mut Vec<T>) -> Vec<T> { <This as Rules>::give_up::<T>(waiting) }
fn rules_persist<This: Rules, E>(sync: impl FnOnce() -> Result<(), E>, announce: impl FnOnce())
    -> Result<(), E>
{
    <This as Rules>::persist::<E>(sync, announce)
}
fn rules_joins_round<This: Rules>() -> bool { <This as Rules>::joins_round() }
fn rules_is_reached<This: Rules, V: Ord>(at_least: V, version: V) -> bool {
    <This as Rules>::is_reached::<V>(at_least, version)
}

// handoff::Sender
fn sender_defaults<T>(this: Sender<T>) -> Sender<T, Strict> { this }
fn sender_traits<T: Send, R: Rules>(this: Sender<T, R>) -> impl Clone + Send + Sync { this }
fn sender_push<T, R: Rules>(this: &Sender<T, R>, value: T) -> Result<(), Refused<T>> {
    Sender::<T, R>::push(this, value)
}
fn sender_is_abandoned<T, R: Rules>(this: &Sender<T, R>) -> bool { Sender::<T, R>::is_abandoned(this) }

// handoff::Shared
fn shared_traits<S: Send, R: Send + Sync>(this: Shared<S, R>) -> impl Send + Sync { this }
fn shared_with<S, R, T>(this: &Shared<S, R>, section: impl FnOnce(&mut S) -> T) -> T {
    Shared::<S, R>::with::<T>(this, section)
}

// handoff::Strict
fn strict_literal() -> Strict { Strict }
fn strict_traits(this: Strict) -> impl Copy + Debug + Eq + Rules + Send + Sync { this }

// handoff::View
fn view_literal<V, T>(version: V, value: T) -> View<V, T> { View { version, value } }
fn view_traits<V: Send + Sync + Copy + Debug + Eq, T: Send + Sync + Copy + Debug + Eq>(this: View<V, T>)
    -> impl Copy + Debug + Eq + Send + Sync
{
    this
}

// handoff::Watch
fn watch_defaults<V: Copy + Ord, T>(this: Watch<V, T>) -> Watch<V, T, Strict> { this }
fn watch_traits<V: Copy + Ord + Send, T: Send, R: Rules>(this: Watch<V, T, R>) -> impl Clone + Send + Sync {
    this
}
fn watch_latest<V: Copy + Ord, T: Clone, R: Rules>(this: &Watch<V, T, R>) -> View<V, T> {
    Watch::<V, T, R>::latest(this)
}
fn watch_reached<V: Copy + Ord + Send, T: Clone + Send, R: Rules>(this: &Watch<V, T, R>, at_least: V)
    -> impl Future<Output = Result<View<V, T>, Closed>> + Send
{
    Watch::<V, T, R>::reached(this, at_least)
}

// handoff::answer
fn call_answer<T>() -> (Responder<T>, Pending<T>) { answer::<T>() }

// handoff::answer_under
fn call_answer_under<T, R: Rules>() -> (Responder<T, R>, Pending<T, R>) { answer_under::<T, R>() }

// handoff::block_on
fn call_block_on<F: Future>(future: F) -> F::Output { block_on::<F>(future) }

// handoff::commit_in_groups
fn call_commit_in_groups<T, E, R: Rules>(
    writes: &mut Receiver<T, R>, sync: impl FnMut(&mut Vec<T>) -> Result<(), E>, announce: impl FnMut(usize),
) -> Result<(), E> {
    commit_in_groups::<T, E, R>(writes, sync, announce)
}

// handoff::queue
fn call_queue<T>(capacity: usize) -> (Sender<T>, Receiver<T>) { queue::<T>(capacity) }

// handoff::queue_under
fn call_queue_under<T, R: Rules>(capacity: usize) -> (Sender<T, R>, Receiver<T, R>) {
    queue_under::<T, R>(capacity)
}

// handoff::watch
fn call_watch<V: Copy + Ord, T>(version: V, value: T) -> (Publisher<V, T>, Watch<V, T>) {
    watch::<V, T>(version, value)
}

// handoff::watch_under
fn call_watch_under<V: Copy + Ord, T, R: Rules>(version: V, value: T)
    -> (Publisher<V, T, R>, Watch<V, T, R>)
{
    watch_under::<V, T, R>(version, value)
}
