//! Reads certificates, keys and revocation lists, however an editor has saved them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::CredentialsError;
use super::expiry::{Kind, Validity};

/// The largest file. It leaves room for a revocation list with 300,000 entries.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The inode, size and change time of a file, if it exists.
pub(super) type Stamp = Option<(u64, u64, i64, i64)>;

/// A value that changes when a file is written or replaced, even behind a symbolic link.
pub(super) fn stamp(path: &Path) -> Stamp {
    path.metadata().ok().map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("the file exceeds the limit of {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16. Files that were concatenated have byte order marks in the middle too.
pub(super) fn text(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    text.replace('\u{feff}', "").replace("\r\n", "\n")
}

/// The text of a PEM file.
pub(crate) fn read_pem(path: &Path) -> io::Result<String> {
    read(path).map(|bytes| text(&bytes))
}

fn content(path: &Path) -> Result<Vec<u8>, CredentialsError> {
    read(path).map_err(|source| CredentialsError::Read { path: path.to_owned(), source })
}

/// The certificates in a PEM file. There is at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let pem = text(&content(path)?);
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match parsed {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(CredentialsError::NoCertificate(path.to_owned())),
    }
}

/// The file with the CAs that the operating system trusts, if it has one.
pub(crate) fn system_authorities() -> Option<PathBuf> {
    let usual = [
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem",
        "/etc/ssl/cert.pem",
    ];
    let chosen = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()).map(PathBuf::from);
    chosen.or_else(|| usual.into_iter().map(PathBuf::from).find(|path| path.exists()))
}

pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, CredentialsError> {
    PrivateKeyDer::from_pem_slice(text(&content(path)?).as_bytes())
        .map_err(|_| CredentialsError::NoKey(path.to_owned()))
}

/// The serial numbers in a file of revocation lists, in PEM or DER. Adds the dates of the lists to `periods`.
///
/// As in etcd, the file is trusted as it is. The check of rustls would refuse lists of version 1, which OpenSSL writes.
pub(super) fn revoked_serials(
    path: &Path,
    periods: &mut Vec<Validity>,
) -> Result<BTreeSet<Vec<u8>>, CredentialsError> {
    let bytes = content(path)?;
    let invalid = || CredentialsError::NoRevocationList(path.to_owned());
    let lists: Result<Vec<_>, _> =
        CertificateRevocationListDer::pem_slice_iter(text(&bytes).as_bytes()).collect();
    let lists = lists.map_err(|_| invalid())?;
    let der = if lists.is_empty() { bytes } else { lists.iter().flat_map(|list| list.to_vec()).collect() };
    let mut rest = &der[..];
    let mut serials = BTreeSet::new();
    loop {
        let (after, list) = x509_parser::parse_x509_crl(rest).map_err(|_| invalid())?;
        serials.extend(list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()));
        periods.extend(list.next_update().map(|end| Validity {
            file: path.to_owned(),
            kind: Kind::RevocationList,
            subject: list.issuer().to_string(),
            start: list.last_update(),
            end,
        }));
        if after.is_empty() {
            return Ok(serials);
        }
        rest = after;
    }
}
