//! The program behind the scripts `tests/reach/coverage` and `tests/reach/mutants`, which describe their usage.
//!
//! It runs in the root of the repository. `switch.rs` is not one of its modules: it goes into the mutated copy.

mod coverage;
mod mutants;
mod operators;
mod schemata;
mod source;
mod trial;

use std::path::Path;
use std::process::ExitCode;

type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// FNV-1a with the finaliser of SplitMix64. Unlike the standard hasher, it is the same in every release of Rust.
fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, step);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let has_passed = match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["coverage", lcov] => coverage::report(Path::new(lcov), false),
        ["coverage", lcov, "--pin"] => coverage::report(Path::new(lcov), true),
        ["mutants", place, arguments @ ..] => mutants::run(Path::new(place), arguments),
        _ => Err("run tests/reach/coverage or tests/reach/mutants".into()),
    };
    match has_passed {
        Ok(has_passed) => ExitCode::from(u8::from(!has_passed)),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}
