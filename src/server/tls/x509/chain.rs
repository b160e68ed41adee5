//! Searches for a valid chain from a certificate to a trusted CA (RFC 5280 §6).
//!
//! A trusted CA must obey the same rules as any other CA of a chain: its dates, its constraints and its usages count.
//! A certificate that is itself in the CA file is trusted without an issuer. That does not allow it to sign.

use std::collections::{BTreeMap, VecDeque};

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::constraints::Constraints;
use super::der::Element;
use super::extensions::{DIRECTORY, Extensions};
use super::signature::PublicKey;
use super::{Certificate, Flaw, Purpose, Refusal, policies};

// A stranger chooses the certificates, so the work for one handshake is bounded. Go checks as many signatures.
const SIGNATURES_MAX: usize = 100;
const OFFERED_MAX: usize = 100;
const CHAIN_LENGTH_MAX: usize = 16;
const PARTIAL_CHAINS_MAX: usize = 1_000;
const NAME_COMPARISONS_MAX: usize = 250_000;

/// The certificates that one end trusts, by their subject.
#[derive(Clone, Debug, Default)]
pub(crate) struct Authorities(BTreeMap<Vec<u8>, Vec<CertificateDer<'static>>>);

impl Authorities {
    pub(crate) fn of(certificates: Vec<CertificateDer<'static>>) -> Authorities {
        let mut authorities = Authorities::default();
        authorities.extend(certificates);
        authorities
    }

    /// Leaves out what is no certificate, because one odd entry must not spoil a system's bundle.
    pub(crate) fn extend(&mut self, certificates: Vec<CertificateDer<'static>>) {
        for der in certificates {
            let _ = self.add(der);
        }
    }

    pub(crate) fn add(&mut self, der: CertificateDer<'static>) -> Result<(), Flaw> {
        let subject = Certificate::parse(&der).map_err(|refusal| refusal.flaw)?.subject().to_vec();
        let namesakes = self.0.entry(subject).or_default();
        if !namesakes.contains(&der) {
            namesakes.push(der);
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn subjects(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.0.keys()
    }

    fn named(&self, subject: &[u8]) -> &[CertificateDer<'static>] {
        self.0.get(subject).map_or(&[], Vec::as_slice)
    }

    /// Checks that a certificate is valid for a purpose. `offered` may have its intermediate CAs, in any order.
    pub(crate) fn verify(
        &self,
        own: &[u8],
        offered: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let leaf = Certificate::parse(own)?;
        if offered.len() > OFFERED_MAX {
            return Err(leaf.refusal(false, Flaw::TooComplex));
        }
        let mut search =
            Search { purpose, now, signatures_left: SIGNATURES_MAX, comparisons_left: NAME_COMPARISONS_MAX };
        if self.named(leaf.subject()).iter().any(|trusted| **trusted == *own) {
            return search.check_rules(&[&leaf]);
        }
        let offered: Vec<Certificate<'_>> =
            offered.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        search.run(self, &leaf, &offered)
    }
}

impl Certificate<'_> {
    /// Checks that this certificate may sign others for a purpose, whatever the rest of their chain is.
    pub(crate) fn check_issuer(&self, purpose: Purpose, now: UnixTime) -> Result<(), Flaw> {
        let extensions = read_valid(self, purpose, now)?;
        check_signer(self, &extensions, true)?;
        match extensions.name_constraints {
            Some((value, is_critical)) => Constraints::read(value, is_critical).map(drop),
            None => Ok(()),
        }
    }
}

/// One verification, with the work that it may still do.
struct Search {
    purpose: Purpose,
    now: UnixTime,
    signatures_left: usize,
    comparisons_left: usize,
}

impl Search {
    /// Tries the chains in the order of their length. Without a valid one, returns the most telling refusal.
    fn run<'a>(
        &mut self,
        authorities: &Authorities,
        leaf: &Certificate<'a>,
        offered: &[Certificate<'a>],
    ) -> Result<(), Refusal> {
        let mut best = leaf.refusal(false, Flaw::UnknownIssuer);
        let mut partial_chains = VecDeque::from([vec![leaf]]);
        let mut chains_left = PARTIAL_CHAINS_MAX;
        let mut is_complete = true;
        while let Some(partial) = partial_chains.pop_front() {
            let issuer = partial.last().expect("a chain begins with its leaf").issuer();
            for der in authorities.named(issuer) {
                let trusted = Certificate::parse(der).expect("it was parsed when it was added");
                let chain = [&partial[..], &[&trusted]].concat();
                match self.check_signatures(&chain).and_then(|()| self.check_rules(&chain)) {
                    Ok(()) => return Ok(()),
                    Err(refusal) if best.flaw.is_foreign() || (refusal.is_signed && !best.is_signed) => {
                        best = refusal
                    }
                    Err(_) => {}
                }
                if self.signatures_left == 0 {
                    return Err(exhausted(leaf, best));
                }
            }
            for next in offered.iter().filter(|next| next.subject() == issuer && !is_in(next, &partial)) {
                // A complete chain has the trusted CA too.
                if partial.len() + 2 > CHAIN_LENGTH_MAX || spend(&mut chains_left, 1).is_err() {
                    is_complete = false;
                    break;
                }
                partial_chains.push_back([&partial[..], &[next]].concat());
            }
        }
        Err(if is_complete { best } else { exhausted(leaf, best) })
    }

    /// Begins at the trusted CA, so that no key of a stranger is ever used.
    fn check_signatures(&mut self, chain: &[&Certificate<'_>]) -> Result<(), Refusal> {
        for (position, [signed, issuer]) in chain.array_windows().enumerate().rev() {
            spend(&mut self.signatures_left, 1).map_err(|flaw| chain[0].refusal(false, flaw))?;
            let key = PublicKey::of(issuer).map_err(|flaw| issuer.refusal(true, flaw))?;
            signed.check_signature(&key).map_err(|flaw| signed.refusal(position > 0, flaw))?;
        }
        Ok(())
    }

    /// Checks a chain that leads from the leaf to a trusted certificate, except for its signatures.
    fn check_rules(&mut self, chain: &[&Certificate<'_>]) -> Result<(), Refusal> {
        self.check_links(chain).map_err(|refusal| Refusal { is_signed: true, ..refusal })
    }

    fn check_links(&mut self, chain: &[&Certificate<'_>]) -> Result<(), Refusal> {
        let mut links = Vec::new();
        for (position, certificate) in chain.iter().enumerate() {
            let is_trusted = position + 1 == chain.len();
            let extensions = self.check_link(certificate, &links, is_trusted);
            links.push((*certificate, extensions.map_err(|flaw| certificate.refusal(position > 0, flaw))?));
        }
        let [(leaf, of_leaf), intermediates @ .., _trusted] = &links[..] else { return Ok(()) };
        let from_top = intermediates.iter().rev();
        let intermediates =
            Vec::from_iter(from_top.map(|(issuer, extensions)| (extensions, issuer.is_self_issued())));
        if policies::are_satisfied(&intermediates, of_leaf) {
            Ok(())
        } else {
            Err(leaf.refusal(false, Flaw::NoPolicy))
        }
    }

    /// Checks one certificate, and what it demands of those `below` it.
    fn check_link<'a>(
        &mut self,
        certificate: &Certificate<'a>,
        below: &[(&Certificate<'_>, Extensions<'_>)],
        is_trusted: bool,
    ) -> Result<Extensions<'a>, Flaw> {
        let extensions = read_valid(certificate, self.purpose, self.now)?;
        let Some(authorities_below) = below.len().checked_sub(1) else {
            PublicKey::of(certificate)?;
            return Ok(extensions);
        };
        check_signer(certificate, &extensions, is_trusted)?;
        if let Some(limit) = extensions.path_length_max
            && authorities_below > limit
        {
            return Err(Flaw::PathTooLong(limit));
        }
        if let Some((value, is_critical)) = extensions.name_constraints {
            self.check_names(&Constraints::read(value, is_critical)?, below)?;
        }
        Ok(extensions)
    }

    fn check_names(
        &mut self,
        constraints: &Constraints<'_>,
        below: &[(&Certificate<'_>, Extensions<'_>)],
    ) -> Result<(), Flaw> {
        for (position, (certificate, extensions)) in below.iter().enumerate() {
            let mut names = extensions.names.clone();
            // A CA that has only changed its key keeps its subject, which need not be one that it may certify.
            let is_new_key = position > 0 && certificate.is_self_issued();
            let has_subject = certificate.fields.subject().iter().next().is_some();
            if has_subject && !is_new_key {
                names.push(Element { tag: DIRECTORY, content: certificate.subject() });
            }
            spend(&mut self.comparisons_left, names.len() * constraints.len())?;
            for name in names {
                constraints.check(name)?;
            }
        }
        Ok(())
    }
}

/// Checks the rules that hold at every position of a chain. Returns the extensions.
fn read_valid<'a>(
    certificate: &Certificate<'a>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<Extensions<'a>, Flaw> {
    let extensions = certificate.extensions()?;
    certificate.check_dates(now)?;
    if extensions.allows(purpose) { Ok(extensions) } else { Err(Flaw::WrongPurpose(purpose)) }
}

fn check_signer(
    certificate: &Certificate<'_>,
    extensions: &Extensions<'_>,
    is_trusted: bool,
) -> Result<(), Flaw> {
    // A certificate before version 3 cannot say that it is a CA. The operator says so by trusting it.
    let is_early_authority = is_trusted && !certificate.has_extensions_version();
    if !extensions.is_authority && !is_early_authority {
        return Err(Flaw::NotAuthority);
    }
    if extensions.forbids_signing {
        return Err(Flaw::NoCertificateSigning);
    }
    Ok(())
}

/// Whether a chain has a certificate with this subject and key already. A second one would close a loop.
fn is_in(certificate: &Certificate<'_>, chain: &[&Certificate<'_>]) -> bool {
    chain
        .iter()
        .any(|link| link.subject() == certificate.subject() && link.key_info() == certificate.key_info())
}

fn spend(left: &mut usize, amount: usize) -> Result<(), Flaw> {
    *left = left.checked_sub(amount).ok_or(Flaw::TooComplex)?;
    Ok(())
}

/// The refusal after a search that has not tried every chain.
fn exhausted(leaf: &Certificate<'_>, best: Refusal) -> Refusal {
    if best.flaw.is_foreign() { leaf.refusal(false, Flaw::TooComplex) } else { best }
}
