//! The user as which this cluster's links log in to other clusters.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

/// A longer file is the wrong file.
const FILE_BYTES_MAX: u64 = 4096;

/// A file with one line, `NAME:PASSWORD`. It is read for each login, so it can be replaced at any time.
#[derive(Clone, Debug)]
pub(crate) struct UserFile(PathBuf);

/// Why the file is unusable. The message holds nothing of its content.
#[derive(Debug, thiserror::Error)]
#[error("--geo-user-file {}: {source}", path.display())]
pub(crate) struct UserFileError {
    path: PathBuf,
    source: io::Error,
}

impl UserFile {
    /// Checks that the file can be used.
    pub(crate) fn open(path: PathBuf) -> Result<UserFile, UserFileError> {
        let file = UserFile(path);
        file.read().map(|_| file)
    }

    /// The name and the password.
    pub(super) fn read(&self) -> Result<(String, String), UserFileError> {
        let failed = |source| UserFileError { path: self.0.clone(), source };
        let text = File::open(&self.0)
            .and_then(|file| io::read_to_string(file.take(FILE_BYTES_MAX + 1)))
            .map_err(failed)?;
        let line = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        match line.split_once(':') {
            Some((name, password))
                if !name.is_empty() && !line.contains('\n') && text.len() as u64 <= FILE_BYTES_MAX =>
            {
                Ok((name.to_owned(), password.to_owned()))
            }
            _ => Err(failed(io::Error::other(format!(
                "expected one line NAME:PASSWORD of up to {FILE_BYTES_MAX} bytes"
            )))),
        }
    }
}
