//! The self-signed certificates of `--auto-tls` and `--peer-auto-tls`. They live in the data directory, so that a
//! client can keep trusting one after a restart.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use tokio_rustls::rustls::pki_types::ServerName;

use crate::server::node::disk::Directory;
use crate::server::node::storage::files::{in_file, sync_path};
use crate::server::tls::{self, KeyPair, names_host};

/// The name is hidden, so a data directory that holds nothing else still counts as empty.
const DIRECTORY: &str = ".auto-tls";

/// A certificate that expires sooner than this is replaced at startup.
const RENEWAL_DAYS: i64 = 30;

/// Returns the certificate and the key called `name`. Issues them unless they are valid for loopback and all `urls`.
pub(super) fn ensure(data: &Path, name: &str, urls: &[String], years: u32) -> io::Result<KeyPair> {
    let directory = data.join(DIRECTORY);
    let certificate = directory.join(format!("{name}.crt"));
    let key = directory.join(format!("{name}.key"));
    let addresses = urls.iter().filter_map(|url| url.rsplit("://").next());
    let hosts: Vec<_> =
        addresses.chain(["localhost:0", "127.0.0.1:0", "[::1]:0"]).filter_map(tls::host).collect();
    if is_usable(&certificate, &hosts) && is_key_of(&key, &certificate) {
        return Ok(KeyPair { certificate, key });
    }

    let _lock = Directory::take(data)?;
    let hosts: Vec<_> = hosts.iter().map(|host| host.to_str().into_owned()).collect();
    let pair = rcgen::KeyPair::generate().map_err(io::Error::other)?;
    let parameters = tls::certificate_parameters(name, &hosts, 365 * years).map_err(io::Error::other)?;
    let issued = parameters.self_signed(&pair).map_err(io::Error::other)?;
    fs::create_dir_all(&directory).map_err(in_file(&directory))?;
    // The next start keeps any usable certificate, so a crash must not leave the old one beside the new key.
    write(&certificate, "", 0o644)?;
    write(&key, &pair.serialize_pem(), 0o600)?;
    write(&certificate, &issued.pem(), 0o644)?;
    sync_path(&directory)?;
    Ok(KeyPair { certificate, key })
}

/// Whether the file has a certificate that names all `hosts` and needs no renewal yet.
fn is_usable(certificate: &Path, hosts: &[ServerName<'_>]) -> bool {
    let Ok(chain) = tls::certificates(certificate) else { return false };
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(&chain[0]) else { return false };
    let Some(left) = parsed.validity().time_to_expiration() else { return false };
    left.whole_days() >= RENEWAL_DAYS && hosts.iter().all(|host| names_host(&chain[0], host))
}

/// Whether the file has the key of the certificate. With a damaged key, no start would succeed until the renewal.
fn is_key_of(key: &Path, certificate: &Path) -> bool {
    let Ok(chain) = tls::certificates(certificate) else { return false };
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(&chain[0]) else { return false };
    match fs::read_to_string(key) {
        Ok(text) => rcgen::KeyPair::from_pem(&text)
            .is_ok_and(|pair| pair.public_key_raw() == &*parsed.public_key().subject_public_key.data),
        // Clients may trust the certificate, so it stays unless the key is gone or corrupt. The start reports the error.
        Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData),
    }
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(in_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::etcd::scratch::Scratch;

    #[test]
    fn a_certificate_is_kept_unless_its_key_is_damaged() {
        let data = Scratch::create(&std::env::temp_dir()).expect("the directory is writable");
        let issue = || ensure(&data.path, "client", &[], 1).expect("the directory is writable");
        let KeyPair { certificate, key } = issue();
        let first = fs::read(&certificate).expect("it is there");
        assert_eq!(fs::read(issue().certificate).expect("it is there"), first);
        fs::write(&key, "").expect("the directory is writable");
        assert_ne!(fs::read(issue().certificate).expect("it is there"), first);
        assert!(is_key_of(&key, &certificate));
    }
}
