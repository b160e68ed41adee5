//! Locks that exclude other tests, whether they are threads of this process or processes of their own.
//!
//! `cargo test` runs the tests of a binary on threads, and nextest gives each test a process. A static `Mutex` would
//! exclude nothing under nextest.

use std::fs::{self, File};
use std::path::Path;

/// Waits until no other test has the turn `name`. The turn ends when the file is dropped, or its process ends.
///
/// The file keeps its content from one turn to the next.
pub(crate) fn take_turn(name: &str) -> File {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("turns");
    fs::create_dir_all(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let path = folder.join(name);
    let opened = File::options().read(true).write(true).create(true).truncate(false).open(&path);
    let file = opened.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    file.lock().unwrap_or_else(|error| panic!("cannot lock {}: {error}", path.display()));
    file
}
