//! Issues the certificates of a CA, of members and of clients, for `dkv cert` and `dkv up --tls`.
//!
//! Those of members are good for both of their ports, and name the hosts that are given. Nothing that is there is written
//! over: with the authority's key at hand, members can be added later.
//!
//! Left out: certificates that were lent to somebody and should not be believed any more; for that, and for keys that are better
//! kept, there are other programs.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};

use crate::tls::is_same_authority;

/// The names of files, before `.crt` and `.key`, that no member can have.
pub(crate) const AUTHORITY: &str = "ca";
pub(crate) const CLIENTS: &str = "client";

/// How long a certificate is good, unless somebody says otherwise.
pub(crate) const DAYS: u32 = 730;

const DAY: Duration = Duration::from_secs(86_400);

/// An authority stays for longer than what it vouches for.
const AUTHORITY_DAYS: u32 = 3650;

/// Who gets a certificate: his name, and his hosts.
pub(crate) type Holder = (String, Vec<String>);

pub(crate) fn file(directory: &Path, name: &str, kind: &str) -> PathBuf {
    directory.join(format!("{name}.{kind}"))
}

/// What a member is told of its certificate, which is the same for both ports.
pub(crate) fn settings(directory: &Path, name: &str) -> Vec<String> {
    let files =
        [(name, "crt", "cert-file"), (name, "key", "key-file"), (AUTHORITY, "crt", "trusted-ca-file")];
    let flag = |port, (name, kind, setting): (_, _, _)| {
        format!("--{port}{setting}={}", file(directory, name, kind).display())
    };
    ["", "peer-"].into_iter().flat_map(|port| files.map(|file| flag(port, file))).collect()
}

/// What clients add to their commands, `etcdctl` too.
pub(crate) fn of_clients(directory: &Path) -> String {
    let [authority, certificate, key] = [(AUTHORITY, "crt"), (CLIENTS, "crt"), (CLIENTS, "key")]
        .map(|(name, kind)| file(directory, name, kind).display().to_string());
    format!("--cacert {authority} --cert {certificate} --key {key}")
}

/// Whether there is a certificate of this name, or its key.
pub(crate) fn exists(directory: &Path, name: &str) -> bool {
    ["crt", "key"].iter().any(|kind| file(directory, name, kind).exists())
}

/// Makes certificates for these members, and for an authority and for clients if there are none.
///
/// # Errors
/// One of the members has one already, or makes no sense, and nothing was written; or there is something else in the way.
pub(crate) fn make(directory: &Path, members: &[Holder], days: u32) -> Result<(), String> {
    if let Some((name, _)) = members.iter().find(|(name, _)| exists(directory, name)) {
        return Err(format!(
            "{} is there, and nothing is written over",
            file(directory, name, "crt").display()
        ));
    }
    let (issuer, new) = authority(directory)?;
    let mut issued = Vec::from_iter(new);
    for (name, hosts) in members {
        // A member is a server for the others, and their client.
        issued.push(issue(&issuer, name, hosts, &[ServerAuth, ClientAuth], days)?);
    }
    if !exists(directory, CLIENTS) {
        issued.push(issue(&issuer, CLIENTS, &[], &[ClientAuth], days)?);
    }
    fs::create_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    for Issued { name, key, certificate } in issued {
        write(&file(directory, &name, "key"), &key, 0o600)?;
        write(&file(directory, &name, "crt"), &certificate, 0o644)?;
    }
    Ok(())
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

/// What a certificate says of whoever holds it, from yesterday on, since clocks differ.
fn about(name: &str, hosts: &[String], days: u32) -> Result<CertificateParams, String> {
    let unfit = |error| format!("{name}: {} cannot be in a certificate: {error}", hosts.join(","));
    let mut about = CertificateParams::new(hosts).map_err(unfit)?;
    about.distinguished_name = DistinguishedName::new();
    about.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    about.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(DAY);
    about.not_after = date_time_ymd(1970, 1, 1) + now + DAY * days;
    Ok(about)
}

/// The authority that is there, or a new one.
fn authority(directory: &Path) -> Result<(Issuer<'static, KeyPair>, Option<Issued>), String> {
    let mut about = about("dkv", &[], AUTHORITY_DAYS)?;
    about.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    about.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let is_there = exists(directory, AUTHORITY);
    let read = |kind| {
        let path = file(directory, AUTHORITY, kind);
        fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let key = if is_there { KeyPair::from_pem(&read("key")?) } else { KeyPair::generate() };
    let unfit = |error| format!("{}: {error}", file(directory, AUTHORITY, "key").display());
    let key = key.map_err(unfit)?;
    let issued = Issued::new(AUTHORITY, &key, &about.self_signed(&key).map_err(unfit)?);
    if is_there && !is_same_authority(&read("crt")?, &issued.certificate) {
        let path = file(directory, AUTHORITY, "crt");
        return Err(format!("{} is not of an authority that this command has made", path.display()));
    }
    Ok((Issuer::new(about, key), (!is_there).then_some(issued)))
}

/// Makes a key and a certificate for it.
fn issue(
    issuer: &Issuer<'_, KeyPair>,
    name: &str,
    hosts: &[String],
    purposes: &[ExtendedKeyUsagePurpose],
    days: u32,
) -> Result<Issued, String> {
    let mut about = about(name, hosts, days)?;
    about.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    about.extended_key_usages = purposes.to_vec();
    about.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().map_err(|error| error.to_string())?;
    let certificate = about.signed_by(&key, issuer).map_err(|error| error.to_string())?;
    Ok(Issued::new(name, &key, &certificate))
}

/// Writes a file that is not there yet.
fn write(path: &Path, content: &str, mode: u32) -> Result<(), String> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(content.as_bytes()));
    written.map_err(|error| format!("{}: {error}", path.display()))
}
