//! Names the certificates that members of an older release use, and that this release refuses.
//!
//! Releases up to 0.1.3 trusted every certificate in a CA file to sign. Their members tell which TLS files they use,
//! but not their content. So the files are read if they are on this machine.
//!
//! The doctor may itself refuse a member's certificate. So these connections trust any server, and carry no password.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::trust::{BOTH_PURPOSES, Chain, Verdict, examine_authorities};
use super::{Finding, Problem};
use crate::core::host::address::Address;
use crate::server::client::ClientTls;
use crate::server::http1;
use crate::server::tls::x509::{Authorities, Purpose};
use crate::server::tls::{self, Outgoing, expiry};

/// The releases with the earlier rules that name themselves.
const EARLIER_RELEASES: [&str; 2] = ["0.1.2", "0.1.3"];

/// How long one member may take. It hashes its keys for `/status`.
const TIMEOUT: Duration = Duration::from_secs(5);

const ANSWER_BYTES_MAX: usize = 1 << 20;

/// More addresses than a cluster has. A server that is not trusted may list them.
const ADDRESSES_MAX: usize = 256;

/// A file counts as the member's if its expiry is this close to the reported one. An answer takes less time.
const EXPIRY_TOLERANCE_SECONDS: u64 = 2 * TIMEOUT.as_secs();

/// Whether a member that reports this release has the earlier rules.
pub(super) fn has_earlier_rules(release: Option<&str>) -> bool {
    release.is_none_or(|release| EARLIER_RELEASES.contains(&release))
}

/// A part of the answer to `/status`.
#[derive(Deserialize)]
struct Status {
    version: Option<String>,
    /// Releases up to 0.1.2 lack it.
    certificates: Option<Vec<TlsFile>>,
}

#[derive(Deserialize)]
struct TlsFile {
    file: PathBuf,
    kind: String,
    expires_in_seconds: i64,
}

/// A part of the answer to `/v3/cluster/member/list`.
#[derive(Default, Deserialize)]
struct MemberList {
    members: Vec<ListedMember>,
}

#[derive(Deserialize)]
struct ListedMember {
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// What a member shows without a login.
struct Shown {
    /// Empty without TLS on the client port.
    chain: Vec<CertificateDer<'static>>,
    status: Status,
    list: MemberList,
}

/// Examines the members at these addresses, and those that they list.
pub(super) async fn examine(mut addresses: Vec<Address>, credentials: &ClientTls) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut next = 0;
    while let Some(address) = addresses.get(next).map(Address::to_string) {
        next += 1;
        // The other checks report a member that does not answer.
        let Ok(Ok(shown)) = timeout(TIMEOUT, look_at(&address, credentials)).await else { continue };
        if !has_earlier_rules(shown.status.version.as_deref()) {
            continue;
        }
        if let Some(authorities) = credentials.authorities().ok().flatten() {
            let chain =
                Chain { place: address.clone(), certificates: shown.chain, purposes: &[Purpose::Server] };
            let verdict = chain.check(&authorities);
            // The files and addresses that a stranger names are not followed.
            if !verdict.is_signed() {
                continue;
            }
            findings.extend(chain.finding(verdict, "--cacert"));
        }
        findings.extend(examine_files(&address, shown.status.certificates, credentials));
        for listed in shown.list.members.iter().flat_map(|member| member.client_urls.first()) {
            let listed = Address::of(listed);
            if !addresses.contains(&listed) && addresses.len() < ADDRESSES_MAX {
                addresses.push(listed);
            }
        }
    }
    // Members often share their files.
    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert((finding.place.clone(), finding.body.reason.clone())));
    findings
}

async fn look_at(address: &str, credentials: &ClientTls) -> io::Result<Shown> {
    let socket = TcpStream::connect(address).await?;
    let mut chain = Vec::new();
    let mut connection = if credentials.authority_file().is_some() {
        let identity = credentials.identity().map_err(io::Error::other)?;
        let config = Arc::new(Outgoing::trusting_any_server().into_config(identity));
        let host = tls::host(address).ok_or(io::ErrorKind::InvalidInput)?;
        let stream = TlsConnector::from(config).connect(host, socket).await?;
        chain = stream.get_ref().1.peer_certificates().ok_or(io::ErrorKind::InvalidData)?.to_vec();
        http1::Connection::over(stream, address).await?
    } else {
        http1::Connection::over(socket, address).await?
    };
    let status = serde_json::from_slice(&connection.get("/status", ANSWER_BYTES_MAX).await?)?;
    let request = Request::post("/v3/cluster/member/list").body("{}".to_owned()).map_err(io::Error::other)?;
    let response = connection.fetch(request, ANSWER_BYTES_MAX).await?;
    // The list may need a login. The doctor's other checks have then found the members, if they could log in.
    let list = serde_json::from_slice(response.body()).unwrap_or_default();
    Ok(Shown { chain, status, list })
}

/// Checks each certificate of a member, and that of the doctor, against each CA file of that member.
fn examine_files(address: &str, files: Option<Vec<TlsFile>>, credentials: &ClientTls) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut chains = Vec::new();
    let mut authority_files = Vec::new();
    if files.is_none() && credentials.authority_file().is_some() {
        let reason =
            "this release checks certificates more strictly, and the member does not name its TLS files";
        let remedy = "For each port, run `dkv doctor --cacert CA-FILE CERTIFICATE-FILE`";
        findings.push(Finding::new(address, Problem::DoubtfulCertificate, reason, remedy));
    }
    let mut unread = Vec::new();
    for file in files.iter().flatten().filter(|file| file.kind != "crl") {
        let place = file.file.display().to_string();
        match read_local_copy(file) {
            None => unread.push(place),
            Some(listed) if file.kind == "ca" => authority_files.push((place, listed)),
            Some(certificates) => chains.push(Chain { place, certificates, purposes: &BOTH_PURPOSES }),
        }
    }
    if !unread.is_empty() {
        let reason = format!(
            "this release checks certificates more strictly, and cannot read these files of the member here: {}",
            unread.join(", ")
        );
        let remedy =
            "Before the upgrade, run this command on the member's machine, as its user and in its directory";
        findings.push(Finding::new(address, Problem::DoubtfulCertificate, reason, remedy));
        // Most clusters have one CA file for members and clients.
        authority_files.extend(credentials.authority_file().and_then(read_with_place));
    }
    if let Some((place, certificates)) = credentials.certificate_file().and_then(read_with_place) {
        chains.push(Chain { place, certificates, purposes: &[Purpose::Client] });
    }

    for (source, listed) in authority_files {
        findings.extend(examine_authorities(&source, &listed));
        let authorities = Authorities::of(listed);
        for chain in &chains {
            match chain.check(&authorities) {
                // The CA file belongs to another port.
                Verdict::Foreign(_) => {}
                verdict => findings.extend(chain.finding(verdict, &source)),
            }
        }
    }
    findings
}

fn read_with_place(path: &Path) -> Option<(String, Vec<CertificateDer<'static>>)> {
    Some((path.display().to_string(), tls::certificates(path).ok()?))
}

/// The certificates of a member's file, if this machine has it. Another member may have its own at the same path.
fn read_local_copy(file: &TlsFile) -> Option<Vec<CertificateDer<'static>>> {
    // Reading a pipe or a device could hang.
    if !file.file.is_file() {
        return None;
    }
    let listed = tls::certificates(&file.file).ok()?;
    let is_same =
        expiry::seconds_left(&listed)?.abs_diff(file.expires_in_seconds) <= EXPIRY_TOLERANCE_SECONDS;
    is_same.then_some(listed)
}
