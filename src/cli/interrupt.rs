//! Handles Ctrl-C during a campaign. The first one stops the runs and prints the summary. The second one exits
//! at once.

use std::process;
use std::sync::atomic::{AtomicBool, Ordering};

/// What shells give a command that an interrupt ended: 128 and the number of the signal.
pub(crate) const STATUS: u8 = 130;

static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// From here on an interrupt is only noted. Where that is not possible, it ends the process as ever.
pub(crate) fn watch() {
    let noted = ctrlc::set_handler(|| {
        if IS_REQUESTED.swap(true, Ordering::Relaxed) {
            process::exit(i32::from(STATUS));
        }
    });
    if let Err(error) = noted {
        eprintln!("dkv: cannot handle Ctrl-C, so an interrupt will print no summary: {error}");
    }
}

/// Whether somebody wants an end.
pub(crate) fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed)
}
