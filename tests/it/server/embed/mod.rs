//! Tests of how a member starts and stops, as `dkv serve` and within another program.

mod addresses;
mod foreign_files;
mod in_process;
mod initial_flags;
mod start_and_stop;
mod syncs;
