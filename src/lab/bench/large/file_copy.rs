//! Times a synced file copy, which is the baseline for a catch-up.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use tokio::task::yield_now;
use tokio::time::Instant;

use crate::lab::bench::progress::Progress;

const CHUNK_BYTES: u64 = 1 << 20;

/// Copies `total_bytes` from the files below `directory` to the file `target`, syncs it, and removes it. Returns the
/// seconds until the end of the sync. Reads the files again if they are too short.
pub(super) async fn time(
    directory: &Path,
    target: &Path,
    total_bytes: u64,
    progress: &Progress,
) -> io::Result<f64> {
    let mut copy = File::create(target)?;
    let mut chunk = vec![0; CHUNK_BYTES as usize];
    let start = Instant::now();
    let mut done_bytes = 0;
    while done_bytes < total_bytes {
        let before = done_bytes;
        // The member may remove a file meanwhile.
        for mut file in files(directory).iter().flat_map(File::open) {
            while let count @ 1.. =
                file.read(&mut chunk[..CHUNK_BYTES.min(total_bytes - done_bytes) as usize])?
            {
                copy.write_all(&chunk[..count])?;
                done_bytes += count as u64;
                progress.show(format_args!(
                    "copying files: {} of {} MiB",
                    done_bytes >> 20,
                    total_bytes >> 20
                ));
                // Lets the caller notice Ctrl-C.
                yield_now().await;
            }
        }
        if done_bytes == before {
            return Err(io::Error::other("the member has no files to copy"));
        }
    }
    copy.sync_all()?;
    let seconds = start.elapsed().as_secs_f64();
    fs::remove_file(target).map(|()| seconds)
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
