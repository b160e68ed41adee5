//! Name constraints: the names that a CA may certify (RFC 5280 §4.2.1.10).
//!
//! As in Go, a domain includes its subdomains in all three forms that have one: DNS names, email addresses and URIs.
//! Go ignores a constraint on the subject unless it is critical. dkv enforces it, as the RFC demands.

use std::net::{IpAddr, Ipv4Addr};

use super::Flaw;
use super::certificate::{Attribute, name_parts};
use super::der::{self, Element};
use super::extensions::{DIRECTORY, DNS, EMAIL, IP, URI};
use super::hosts::{describe, ip_address};

/// The tag of a subtree's minimum, which must be zero.
const MINIMUM: u8 = 0x80;

/// The tags of the remaining forms of a name: otherName, x400Address, ediPartyName and registeredID.
const OTHER_FORMS: [u8; 4] = [0xa0, 0xa3, 0xa5, 0x88];

/// The name constraints of one CA. A subtree has the same forms as a name.
pub(super) struct Constraints<'a> {
    permitted: Vec<Element<'a>>,
    excluded: Vec<Element<'a>>,
    is_critical: bool,
}

impl<'a> Constraints<'a> {
    pub(super) fn read(value: &'a [u8], is_critical: bool) -> Result<Constraints<'a>, Flaw> {
        let mut fields = der::single(value)?.fields()?;
        let permitted = subtrees(der::optional(&mut fields, 0xa0))?;
        let excluded = subtrees(der::optional(&mut fields, 0xa1))?;
        let constraints = Constraints { permitted, excluded, is_critical };
        if !fields.is_empty() || constraints.len() == 0 {
            return Err(Flaw::Malformed);
        }
        // etcd refuses these, so no chain that works with etcd has them.
        if is_critical && constraints.restricts(DIRECTORY) {
            return Err(Flaw::UnsupportedConstraint);
        }
        Ok(constraints)
    }

    /// The number of subtrees.
    pub(super) fn len(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    fn restricts(&self, form: u8) -> bool {
        self.permitted.iter().chain(&self.excluded).any(|subtree| subtree.tag == form)
    }

    /// Checks one name of a certificate below this CA.
    pub(super) fn check(&self, name: Element<'_>) -> Result<(), Flaw> {
        if !self.restricts(name.tag) {
            return Ok(());
        }
        let description = match name.tag {
            DNS | IP | EMAIL | URI => describe(name),
            DIRECTORY => "the subject of a certificate below it".to_owned(),
            _ if self.is_critical => return Err(Flaw::UnsupportedConstraint),
            // dkv uses no name of another form, and the CA has allowed programs to ignore its constraints.
            _ => return Ok(()),
        };
        match Name::parse(name) {
            Some(parsed) if self.allows(name.tag, &parsed) => Ok(()),
            _ => Err(Flaw::NameNotAllowed(description)),
        }
    }

    fn allows(&self, form: u8, name: &Name<'_>) -> bool {
        let mut permitted = self.permitted.iter().filter(|subtree| subtree.tag == form).peekable();
        let is_permitted = permitted.peek().is_none() || permitted.any(|subtree| name.is_in(subtree.content));
        let mut excluded = self.excluded.iter().filter(|subtree| subtree.tag == form);
        is_permitted && !excluded.any(|subtree| name.overlaps(subtree.content))
    }
}

/// Reads a list of subtrees. An invalid one is an error, because it would exclude nothing.
fn subtrees(list: Option<Element<'_>>) -> Result<Vec<Element<'_>>, Flaw> {
    let Some(list) = list else { return Ok(Vec::new()) };
    let mut bases = Vec::new();
    for subtree in der::elements(list.content)? {
        match subtree.fields()?[..] {
            [] => return Err(Flaw::Malformed),
            [base, ..] if !is_valid_subtree(base) => return Err(Flaw::Malformed),
            [base] | [base, Element { tag: MINIMUM, content: [0] }] => bases.push(base),
            _ => return Err(Flaw::UnsupportedConstraint),
        }
    }
    Ok(bases)
}

fn is_valid_subtree(base: Element<'_>) -> bool {
    let text = str::from_utf8(base.content);
    match (base.tag, text) {
        (EMAIL, Ok(text)) if text.contains('@') => mailbox(text).is_some(),
        (URI, Ok(text)) if text.parse::<IpAddr>().is_ok() => false,
        (DNS | EMAIL | URI, Ok(text)) => text.is_empty() || is_domain(text.strip_prefix('.').unwrap_or(text)),
        (DNS | EMAIL | URI, Err(_)) => false,
        (IP, _) => is_network(base.content),
        (DIRECTORY, _) => name_parts(base.content).is_ok(),
        (tag, _) => OTHER_FORMS.contains(&tag),
    }
}

/// Whether the bytes are an address, followed by a mask whose ones come first.
fn is_network(bytes: &[u8]) -> bool {
    let (address, mask) = bytes.split_at(bytes.len() / 2);
    match (ip_address(address), ip_address(mask)) {
        (Some(IpAddr::V4(_)), Some(IpAddr::V4(mask))) => {
            mask.to_bits().leading_ones() == mask.to_bits().count_ones()
        }
        (Some(IpAddr::V6(_)), Some(IpAddr::V6(mask))) => {
            mask.to_bits().leading_ones() == mask.to_bits().count_ones()
        }
        _ => false,
    }
}

/// A name in the form in which it is compared.
enum Name<'a> {
    /// A DNS name, which may have a wildcard, or the host of a URI.
    Domain(String),
    /// The local part and the domain of an email address.
    Mailbox(String, &'a str),
    Address(&'a [u8]),
    Directory(Vec<Vec<Attribute<'a>>>),
}

impl<'a> Name<'a> {
    /// Returns `None` for a name that cannot be compared safely.
    fn parse(name: Element<'a>) -> Option<Name<'a>> {
        match name.tag {
            IP => return Some(Name::Address(name.content)),
            DIRECTORY => return name_parts(name.content).ok().map(Name::Directory),
            _ => {}
        }
        let text = str::from_utf8(name.content).ok()?;
        match name.tag {
            EMAIL => mailbox(text).map(|(local, domain)| Name::Mailbox(local, domain)),
            URI => uri_host(text).map(Name::Domain),
            _ if is_domain(text) => Some(Name::Domain(text.to_owned())),
            _ => None,
        }
    }

    /// Whether all that the name stands for lies in a subtree of its form.
    fn is_in(&self, subtree: &[u8]) -> bool {
        let text = String::from_utf8_lossy(subtree);
        match self {
            Name::Domain(domain) => is_in_domain(domain, &text),
            Name::Mailbox(local, domain) => match mailbox(&text) {
                Some((only_local, only_domain)) => {
                    *local == only_local && domain.eq_ignore_ascii_case(only_domain)
                }
                None => is_in_domain(domain, &text),
            },
            // An IPv4 address in the spelling of IPv6 names an IPv4 host, so no range of IPv6 may permit it.
            Name::Address(address) => mapped_ipv4(address).is_none() && is_in_network(address, subtree),
            Name::Directory(parts) => {
                let prefix = name_parts(subtree).expect("the subtree was checked when it was read");
                prefix.len() <= parts.len()
                    && prefix.iter().zip(parts).all(|(one, other)| is_same_part(one, other))
            }
        }
    }

    /// Whether anything that the name stands for lies in a subtree of its form.
    fn overlaps(&self, subtree: &[u8]) -> bool {
        if self.is_in(subtree) {
            return true;
        }
        match self {
            // `*.example.com` stands for `secret.example.com` too.
            Name::Domain(domain) => {
                let text = String::from_utf8_lossy(subtree);
                match (domain.strip_prefix("*."), text.split_once('.')) {
                    (Some(parent), Some((_, subtree_parent))) => parent.eq_ignore_ascii_case(subtree_parent),
                    _ => false,
                }
            }
            Name::Address(address) => {
                mapped_ipv4(address).is_some_and(|address| is_in_network(&address.octets(), subtree))
            }
            Name::Mailbox(..) | Name::Directory(_) => false,
        }
    }
}

/// Whether the text consists of labels of visible ASCII. A final dot would hide a name from its subtree.
fn is_domain(text: &str) -> bool {
    text.split('.').all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// An empty subtree has every domain. One that begins with a dot has only the subdomains.
fn is_in_domain(domain: &str, subtree: &str) -> bool {
    let domain = domain.to_ascii_lowercase();
    let Some(front) = domain.strip_suffix(&subtree.to_ascii_lowercase()) else { return false };
    subtree.is_empty() || subtree.starts_with('.') || front.is_empty() || front.ends_with('.')
}

fn mapped_ipv4(address: &[u8]) -> Option<Ipv4Addr> {
    let IpAddr::V6(address) = ip_address(address)? else { return None };
    address.to_ipv4_mapped()
}

fn is_in_network(address: &[u8], subtree: &[u8]) -> bool {
    let (network, mask) = subtree.split_at(subtree.len() / 2);
    address.len() == network.len() && (0..mask.len()).all(|at| (address[at] ^ network[at]) & mask[at] == 0)
}

/// The local part of an email address without quotes and escapes, and its domain.
fn mailbox(text: &str) -> Option<(String, &str)> {
    let (local, domain) = text.rsplit_once('@')?;
    let local = match local.strip_prefix('"') {
        Some(rest) => rest.strip_suffix('"')?,
        None if is_domain(local) && !local.contains(['@', '"']) => local,
        None => return None,
    };
    let mut plain = String::new();
    let mut characters = local.chars();
    while let Some(character) = characters.next() {
        plain.push(if character == '\\' { characters.next()? } else { character });
    }
    if is_domain(domain) { Some((plain, domain)) } else { None }
}

/// The host of a URI, if that is a domain without escapes.
fn uri_host(text: &str) -> Option<String> {
    let uri: http::Uri = text.parse().ok()?;
    uri.scheme()?;
    let host = uri.host()?;
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    if is_domain(host) && !is_address && !host.contains('%') { Some(host.to_owned()) } else { None }
}

/// Whether two parts of distinguished names have the same attributes.
fn is_same_part(one: &[Attribute<'_>], other: &[Attribute<'_>]) -> bool {
    includes(one, other) && includes(other, one)
}

fn includes(part: &[Attribute<'_>], attributes: &[Attribute<'_>]) -> bool {
    attributes.iter().all(|wanted| part.iter().any(|found| is_same_attribute(*found, *wanted)))
}

/// Text is compared without regard to its encoding, its case and runs of spaces (RFC 5280 §7.1).
fn is_same_attribute(one: Attribute<'_>, other: Attribute<'_>) -> bool {
    let (kind, value) = one;
    let (other_kind, other_value) = other;
    if kind != other_kind {
        return false;
    }
    match (value.text(), other_value.text()) {
        (Some(one), Some(other)) => {
            one.to_lowercase().split_whitespace().eq(other.to_lowercase().split_whitespace())
        }
        _ => value == other_value,
    }
}
