//! Issues the certificates of a CA, of members and of clients, for `dkv cert` and `dkv up --tls`.
//!
//! A member's certificate is valid for its client port and its peer port. No file is overwritten, and the CA's key can issue
//! certificates for more members later.
//!
//! Left out: revocation and protected key storage. Use a dedicated tool for those.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

use crate::server::node::storage::files::sync_path;
use crate::server::tls::{certificate_parameters, is_same_authority, read_pem};

/// The file stems of the CA and of the clients. No member can have these names.
pub(crate) const AUTHORITY: &str = "ca";
pub(crate) const CLIENTS: &str = "client";

/// The default validity of a member or client certificate.
pub(crate) const DAYS: u32 = 730;

/// The CA outlives the certificates that it issues.
const AUTHORITY_DAYS: u32 = 3650;

/// Why certificates cannot be issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{} or its key already exists and is not overwritten: remove both to issue a new certificate", path.display())]
    Exists { path: PathBuf },
    #[error("{name}: the hosts {} cannot be in a certificate: {source}", hosts.join(","))]
    InvalidHosts { name: String, hosts: Vec<String>, source: rcgen::Error },
    #[error("cannot use the CA key {}: {source}", path.display())]
    CaKey { path: PathBuf, source: rcgen::Error },
    #[error("{} is not a CA that `dkv cert` created with this key: use another directory", path.display())]
    ForeignCa { path: PathBuf },
    #[error("cannot issue the certificate of {name}: {source}")]
    Sign { name: String, source: rcgen::Error },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// A member's name and its hosts, or the name of a user or of the default client, and no hosts.
pub(crate) type Holder = (String, Vec<String>);

pub(crate) fn file(directory: &Path, name: &str, kind: &str) -> PathBuf {
    directory.join(format!("{name}.{kind}"))
}

/// The `dkv serve` flags that use a member's certificate on both ports.
pub(crate) fn settings(directory: &Path, name: &str) -> Vec<String> {
    [port_flags("", directory, name), peer_settings(directory, name)].concat()
}

/// The `dkv serve` flags that use a member's certificate on its peer port.
pub(crate) fn peer_settings(directory: &Path, name: &str) -> Vec<String> {
    port_flags("peer-", directory, name)
}

fn port_flags(port: &str, directory: &Path, name: &str) -> Vec<String> {
    let files =
        [(name, "crt", "cert-file"), (name, "key", "key-file"), (AUTHORITY, "crt", "trusted-ca-file")];
    let flag = |(name, kind, setting)| format!("--{port}{setting}={}", file(directory, name, kind).display());
    files.map(flag).into()
}

/// The flags with which `dkv` and `etcdctl` use the client certificate.
pub(crate) fn of_clients(directory: &Path) -> String {
    let [authority, certificate, key] =
        client_files(directory).map(|file| super::output::escape::shell_word(file.display()));
    format!("--cacert {authority} --cert {certificate} --key {key}")
}

/// The CA, the clients' certificate and its key.
pub(crate) fn client_files(directory: &Path) -> [PathBuf; 3] {
    [(AUTHORITY, "crt"), (CLIENTS, "crt"), (CLIENTS, "key")].map(|(name, kind)| file(directory, name, kind))
}

/// Whether the certificate or the key with this name exists.
pub(crate) fn exists(directory: &Path, name: &str) -> bool {
    ["crt", "key"].iter().any(|kind| file(directory, name, kind).exists())
}

