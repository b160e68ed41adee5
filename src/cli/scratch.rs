//! The temporary directories of commands, which SIGINT and SIGTERM remove.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, process, thread};

use tokio::signal::unix::{SignalKind, signal};

use crate::server::node::etcd::scratch::{Scratch, failed, remove_all_and};

const REMEDY: &str = ". Choose another --scratch-dir";

/// Creates a directory for a store.
pub(super) fn for_store(parent: &Path) -> io::Result<Scratch> {
    let mut scratch = create(parent).map_err(|error| failed(parent, &error, REMEDY))?;
    scratch.remedy = REMEDY;
    Ok(scratch)
}

/// Creates a directory that `--scratch-dir` does not move.
pub(super) fn create(parent: &Path) -> io::Result<Scratch> {
    static HANDLES_SIGNALS: AtomicBool = AtomicBool::new(false);
    if !HANDLES_SIGNALS.swap(true, Ordering::Relaxed) {
        exit_on_signals()?;
    }
    Scratch::create(parent)
}

/// From now on, SIGINT and SIGTERM remove the directories and end the process. SIGHUP is left alone, for `nohup`.
fn exit_on_signals() -> io::Result<()> {
    let (sender, registered) = std::sync::mpsc::channel();
    let watch = move || {
        let watched = tokio::runtime::Builder::new_current_thread().enable_io().build().and_then(|runtime| {
            runtime.block_on(async {
                let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
                let mut interrupt = signal(kinds[0])?;
                let mut terminate = signal(kinds[1])?;
                sender.send(Ok(())).ok();
                Ok(tokio::select! {
                    _ = interrupt.recv() => kinds[0],
                    _ = terminate.recv() => kinds[1],
                })
            })
        });
        match watched {
            Ok(kind) => remove_all_and(|| process::exit(128 + kind.as_raw_value())),
            Err(error) => drop(sender.send(Err(error))),
        }
    };
    thread::Builder::new().name("signals".to_owned()).spawn(watch)?;
    registered.recv().map_err(io::Error::other)?
}
