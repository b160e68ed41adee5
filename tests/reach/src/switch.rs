//! The run-time switches of the mutants. Only the mutated copy of `dkv-pure` compiles this file.
//!
//! `DKV_MUTANT` holds the number of the active mutant. Without it, each switch prints `reached N` when it first runs,
//! and `differs N` when its mutant would first have behaved differently.

extern crate std;

use core::sync::atomic::{AtomicU8, Ordering::Relaxed};

const UNKNOWN: u8 = 0;
const OFF: u8 = 1;
const ON: u8 = 2;

static STATES: [[AtomicU8; 2]; super::MUTANTS] =
    [const { [const { AtomicU8::new(UNKNOWN) }; 2] }; super::MUTANTS];

#[cold]
fn look_up(number: usize, differs: bool) -> bool {
    let active = std::env::var("DKV_MUTANT").ok();
    if active.is_none() {
        std::println!("{} {number}", if differs { "differs" } else { "reached" });
    }
    let is_on = differs && active.is_some_and(|active| active.parse() == Ok(number));
    STATES[number][usize::from(differs)].store(if is_on { ON } else { OFF }, Relaxed);
    is_on
}

#[inline]
fn switch(number: usize, differs: bool) -> bool {
    match STATES[number][usize::from(differs)].load(Relaxed) {
        OFF => false,
        ON => true,
        _ => look_up(number, differs),
    }
}

#[inline]
pub(crate) fn on(number: usize) -> bool {
    switch(number, true)
}

#[inline]
pub(crate) fn flip(number: usize, original: bool) -> bool {
    original != on(number)
}

#[inline]
pub(crate) fn pick(number: usize, original: bool, mutated: bool) -> bool {
    original != switch(number, original != mutated)
}
