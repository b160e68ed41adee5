//! What all subcommands share: output, exit statuses, interrupts and the thread count.

use std::io::{ErrorKind, Write as _};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dkv_models::bug_search::table;
use dkv_models::search::progress::Watch;

pub(crate) fn cores() -> NonZeroUsize {
    std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)
}

/// Says what is wrong with the arguments, and returns the exit status.
pub(crate) fn refuse(error: String) -> u8 {
    tell!("error: {error}");
    2
}

/// Whether something can be kept in a folder, before it has taken long to find. The error says what to print.
pub(crate) fn prepare(folder: Option<&Path>) -> Result<(), String> {
    let Some(folder) = folder else { return Ok(()) };
    table::prepare(folder).map_err(|error| format!("cannot write to {}: {error}", folder.display()))
}

/// Whoever closed standard output does not want to know. Where it cannot be written, nobody may take this for a success.
pub(crate) fn say(text: &str) {
    if let Err(error) = writeln!(std::io::stdout(), "{text}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        tell!("error: cannot write to standard output: {error}");
        std::process::exit(2);
    }
}

/// Interrupts that follow each other so closely are one: some who end a program tell it and its group.
const ONE_INTERRUPT: Duration = Duration::from_millis(500);

/// The first interrupt ends what is watched, the second the process.
pub(crate) fn stop_when_interrupted(watch: &Arc<Watch>) {
    let watch = watch.clone();
    let mut first = None;
    if let Err(error) = ctrlc::set_handler(move || {
        if first.get_or_insert_with(Instant::now).elapsed() > ONE_INTERRUPT {
            std::process::exit(3);
        }
        watch.stop();
    }) {
        tell!(
            "warning: cannot install the interrupt handler, so an interrupt will exit without a report: {error}"
        );
    }
}
