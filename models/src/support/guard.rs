//! Turns panics into values. A failed assertion in production code is a finding, and its path must survive.
//!
//! Only production code and its checks run guarded. An assertion in the models' own tables says nothing about
//! the protocol, so it stops the run. Left out: aborts and endless loops.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

thread_local! {
    static GUARDED: Cell<bool> = const { Cell::new(false) };
    static PANICKED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `body` and catches a panic without printing it.
///
/// # Errors
/// `body` panicked. The error has the panic's message and location.
pub fn guarded<T>(body: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let outer = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if GUARDED.get() {
                PANICKED.set(Some(panic.to_string()));
            } else {
                outer(panic);
            }
        }));
    });
    let outer = GUARDED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(body));
    GUARDED.set(outer);
    result.map_err(|_| PANICKED.take().unwrap_or_else(|| "panicked".to_owned()))
}
