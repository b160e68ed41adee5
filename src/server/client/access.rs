//! The credentials with which a member connects to another cluster: a linked one, or an etcd that it takes over from.
//!
//! A `prefix` is that of the flags which name the files, such as `geo-`.

use std::error::Error;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use http::Uri;
use tokio_rustls::rustls::ClientConfig;

use super::credentials::ClientTls;
use super::saved::Readings;
use crate::server::tls::{self, HandshakeError};

/// A longer file is the wrong file.
const FILE_BYTES_MAX: u64 = 4096;

/// A file with one line, `NAME:PASSWORD`. It is read for each login, so it can be replaced at any time.
#[derive(Clone, Debug)]
pub(crate) struct UserFile {
    prefix: &'static str,
    path: PathBuf,
}

/// Why the file is unusable. The message holds nothing of its content.
#[derive(Debug, thiserror::Error)]
#[error("--{prefix}user-file {}: {source}", path.display())]
pub(crate) struct UserFileError {
    prefix: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl UserFile {
    /// Checks that the file can be used.
    pub(crate) fn open(prefix: &'static str, path: PathBuf) -> Result<UserFile, UserFileError> {
        let file = UserFile { prefix, path };
        file.read().map(|_| file)
    }

    /// The name and the password.
    pub(crate) fn read(&self) -> Result<Readings, UserFileError> {
        let failed = |source| UserFileError { prefix: self.prefix, path: self.path.clone(), source };
        let text =
            match File::open(&self.path).and_then(|file| io::read_to_string(file.take(FILE_BYTES_MAX + 1))) {
                // PowerShell writes UTF-16.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => tls::text::read(&self.path)
                    .ok()
                    .filter(|text| !text.contains(char::REPLACEMENT_CHARACTER))
                    .ok_or(error),
                text => text,
            };
        let text = text.map_err(failed)?;
        let line = without_comments(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']));
        match line.split_once(':') {
            Some((name, password))
                if !name.is_empty() && !line.contains('\n') && text.len() as u64 <= FILE_BYTES_MAX =>
            {
                Ok(Readings::saved(name, password))
            }
            _ => Err(failed(io::Error::other(format!(
                "expected one line NAME:PASSWORD of up to {FILE_BYTES_MAX} bytes"
            )))),
        }
    }
}

/// The only line that is neither blank nor a comment, or else the whole text: a user's name may start with `#`.
fn without_comments(text: &str) -> &str {
    let lines = text.split(['\r', '\n']).filter(|line| line.trim().starts_with(|first| first != '#'));
    if let [line] = Vec::from_iter(lines)[..] { line } else { text }
}

/// The files for `https` URLs. They are read for each connection, so they can be replaced at any time.
#[derive(Clone, Debug)]
pub(crate) struct LinkTls {
    pub(crate) prefix: &'static str,
    pub(crate) authorities: PathBuf,
    /// The client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

/// What this member presents to other clusters.
#[derive(Clone, Debug, Default)]
pub(crate) struct LinkAccess {
    pub(crate) tls: Option<LinkTls>,
    pub(crate) user: Option<UserFile>,
}

#[derive(Debug, thiserror::Error)]
#[error("--{prefix}trusted-ca-file, --{prefix}cert-file or --{prefix}key-file is unusable: {reason}")]
pub(crate) struct LinkTlsError {
    prefix: &'static str,
    reason: String,
}

impl LinkTls {
    /// Checks that the files can be used.
    pub(crate) fn check(&self) -> Result<(), LinkTlsError> {
        self.config().map(drop)
    }

    /// Reads the files.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, LinkTlsError> {
        let (certificate, key) = self.identity.clone().unzip();
        match ClientTls::of(Some(self.authorities.clone()), certificate, key).config() {
            Ok(config) => Ok(config.expect("a CA enables TLS")),
            Err(error) => Err(LinkTlsError { prefix: self.prefix, reason: error.to_string() }),
        }
    }
}

/// The root of a connection's error.
pub(crate) fn cause(error: &(dyn Error + 'static)) -> String {
    let root = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    HandshakeError::find(error).map_or_else(|| root.to_string(), |handshake| handshake.to_string())
}

/// Spells an address as `SCHEME://HOST:PORT`. An address without a scheme uses TLS if the member `has_tls`.
pub(crate) fn complete_url(address: &str, has_tls: bool) -> Option<String> {
    let (scheme, rest) =
        address.split_once("://").unwrap_or((if has_tls { "https" } else { "http" }, address));
    let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
    let uri: Uri = url.parse().ok().filter(|_| matches!(scheme, "http" | "https"))?;
    let host = uri.host().filter(|host| !host.is_empty())?;
    (url == format!("{scheme}://{host}:{}", uri.port_u16()?)).then_some(url)
}
