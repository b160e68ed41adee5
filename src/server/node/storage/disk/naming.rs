//! Adds the operation and the file to an error of the operating system.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Turns the error of an operation on `path` into one that names both. The kind stays.
pub(super) fn failed(operation: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {operation} {}: {error}", path.display()))
}

/// As [`failed`], for an open file. The system knows its present name, so no file needs to carry one through renames.
pub(super) fn failed_on(operation: &str, file: &File) -> impl FnOnce(io::Error) -> io::Error {
    move |error| {
        // Another error, such as the end of the file, means something only to the caller, who explains it.
        if error.raw_os_error().is_none() {
            return error;
        }
        match path_of(file) {
            Some(path) => failed(operation, &path)(error),
            None => error,
        }
    }
}

#[cfg(not(target_os = "macos"))]
fn path_of(file: &File) -> Option<PathBuf> {
    use std::os::fd::AsRawFd;
    std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

#[cfg(target_os = "macos")]
fn path_of(file: &File) -> Option<PathBuf> {
    let mut path = PathBuf::new();
    nix::fcntl::fcntl(file, nix::fcntl::FcntlArg::F_GETPATH(&mut path)).ok()?;
    Some(path)
}

#[cfg(test)]
mod tests {
    use std::{env, fs, process};

    use crate::server::node::storage::disk::{Directory, Disk, DiskFile};

    #[test]
    fn every_failed_operation_names_its_file() {
        let path = env::temp_dir().join(format!("dkv-named-errors-{}", process::id()));
        let directory = Directory::take(&path).expect("the directory is new");
        directory.create("before").expect("the disk works");
        let mut read_only = fs::File::open(path.join("before")).expect("it exists");
        let write_only = fs::OpenOptions::new().write(true).open(path.join("before")).expect("it exists");
        directory.rename("before", "after").expect("the disk works");
        fs::create_dir(path.join("folder")).expect("the disk works");
        let outcomes = [
            ("cannot write", "/after", read_only.write_at(0, b"x")),
            ("cannot resize", "/after", read_only.set_length(1)),
            ("cannot read", "/after", write_only.read_at(0, &mut [0])),
            ("cannot open", "/missing", directory.open("missing").map(drop)),
            ("cannot create", "/folder", directory.create("folder").map(drop)),
            ("cannot rename", "/missing", directory.rename("missing", "other")),
            ("cannot remove", "/missing", directory.remove("missing")),
        ];
        fs::remove_dir_all(&path).expect("the directory exists");
        let on_directory = [
            ("cannot sync", "named-errors", directory.sync_names()),
            ("cannot list", "named-errors", directory.names().map(drop)),
        ];
        for (operation, file, outcome) in outcomes.into_iter().chain(on_directory) {
            let message = outcome.expect_err(operation).to_string();
            assert!(message.starts_with(operation) && message.contains(file), "{message}");
        }
    }
}
