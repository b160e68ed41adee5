//! Reads the extensions that restrict what a certificate may do (RFC 5280 §4.2.1).

use std::collections::BTreeSet;
use std::fmt;

use x509_parser::extensions::X509Extension;

use super::Flaw;
use super::der::{self, Element};
use super::refusal::quoted;

// The object identifiers below 2.5.29.
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
pub(super) const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const REVOCATION_LISTS: &[u8] = &[0x55, 29, 31];
const POLICIES: &[u8] = &[0x55, 29, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 29, 33];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 29, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 29, 54];

const ANY_PURPOSE: &[u8] = &[0x55, 29, 37, 0];

/// The bit of keyCertSign in the first byte of the key usages.
const CERTIFICATE_SIGNING: u8 = 0x04;

// The tags of the forms of an alternative name.
pub(super) const EMAIL: u8 = 0x81;
pub(super) const DNS: u8 = 0x82;
pub(super) const DIRECTORY: u8 = 0xa4;
pub(super) const URI: u8 = 0x86;
pub(super) const IP: u8 = 0x87;

/// The end of a connection at which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

impl Purpose {
    /// The object identifier, below 1.3.6.1.5.5.7.3.
    fn identifier(self) -> &'static [u8] {
        match self {
            Purpose::Server => &[0x2b, 6, 1, 5, 5, 7, 3, 1],
            Purpose::Client => &[0x2b, 6, 1, 5, 5, 7, 3, 2],
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Purpose::Client => "clientAuth",
            Purpose::Server => "serverAuth",
        })
    }
}

/// An issuer's policy, and a subject's policy that stands for it.
pub(super) type PolicyMapping<'a> = (&'a [u8], &'a [u8]);

/// The extensions of one certificate. The default is that of a certificate without any.
#[derive(Default)]
pub(super) struct Extensions<'a> {
    pub(super) is_authority: bool,
    /// How many CAs may follow this one in a chain.
    pub(super) path_length_max: Option<usize>,
    /// Whether the certificate lists key usages, and keyCertSign is not among them.
    pub(super) forbids_signing: bool,
    /// The extended key usages. An empty list restricts nothing.
    purposes: Vec<&'a [u8]>,
    pub(super) names: Vec<Element<'a>>,
    /// The encoded name constraints, and whether they are critical.
    pub(super) name_constraints: Option<(&'a [u8], bool)>,
    pub(super) policies: BTreeSet<&'a [u8]>,
    pub(super) policy_mappings: Vec<PolicyMapping<'a>>,
    // After how many further certificates each of these restrictions begins.
    pub(super) require_policy: Option<usize>,
    pub(super) inhibit_mapping: Option<usize>,
    pub(super) inhibit_any_policy: Option<usize>,
}

