//! Tests of `src/core`, which does no I/O.

mod apply_loop;
mod checkpoints;
mod codec;
mod kv;
mod language_ports;
mod machine;
mod raft;
mod regressions;
mod replica;
