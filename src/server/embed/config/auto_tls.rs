//! The self-signed certificates of `--auto-tls` and `--peer-auto-tls`. They live in the data directory, so that a
//! client can keep trusting one after a restart.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::server::node::disk::Directory;
use crate::server::tls::{self, names_host};

/// The name is hidden, so a data directory that holds nothing else still counts as empty.
const DIRECTORY: &str = ".auto-tls";

/// A certificate that expires sooner than this is replaced at startup.
const RENEWAL_DAYS: i64 = 30;

/// Returns the certificate and the key called `name`. Issues them unless they are valid for loopback and all `urls`.
pub(super) fn ensure(data: &Path, name: &str, urls: &[String], years: u32) -> io::Result<(PathBuf, PathBuf)> {
    let directory = data.join(DIRECTORY);
    let [certificate, key] = ["crt", "key"].map(|kind| directory.join(format!("{name}.{kind}")));
    let addresses = urls.iter().filter_map(|url| url.rsplit("://").next());
    let hosts: Vec<_> =
        addresses.chain(["localhost:0", "127.0.0.1:0", "[::1]:0"]).filter_map(tls::host).collect();
    let is_usable = tls::certificates(&certificate).is_ok_and(|chain| {
        let parsed = x509_parser::parse_x509_certificate(&chain[0]).ok();
        let left = parsed.and_then(|(_, parsed)| parsed.validity().time_to_expiration());
        left.is_some_and(|left| left.whole_days() >= RENEWAL_DAYS)
            && hosts.iter().all(|host| names_host(&chain[0], host))
    });
    if !is_usable || !key.exists() {
        let _lock = Directory::take(data)?;
        let hosts: Vec<_> = hosts.iter().map(|host| host.to_str().into_owned()).collect();
        let pair = rcgen::KeyPair::generate().map_err(io::Error::other)?;
        let parameters = tls::certificate_parameters(name, &hosts, 365 * years).map_err(io::Error::other)?;
        let issued = parameters.self_signed(&pair).map_err(io::Error::other)?;
        fs::create_dir_all(&directory)?;
        // A crash must not leave the old certificate beside the new key.
        write(&certificate, "", 0o644)?;
        write(&key, &pair.serialize_pem(), 0o600)?;
        write(&certificate, &issued.pem(), 0o644)?;
    }
    Ok((certificate, key))
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
