//! Splits DER into its elements.
//!
//! The extension parsers of `x509-parser` take a malformed optional field for an absent one, which would turn a damaged
//! constraint into no constraint. So the rules read their extensions through this module, which skips nothing.

use x509_parser::asn1_rs::{Any, FromDer};

use super::Flaw;

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;

/// One encoded value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Element<'a> {
    /// The first byte of the encoding, which has the class, the form and the number.
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
}

/// The elements that follow each other in `bytes`.
pub(super) fn elements(mut bytes: &[u8]) -> Result<Vec<Element<'_>>, Flaw> {
    let mut found = Vec::new();
    while let Some(&tag) = bytes.first() {
        let (rest, value) = Any::from_der(bytes).map_err(|_| Flaw::Malformed)?;
        found.push(Element { tag, content: value.data });
        bytes = rest;
    }
    Ok(found)
}

/// The only element in `bytes`.
pub(super) fn single(bytes: &[u8]) -> Result<Element<'_>, Flaw> {
    match elements(bytes)?[..] {
        [element] => Ok(element),
        _ => Err(Flaw::Malformed),
    }
}

/// Removes the first of `fields`, if it has this tag.
pub(super) fn optional<'a>(fields: &mut Vec<Element<'a>>, tag: u8) -> Option<Element<'a>> {
    if fields.first()?.tag == tag { Some(fields.remove(0)) } else { None }
}

impl<'a> Element<'a> {
    /// The content of an element that must have this tag.
    pub(super) fn of_type(self, tag: u8) -> Result<&'a [u8], Flaw> {
        if self.tag == tag { Ok(self.content) } else { Err(Flaw::Malformed) }
    }

    /// The fields of a sequence.
    pub(super) fn fields(self) -> Result<Vec<Element<'a>>, Flaw> {
        elements(self.of_type(SEQUENCE)?)
    }

    /// The content as an integer that is not negative. A huge number becomes the largest one.
    pub(super) fn count(self) -> Result<usize, Flaw> {
        let Some(0..0x80) = self.content.first() else { return Err(Flaw::Malformed) };
        let mut count: usize = 0;
        for byte in self.content {
            count = count.saturating_mul(256).saturating_add(usize::from(*byte));
        }
        Ok(count)
    }

    /// The text of a string of any type that Go reads in a name.
    pub(super) fn text(self) -> Option<String> {
        match self.tag {
            UTF8_STRING | NUMERIC_STRING | PRINTABLE_STRING | IA5_STRING => {
                String::from_utf8(self.content.to_vec()).ok()
            }
            // Programs that write this type mean Latin-1.
            TELETEX_STRING => Some(self.content.iter().copied().map(char::from).collect()),
            BMP_STRING => {
                let units = self.content.strip_suffix(&[0, 0]).unwrap_or(self.content);
                String::from_utf16be(units).ok()
            }
            _ => None,
        }
    }
}