/// Issues certificates for these members, and for the CA and the clients if those do not exist yet.
///
/// # Errors
/// A member already has a certificate or has an invalid host, and nothing was written. Or a file cannot be accessed.
pub(crate) fn make(directory: &Path, members: &[Holder], days: u32) -> Result<(), Error> {
    if let Some((name, _)) = members.iter().find(|(name, _)| exists(directory, name)) {
        return Err(Error::Exists { path: file(directory, name, "crt") });
    }
    let (issuer, new) = authority(directory)?;
    let mut issued = Vec::from_iter(new);
    for (name, hosts) in members {
        // A member is both a server and a client of the other members.
        let usages: &[ExtendedKeyUsagePurpose] =
            if hosts.is_empty() { &[ClientAuth] } else { &[ServerAuth, ClientAuth] };
        issued.push(issue(&issuer, name, hosts, usages, days)?);
    }
    if !exists(directory, CLIENTS) && members.iter().all(|(name, _)| name != CLIENTS) {
        issued.push(issue(&issuer, CLIENTS, &[], &[ClientAuth], days)?);
    }
    fs::create_dir_all(directory).map_err(|source| Error::Io { path: directory.to_owned(), source })?;
    let mut created = Vec::new();
    let written = write_all(directory, &issued, &mut created);
    if written.is_err() {
        // No file is overwritten, so an incomplete one would make every later attempt fail.
        created.iter().for_each(|path| drop(fs::remove_file(path)));
    }
    written
}

/// Durably writes the files, and adds each to `created`.
fn write_all(directory: &Path, issued: &[Issued], created: &mut Vec<PathBuf>) -> Result<(), Error> {
    for Issued { name, key, certificate } in issued {
        write(&file(directory, name, "key"), key, 0o600, created)?;
        write(&file(directory, name, "crt"), certificate, 0o644, created)?;
    }
    sync_path(directory).map_err(|source| Error::Io { path: directory.to_owned(), source })
}

/// A certificate and its key, in PEM.
struct Issued {
    name: String,
    key: String,
    certificate: String,
}

impl Issued {
    fn new(name: &str, key: &KeyPair, certificate: &rcgen::Certificate) -> Issued {
        Issued { name: name.to_owned(), key: key.serialize_pem(), certificate: certificate.pem() }
    }
}

fn parameters(name: &str, hosts: &[String], days: u32) -> Result<CertificateParams, Error> {
    let invalid = |source| Error::InvalidHosts { name: name.to_owned(), hosts: hosts.to_vec(), source };
    certificate_parameters(name, hosts, days).map_err(invalid)
}

/// Loads the CA, or creates one and returns its files too.
fn authority(directory: &Path) -> Result<(Issuer<'static, KeyPair>, Option<Issued>), Error> {
    let mut parameters = parameters("dkv", &[], AUTHORITY_DAYS)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let is_stored = exists(directory, AUTHORITY);
    let read = |kind| {
        let path = file(directory, AUTHORITY, kind);
        read_pem(&path).map_err(|source| Error::Io { path, source })
    };
    let key = if is_stored { KeyPair::from_pem(&read("key")?) } else { KeyPair::generate() };
    let invalid = |source| Error::CaKey { path: file(directory, AUTHORITY, "key"), source };
    let key = key.map_err(invalid)?;
    let issued = Issued::new(AUTHORITY, &key, &parameters.self_signed(&key).map_err(invalid)?);
    if is_stored && !is_same_authority(&read("crt")?, &issued.certificate) {
        return Err(Error::ForeignCa { path: file(directory, AUTHORITY, "crt") });
    }
    Ok((Issuer::new(parameters, key), (!is_stored).then_some(issued)))
}

/// Generates a key and signs a certificate for it.
fn issue(
    issuer: &Issuer<'_, KeyPair>,
    name: &str,
    hosts: &[String],
    purposes: &[ExtendedKeyUsagePurpose],
    days: u32,
) -> Result<Issued, Error> {
    let mut parameters = parameters(name, hosts, days)?;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = purposes.to_vec();
    parameters.use_authority_key_identifier_extension = true;
    let failed = |source| Error::Sign { name: name.to_owned(), source };
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = parameters.signed_by(&key, issuer).map_err(failed)?;
    Ok(Issued::new(name, &key, &certificate))
}

/// Writes and syncs a new file. Fails if it exists.
fn write(path: &Path, content: &str, mode: u32, created: &mut Vec<PathBuf>) -> Result<(), Error> {
    let failed = |source| Error::Io { path: path.to_owned(), source };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(failed)?;
    created.push(path.to_owned());
    file.write_all(content.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)
}
