//! Syncs and errors of files that are reached by their path, and not through a [`Disk`](super::disk::Disk).

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Adds the path to an error, and keeps its kind.
pub(crate) fn in_file(path: &Path) -> impl Fn(io::Error) -> io::Error + Copy {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Makes a file or directory durable, with every directory that leads to it on its file system. They may all be new,
/// and another program may have created them.
pub(crate) fn sync_path(path: &Path) -> io::Result<()> {
    let path = path.canonicalize().map_err(in_file(path))?;
    let device = path.metadata().map_err(in_file(&path))?.dev();
    for step in path.ancestors() {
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

/// A user may pass through a directory without being allowed to open it. A read-only file system has nothing to sync.
fn cannot_sync(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported)
}
