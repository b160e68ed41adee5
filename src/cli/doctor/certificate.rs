//! Checks the validity period of the certificates in a PEM file.

use std::io;
use std::path::Path;

use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;

use super::{Finding, Problem};
use crate::server::tls::expiry::SOON_DAYS;

const DAY_SECONDS: i64 = 86_400;

/// The remedy for an expired certificate.
pub(super) const RENEW: &str =
    "Replace the certificate file; members reload it at once. `dkv cert` can issue a new certificate";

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
        let subject = certificate.subject();
        let validity = certificate.validity();
        let now = ASN1Time::now();
        let days_left = (validity.not_after.timestamp() - now.timestamp()) / DAY_SECONDS;
        if validity.not_after < now {
            let reason = format!("{subject} expired on {}, {} days ago", validity.not_after, -days_left);
            find(Problem::ExpiredCertificate, reason, RENEW);
        } else if validity.not_before > now {
            let reason = format!("{subject} is not valid before {}", validity.not_before);
            find(
                Problem::UnusableCertificate,
                reason,
                "Wait, or correct the clock of this machine if it is behind",
            );
        } else if days_left < SOON_DAYS {
            let reason = format!("{subject} expires on {}, in {days_left} days", validity.not_after);
            find(Problem::ExpiringCertificate, reason, "Renew the certificate before it expires");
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
