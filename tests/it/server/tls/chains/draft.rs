//! Writes certificates field by field, including those that no library would issue.

use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SigningKey};

pub(super) const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
pub(super) const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
pub(super) const CODE_SIGNING: &str = "1.3.6.1.5.5.7.3.3";
pub(super) const ANY_PURPOSE: &str = "2.5.29.37.0";
pub(super) const ANY_POLICY: &str = "2.5.29.32.0";

pub(super) const DIGITAL_SIGNATURE: u8 = 0x80;
pub(super) const CERTIFICATE_SIGNING: u8 = 0x04;

/// One encoded value.
pub(super) type Der = Vec<u8>;

pub(super) fn element(tag: u8, content: &[u8]) -> Der {
    let [high, low] = u16::try_from(content.len()).expect("certificates are small").to_be_bytes();
    let header = match content.len() {
        0..0x80 => vec![tag, low],
        0x80..0x100 => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [&header, content].concat()
}

pub(super) fn sequence(fields: &[Der]) -> Der {
    element(0x30, &fields.concat())
}

pub(super) fn oid(dotted: &str) -> Der {
    let arcs: Vec<u64> = dotted.split('.').map(|arc| arc.parse().expect("it is a number")).collect();
    element(0x06, x509_parser::asn1_rs::Oid::from(&arcs).expect("it has two arcs").as_bytes())
}

/// A distinguished name with an organisation and a Common Name. An empty one is left out.
pub(super) fn name(organisation: &str, common_name: &str) -> Der {
    let mut parts = Vec::new();
    for (kind, value) in [("2.5.4.10", organisation), ("2.5.4.3", common_name)] {
        if !value.is_empty() {
            parts.push(element(0x31, &sequence(&[oid(kind), element(0x0c, value.as_bytes())])));
        }
    }
    sequence(&parts)
}

/// An alternative name or a subtree, such as `dns:a.example`, `ip:10.0.0.1`, `ip:10.0.0.0/255.0.0.0` or `org:Corp`.
fn general_name(text: &str) -> Der {
    let (form, value) = text.split_once(':').expect("the name has a form");
    match form {
        "email" => element(0x81, value.as_bytes()),
        "dns" => element(0x82, value.as_bytes()),
        "uri" => element(0x86, value.as_bytes()),
        "org" => element(0xa4, &name(value, "")),
        "other" => element(
            0xa0,
            &[oid("1.3.6.1.4.1.32473.9"), element(0xa0, &element(0x0c, value.as_bytes()))].concat(),
        ),
        "ip" => {
            let octets =
                value.split('/').flat_map(|address| match address.parse().expect("it is an address") {
                    std::net::IpAddr::V4(address) => address.octets().to_vec(),
                    std::net::IpAddr::V6(address) => address.octets().to_vec(),
                });
            element(0x87, &Vec::from_iter(octets))
        }
        _ => panic!("{text} has an unknown form"),
    }
}

/// A certificate before it is signed.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub(super) version: u8,
    pub(super) serial: u8,
    pub(super) subject: Der,
    /// The years in which the validity begins and ends.
    pub(super) years: [u16; 2],
    /// The identifier, the critical flag and the value of each extension.
    pub(super) extensions: Vec<(&'static str, bool, Der)>,
}

impl Draft {
    fn new() -> Draft {
        Draft { version: 3, serial: 1, subject: Der::new(), years: [2020, 2120], extensions: Vec::new() }
    }

    /// A certificate for both ends of a connection on loopback.
    pub(super) fn leaf() -> Draft {
        Draft::new().names(&["ip:127.0.0.1"])
    }

    pub(super) fn authority() -> Draft {
        Draft::new().constraints(true, None).key_usage(CERTIFICATE_SIGNING)
    }

    /// A certificate of version 1, which has no extensions.
    pub(super) fn first_version() -> Draft {
        Draft { version: 1, ..Draft::new() }
    }

    pub(super) fn years(self, start: u16, end: u16) -> Draft {
        Draft { years: [start, end], ..self }
    }

    pub(super) fn subject(self, subject: Der) -> Draft {
        Draft { subject, ..self }
    }

    pub(super) fn without(mut self, identifier: &str) -> Draft {
        self.extensions.retain(|(other, ..)| *other != identifier);
        self
    }

    /// Adds an extension, or replaces it.
    pub(super) fn with(self, identifier: &'static str, value: Der) -> Draft {
        let mut draft = self.without(identifier);
        draft.extensions.push((identifier, false, value));
        draft
    }

    /// Marks the latest extension as critical.
    pub(super) fn critical(mut self) -> Draft {
        self.extensions.last_mut().expect("there is an extension").1 = true;
        self
    }

    /// Adds a second copy of the latest extension.
    pub(super) fn twice(mut self) -> Draft {
        self.extensions.push(self.extensions.last().expect("there is an extension").clone());
        self
    }

    pub(super) fn constraints(self, is_authority: bool, path_length: Option<u8>) -> Draft {
        let mut fields = if is_authority { vec![element(0x01, &[0xff])] } else { Vec::new() };
        fields.extend(path_length.map(|length| element(0x02, &[length])));
        self.with("2.5.29.19", sequence(&fields)).critical()
    }

    pub(super) fn key_usage(self, bits: u8) -> Draft {
        self.with("2.5.29.15", element(0x03, &[0, bits])).critical()
    }

    pub(super) fn purposes(self, purposes: &[&str]) -> Draft {
        self.with("2.5.29.37", sequence(&Vec::from_iter(purposes.iter().copied().map(oid))))
    }

    pub(super) fn names(self, names: &[&str]) -> Draft {
        self.with("2.5.29.17", sequence(&Vec::from_iter(names.iter().copied().map(general_name))))
    }

    pub(super) fn subtrees(self, permitted: &[&str], excluded: &[&str]) -> Draft {
        let mut fields = Vec::new();
        for (tag, bases) in [(0xa0, permitted), (0xa1, excluded)] {
            let subtrees = Vec::from_iter(bases.iter().map(|base| sequence(&[general_name(base)])));
            if !subtrees.is_empty() {
                fields.push(element(tag, &subtrees.concat()));
            }
        }
        self.with("2.5.29.30", sequence(&fields))
    }

    pub(super) fn policies(self, policies: &[&str]) -> Draft {
        self.with(
            "2.5.29.32",
            sequence(&Vec::from_iter(policies.iter().map(|policy| sequence(&[oid(policy)])))),
        )
    }

    pub(super) fn mappings(self, pairs: &[[&str; 2]]) -> Draft {
        self.with("2.5.29.33", sequence(&Vec::from_iter(pairs.iter().map(|pair| sequence(&pair.map(oid))))))
    }

    pub(super) fn policy_constraints(self, require: Option<u8>, inhibit_mapping: Option<u8>) -> Draft {
        let mut fields = Vec::from_iter(require.map(|count| element(0x80, &[count])));
        fields.extend(inhibit_mapping.map(|count| element(0x81, &[count])));
        self.with("2.5.29.36", sequence(&fields))
    }

    pub(super) fn inhibit_any_policy(self, count: u8) -> Draft {
        self.with("2.5.29.54", element(0x02, &[count]))
    }

    /// Signs the certificate with a new key of its own, unless it has an issuer.
    pub(super) fn issue(&self, issuer: Option<&Issued>) -> Issued {
        self.issue_for(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("there is randomness"), issuer)
    }

    pub(super) fn issue_for(&self, key: KeyPair, issuer: Option<&Issued>) -> Issued {
        assert!(!self.subject.is_empty(), "the draft needs a subject");
        let ecdsa_with_sha256 = sequence(&[oid("1.2.840.10045.4.3.2")]);
        let mut fields = Vec::new();
        if self.version > 1 {
            fields.push(element(0xa0, &element(0x02, &[self.version - 1])));
        }
        fields.extend([
            element(0x02, &[self.serial]),
            ecdsa_with_sha256.clone(),
            issuer.map_or(&self.subject, |issuer| &issuer.subject).clone(),
            sequence(&self.years.map(|year| element(0x18, format!("{year}0101000000Z").as_bytes()))),
            self.subject.clone(),
            key.subject_public_key_info(),
        ]);
        let mut extensions = Vec::new();
        for (identifier, is_critical, value) in &self.extensions {
            let flag = if *is_critical { element(0x01, &[0xff]) } else { Der::new() };
            extensions.push(sequence(&[oid(identifier), flag, element(0x04, value)]));
        }
        if !extensions.is_empty() {
            fields.push(element(0xa3, &sequence(&extensions)));
        }
        let signed = sequence(&fields);
        let signature = issuer.map_or(&key, |issuer| &issuer.key).sign(&signed).expect("the key signs");
        let der = sequence(&[signed, ecdsa_with_sha256, element(0x03, &[&[0], &signature[..]].concat())]);
        Issued { subject: self.subject.clone(), der, key }
    }
}

/// A certificate with its key.
pub(super) struct Issued {
    subject: Der,
    pub(super) der: Der,
    key: KeyPair,
}

impl Issued {
    pub(super) fn key(&self) -> KeyPair {
        KeyPair::from_pem(&self.key.serialize_pem()).expect("the key is valid")
    }

    pub(super) fn pem(&self) -> String {
        let text = BASE64_STANDARD.encode(&self.der);
        let lines = Vec::from_iter(text.as_bytes().chunks(64).map(String::from_utf8_lossy));
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }
}

/// The content of the PEM files of one end, and of the CA file of the other.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    pub(super) trusted: String,
    pub(super) presented: String,
    pub(super) key: String,
}

