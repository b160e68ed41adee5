//! Temporary directories, and the files in them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs, process, thread};

/// A temporary directory. Dropping it removes it.
///
/// The field is public for `release`. Other tests use [`Scratch::path`].
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    /// `name` must be unique among the tests.
    pub(crate) fn new(name: &str) -> Scratch {
        Scratch::create(&env::temp_dir(), name)
    }

    /// A directory in memory where the system has one, for a test that is not about disks. `name` may repeat.
    pub(crate) fn in_memory(name: &str) -> Scratch {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_owned() } else { env::temp_dir() };
        Scratch::create(&parent, &format!("memory-{name}-{}", CREATED.fetch_add(1, Ordering::Relaxed)))
    }

    fn create(parent: &Path, name: &str) -> Scratch {
        let path = parent.join(format!("dkv-{name}-{}", process::id()));
        drop(fs::remove_dir_all(&path));
        fs::create_dir_all(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Scratch(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for Scratch {
    /// A test that fails prints the end of each log, since a rare failure may not recur.
    fn drop(&mut self) {
        if thread::panicking() {
            print_logs(&self.0);
        }
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Prints the last lines of each log in a directory and its subdirectories.
fn print_logs(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            print_logs(&path);
        } else if path.extension().is_some_and(|end| end == "log") {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            eprintln!("--- {}\n{}", path.display(), lines[lines.len().saturating_sub(20)..].join("\n"));
        }
    }
}

/// Copies the files of a directory that has no subdirectories.
pub(crate) fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap_or_else(|error| panic!("{}: {error}", to.display()));
    for (name, bytes) in read_files(from) {
        fs::write(to.join(name), bytes).unwrap_or_else(|error| panic!("{error}"));
    }
}

/// The files of a directory with their content, by name.
pub(crate) fn read_files(path: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut files: Vec<_> = entries
        .map(|entry| entry.unwrap_or_else(|error| panic!("{error}")).path())
        .map(|path| {
            let name = path.file_name().expect("the path has a file name").to_string_lossy().into_owned();
            (name, fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
        })
        .collect();
    files.sort();
    files
}

/// Rewrites a file with the bytes that `change` leaves.
pub(crate) fn change_file(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    change(&mut bytes);
    fs::write(path, bytes).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}
