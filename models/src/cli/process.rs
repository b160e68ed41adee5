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

/// Prints an error about the arguments or files, and returns exit status 2.
pub(crate) fn refuse(error: String) -> u8 {
    tell!("error: {error}");
    2
}

/// Checks that the `--save` folder is writable, so that a bad path fails before a long search.
pub(crate) fn prepare(folder: Option<&Path>) -> Result<(), String> {
    let Some(folder) = folder else { return Ok(()) };
    table::prepare(folder).map_err(|error| format!("cannot write to {}: {error}", folder.display()))
}

/// Prints a line to standard output. A closed pipe is ignored. Any other error exits with status 2, so that lost output
/// cannot pass for success.
pub(crate) fn say(text: &str) {
    if let Err(error) = writeln!(std::io::stdout(), "{text}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        tell!("error: cannot write to standard output: {error}");
        std::process::exit(2);
    }
}

/// Interrupts within this time count as one, because some programs signal both a process and its group.
const ONE_INTERRUPT: Duration = Duration::from_millis(500);

/// Installs an interrupt handler. The first interrupt stops `watch`, and the second exits the process.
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
