//! The `dkv` command.

use std::process::ExitCode;

/// A server allocates for every packet and every request, and often frees on another thread (decision 0020).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    dkv::cli::run()
}
