//! Checks certificates against their CAs, by the rules of a handshake.

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::{Finding, Problem};
use crate::server::tls::x509::{Authorities, Certificate, Purpose, Refusal};

pub(super) const BOTH_PURPOSES: [Purpose; 2] = [Purpose::Client, Purpose::Server];

/// What the CAs of one file make of a certificate.
pub(super) enum Verdict {
    Accepted,
    /// None of them has signed it.
    Foreign(Refusal),
    Refused(Refusal),
    /// It works at one end of a connection only, although it is made for both.
    PartlyRefused(Refusal),
}

impl Verdict {
    /// Whether one of the CAs has signed the chain, even if it breaks a rule.
    pub(super) fn is_signed(&self) -> bool {
        match self {
            Verdict::Accepted => true,
            Verdict::Foreign(_) => false,
            Verdict::Refused(refusal) | Verdict::PartlyRefused(refusal) => refusal.is_signed,
        }
    }
}

/// A certificate, followed by its intermediate CAs.
pub(super) struct Chain {
    /// The file or the address that it comes from.
    pub(super) place: String,
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// The ends at which it may be used.
    pub(super) purposes: &'static [Purpose],
}

impl Chain {
    pub(super) fn check(&self, authorities: &Authorities) -> Verdict {
        let (own, intermediates) = self.certificates.split_first().expect("a chain has a certificate");
        // A certificate is not used at an end for which it was not made.
        let mut purposes = self.purposes.to_vec();
        purposes.retain(|purpose| Certificate::parse(own).is_ok_and(|own| own.allows(*purpose)));
        if purposes.is_empty() {
            purposes.push(self.purposes[0]);
        }
        let mut refusals = Vec::new();
        for purpose in &purposes {
            refusals.extend(authorities.verify(own, intermediates, *purpose, UnixTime::now()).err());
        }
        let is_always_refused = refusals.len() == purposes.len();
        match refusals.pop() {
            None => Verdict::Accepted,
            Some(refusal) if refusal.flaw.is_foreign() => Verdict::Foreign(refusal),
            Some(refusal) if is_always_refused => Verdict::Refused(refusal),
            Some(refusal) => Verdict::PartlyRefused(refusal),
        }
    }

    /// The finding for a verdict of the CAs in the file `source`.
    pub(super) fn finding(&self, verdict: Verdict, source: &str) -> Option<Finding> {
        let (problem, extent, refusal) = match verdict {
            Verdict::Accepted => return None,
            Verdict::Refused(refusal) => (Problem::RefusedCertificate, "", refusal),
            Verdict::PartlyRefused(refusal) => {
                (Problem::DoubtfulCertificate, " for one of its uses", refusal)
            }
            // It may be meant for another CA file.
            Verdict::Foreign(refusal) => (Problem::DoubtfulCertificate, "", refusal),
        };
        let own = Certificate::parse(&self.certificates[0]).map_or("it".to_owned(), |own| own.label());
        let reason = format!("with the CAs of {source}, this release refuses {own}{extent}: {refusal}");
        Some(Finding::new(&self.place, problem, reason, refusal.remedy()))
    }
}

/// A warning for each certificate of a CA file whose signatures an older release has honoured, and this one does not.
pub(super) fn examine_authorities(place: &str, listed: &[CertificateDer<'_>]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for authority in listed.iter().filter_map(|der| Certificate::parse(der).ok()) {
        let checks = BOTH_PURPOSES.map(|purpose| authority.check_issuer(purpose, UnixTime::now()));
        let Some(flaw) = checks.into_iter().find_map(Result::err) else { continue };
        let reason = format!(
            "{} {flaw}. After the upgrade, that counts against the certificates below it",
            authority.label()
        );
        let remedy = format!("Check whether a client or a member has such a certificate. {}", flaw.remedy());
        findings.push(Finding::new(place, Problem::DoubtfulCertificate, reason, remedy));
    }
    findings
}