impl<'a> Extensions<'a> {
    pub(super) fn read(all: &[X509Extension<'a>]) -> Result<Extensions<'a>, Flaw> {
        let mut extensions = Extensions::default();
        let mut seen = BTreeSet::new();
        for extension in all {
            // Programs would disagree about which of two copies counts.
            if !seen.insert(extension.oid.as_bytes()) {
                return Err(Flaw::Malformed);
            }
            extensions.add(extension)?;
        }
        Ok(extensions)
    }

    fn add(&mut self, extension: &X509Extension<'a>) -> Result<(), Flaw> {
        let value = extension.value;
        match extension.oid.as_bytes() {
            KEY_USAGE => self.forbids_signing = forbids_signing(value)?,
            ALTERNATIVE_NAMES => self.names = alternative_names(value)?,
            BASIC_CONSTRAINTS => self.read_basic_constraints(value)?,
            NAME_CONSTRAINTS => self.name_constraints = Some((value, extension.critical)),
            POLICIES => self.policies = policies(value)?,
            POLICY_MAPPINGS => self.policy_mappings = policy_mappings(value)?,
            POLICY_CONSTRAINTS => self.read_policy_constraints(value)?,
            EXTENDED_KEY_USAGE => self.purposes = purposes(value)?,
            INHIBIT_ANY_POLICY => {
                let number = der::single(value)?;
                number.of_type(der::INTEGER)?;
                self.inhibit_any_policy = Some(number.count()?);
            }
            // As in etcd, revocation lists come from a file, so their addresses restrict nothing.
            REVOCATION_LISTS => {}
            _ if extension.critical => {
                return Err(Flaw::UnknownExtension(quoted(&extension.oid.to_id_string())));
            }
            _ => {}
        }
        Ok(())
    }

    fn read_basic_constraints(&mut self, value: &[u8]) -> Result<(), Flaw> {
        let mut fields = der::single(value)?.fields()?;
        self.is_authority = match der::optional(&mut fields, der::BOOLEAN) {
            None | Some(Element { content: [0], .. }) => false,
            Some(Element { content: [0xff], .. }) => true,
            Some(_) => return Err(Flaw::Malformed),
        };
        self.path_length_max = optional_count(&mut fields, der::INTEGER)?;
        if fields.is_empty() { Ok(()) } else { Err(Flaw::Malformed) }
    }

    fn read_policy_constraints(&mut self, value: &[u8]) -> Result<(), Flaw> {
        let mut fields = der::single(value)?.fields()?;
        self.require_policy = optional_count(&mut fields, 0x80)?;
        self.inhibit_mapping = optional_count(&mut fields, 0x81)?;
        if fields.is_empty() { Ok(()) } else { Err(Flaw::Malformed) }
    }

    pub(super) fn allows(&self, purpose: Purpose) -> bool {
        self.purposes.is_empty()
            || self.purposes.contains(&ANY_PURPOSE)
            || self.purposes.contains(&purpose.identifier())
    }
}

fn optional_count(fields: &mut Vec<Element<'_>>, tag: u8) -> Result<Option<usize>, Flaw> {
    der::optional(fields, tag).map(Element::count).transpose()
}

fn forbids_signing(value: &[u8]) -> Result<bool, Flaw> {
    let [unused @ 0..8, bits @ ..] = der::single(value)?.of_type(der::BIT_STRING)? else {
        return Err(Flaw::Malformed);
    };
    let padding = bits.last().unwrap_or(&0) & ((1 << unused) - 1);
    if padding != 0 {
        return Err(Flaw::Malformed);
    }
    // Go takes a list without any usage for no list.
    let has_usages = bits.iter().any(|byte| *byte != 0);
    Ok(has_usages && bits[0] & CERTIFICATE_SIGNING == 0)
}

pub(super) fn alternative_names(value: &[u8]) -> Result<Vec<Element<'_>>, Flaw> {
    let names = der::single(value)?.fields()?;
    for name in &names {
        let is_valid = match name.tag {
            EMAIL | DNS | URI => name.content.is_ascii(),
            IP => matches!(name.content.len(), 4 | 16),
            _ => true,
        };
        if !is_valid {
            return Err(Flaw::Malformed);
        }
    }
    Ok(names)
}

fn purposes(value: &[u8]) -> Result<Vec<&[u8]>, Flaw> {
    der::single(value)?.fields()?.into_iter().map(|purpose| purpose.of_type(der::OID)).collect()
}

fn policies(value: &[u8]) -> Result<BTreeSet<&[u8]>, Flaw> {
    let mut policies = BTreeSet::new();
    for entry in der::single(value)?.fields()? {
        // The qualifiers after the identifier are notes for people.
        let [policy, ..] = entry.fields()?[..] else { return Err(Flaw::Malformed) };
        if !policies.insert(policy.of_type(der::OID)?) {
            return Err(Flaw::Malformed);
        }
    }
    Ok(policies)
}

fn policy_mappings(value: &[u8]) -> Result<Vec<PolicyMapping<'_>>, Flaw> {
    let mut mappings = Vec::new();
    for mapping in der::single(value)?.fields()? {
        let [of_issuer, of_subject] = mapping.fields()?[..] else { return Err(Flaw::Malformed) };
        mappings.push((of_issuer.of_type(der::OID)?, of_subject.of_type(der::OID)?));
    }
    Ok(mappings)
}
