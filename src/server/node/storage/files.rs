//! Syncs files that other programs or earlier processes have written, and names a file in an error.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Adds the path to an error that lacks it, and keeps its kind.
pub(crate) fn in_file(path: &Path) -> impl Fn(io::Error) -> io::Error + Copy {
    move |error| {
        let message = error.to_string();
        let is_named = message.starts_with("cannot ") && message.contains(&format!(" {}", path.display()));
        if is_named { error } else { io::Error::new(error.kind(), format!("{}: {message}", path.display())) }
    }
}

/// Makes a file or directory durable, with every directory that leads to it on its file system. They may all be new,
/// and another program may have created them.
pub(crate) fn sync_path(path: &Path) -> io::Result<()> {
    let path = match path.canonicalize() {
        Ok(path) => path,
        // A relative path may be usable although the user cannot enter the directories above the current one.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Path::new(".").join(path),
        Err(error) => return Err(in_file(path)(error)),
    };
    let device = path.metadata().map_err(in_file(&path))?.dev();
    for step in path.ancestors().filter(|step| !step.as_os_str().is_empty()) {
        if step.metadata().map_err(in_file(step))?.dev() != device {
            break;
        }
        match File::open(step).and_then(|file| file.sync_all()) {
            Err(error) if cannot_sync(&error) => {}
            synced => synced.map_err(in_file(step))?,
        }
    }
    Ok(())
}

/// Syncs a file, or a directory with all that is below it. It skips what it cannot open, whose reader reports that.
pub(crate) fn sync_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        // Opening a pipe would block, and a link may lead anywhere.
        if entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_file()) {
            sync_tree(&entry.path())?;
        }
    }
    let Ok(file) = File::open(path) else { return Ok(()) };
    file.sync_all().inspect_err(|_| evict(&file)).map_err(in_file(path))
}

/// Drops the clean pages of a file from the cache, and with them those that a failed sync has left.
#[cfg(target_os = "linux")]
pub(crate) fn evict(file: &File) {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    // The call fails only for a pipe or a bad descriptor.
    _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn evict(_: &File) {}

/// A user may pass through a directory without being allowed to open it. A read-only file system has nothing to sync.
fn cannot_sync(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported)
}
