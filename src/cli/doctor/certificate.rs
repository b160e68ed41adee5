//! Checks the certificates in a PEM file: their validity periods, and their chain.

use std::io;
use std::path::Path;

use x509_parser::pem::Pem;

use super::trust::{BOTH_PURPOSES, Chain, Verdict};
use super::{Finding, Problem};
use crate::core::health::{Subject, check_certificate};
use crate::server::tls::expiry;
use crate::server::tls::x509::{Authorities, Certificate, Purpose};

/// The remedy for a refused chain, after a reason that says what to correct.
pub(super) const REISSUE: &str = "Replace the file of the named certificate; members reload it at once";

/// The finding if the CAs of `--cacert` refuse the first certificate of the file, unless [`examine`] has the cause.
pub(super) fn examine_chain(path: &Path, authorities: &Authorities) -> Option<Finding> {
    let certificates = crate::server::tls::certificates(path).ok()?;
    let chain = Chain { place: path.display().to_string(), certificates, purposes: &BOTH_PURPOSES };
    match chain.check(authorities) {
        Verdict::Refused(refusal) if refusal.is_out_of_date() => None,
        Verdict::Accepted if !Certificate::parse(&chain.certificates[0]).ok()?.allows(Purpose::Client) => {
            let reason =
                "the certificate lacks the extended key usage clientAuth, so only a server can use it";
            let remedy = "As a peer certificate, it needs both usages, or a separate --peer-client-cert-file";
            Some(Finding::new(chain.place, Problem::DoubtfulCertificate, reason, remedy))
        }
        verdict => chain.finding(verdict, "--cacert"),
    }
}

/// # Errors
/// The file cannot be read.
pub(super) fn examine(path: &Path) -> io::Result<Vec<Finding>> {
    let place = path.display();
    let bytes = crate::server::tls::read_pem(path)?.into_bytes();
    let mut findings = Vec::new();
    let mut count = 0;
    let mut find = |problem, reason: String, remedy: &str| {
        findings.push(Finding::new(place.to_string(), problem, reason, remedy));
    };
    for pem in Pem::iter_from_buffer(&bytes) {
        let unreadable = |error: &dyn std::fmt::Display| format!("cannot parse the file: {error}");
        let pem = match pem {
            Ok(pem) if pem.label == "CERTIFICATE" => pem,
            // Keys are often in the same file.
            Ok(_) => continue,
            Err(error) => {
                find(Problem::UnusableCertificate, unreadable(&error), "Replace it with a valid PEM file");
                break;
            }
        };
        count += 1;
        let certificate = match pem.parse_x509() {
            Ok(certificate) => certificate,
            Err(error) => {
                find(Problem::UnusableCertificate, unreadable(&error), "Replace it with a valid PEM file");
                continue;
            }
        };
        let validity = certificate.validity();
        let observed =
            expiry::describe(certificate.subject().to_string(), validity.not_before, validity.not_after);
        if let Some(finding) = check_certificate(&observed, Subject::Cluster) {
            find(finding.problem, finding.reason, &finding.remedy);
        }
    }
    if count == 0 && findings.is_empty() {
        let reason = "the file contains no certificate";
        findings.push(Finding::new(
            place,
            Problem::UnusableCertificate,
            reason,
            "Pass a certificate in PEM format",
        ));
    }
    Ok(findings)
}