impl Chain {
    /// The first of `presented` is the leaf.
    pub(super) fn new(trusted: &[&Issued], presented: &[&Issued]) -> Chain {
        Chain {
            trusted: trusted.iter().map(|certificate| certificate.pem()).collect(),
            presented: presented.iter().map(|certificate| certificate.pem()).collect(),
            key: presented[0].key.serialize_pem(),
        }
    }

    /// Each draft signs the next. The first is trusted, and the last is the leaf. Subjects without a name get `label`.
    pub(super) fn of(label: &str, drafts: &[Draft]) -> Chain {
        let mut issued: Vec<Issued> = Vec::new();
        for (position, draft) in drafts.iter().enumerate() {
            let mut draft = draft.clone();
            if draft.subject.is_empty() {
                draft.subject = name("", &format!("{label}-{position}"));
            }
            issued.push(draft.issue(issued.last()));
        }
        let first_presented = usize::from(issued.len() > 1);
        Chain::new(&[&issued[0]], &Vec::from_iter(issued[first_presented..].iter().rev()))
    }

    /// Writes `NAME.crt`, `NAME.key` and `NAME-ca.crt`.
    pub(super) fn write(&self, directory: &Path, name: &str) {
        for (suffix, content) in [(".crt", &self.presented), (".key", &self.key), ("-ca.crt", &self.trusted)]
        {
            fs::write(directory.join(format!("{name}{suffix}")), content).expect("the disk has space");
        }
    }
}
