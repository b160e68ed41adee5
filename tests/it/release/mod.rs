//! Compatibility with release 0.1.0. `docs/library.md` states the promise that these tests enforce, and
//! `tests/fixtures/0.1.0/README.md` describes their input.

mod api;
mod commands;
mod endpoints;
mod outputs;
mod peers;
pub(crate) mod program;
pub(crate) mod stored;
mod survey;

use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use self::survey::assert_keys_remain;

/// The path of a fixture that release 0.1.0 wrote.
fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.1.0").join(name)
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn json(text: &[u8]) -> serde_json::Value {
    serde_json::from_slice(text).unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(text)))
}
