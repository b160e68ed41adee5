//! Runs the event loop of a group on a thread that does nothing else.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::{io, thread};

use tokio::runtime::Builder;

use super::driver::Driver;
use crate::handoff::{Pending, Responder, answer};
use crate::node::runtime::Home;
use crate::node::storage::engine::forbid_reads_on_this_thread;
use crate::raft::Raft;

/// A running consensus thread. Dropping it stops the thread.
pub(in crate::node) struct ConsensusThread {
    running: Option<Responder<()>>,
    ended: Option<Pending<thread::Result<()>>>,
}

impl ConsensusThread {
    /// Starts the thread. The transport stays on the current one.
    pub(in crate::node) fn spawn(driver: Driver<Raft>) -> io::Result<ConsensusThread> {
        let ((running, stopped), (end, ended), transport) = (answer(), answer(), Home::current());
        let run = async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = driver.run(transport) => {}
            }
        };
        thread::Builder::new().name("consensus".to_owned()).spawn(move || {
            forbid_reads_on_this_thread();
            let runtime = Builder::new_current_thread().enable_time().build();
            let runtime = runtime.expect("a runtime without I/O needs no resources");
            end.answer(catch_unwind(AssertUnwindSafe(|| runtime.block_on(run))));
        })?;
        Ok(ConsensusThread { running: Some(running), ended: Some(ended) })
    }

    /// Waits until the event loop has ended. If it has panicked, so does this.
    pub(in crate::node) async fn ended(&mut self) {
        let Some(ended) = &mut self.ended else { return };
        let outcome = ended.await;
        self.ended = None;
        if let Ok(Err(panic)) = outcome {
            resume_unwind(panic);
        }
    }

    /// Stops the event loop, and waits until it makes no more promises.
    pub(in crate::node) async fn stop(mut self) {
        self.running.take();
        self.ended().await;
    }
}
