//! The text of the file that says that a backup has been verified.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::core::storage::backups::Marker;

/// The first line of a marker. Release 0.1.2 writes nothing else, and reads no marker.
pub(super) const MARKER_HEAD: &[u8] = b"verified\n";

/// The second line.
#[derive(Default, Serialize, Deserialize)]
struct Json {
    number: u64,
    directories: BTreeSet<u64>,
}

impl Marker {
    /// A marker that says nothing more still counts, and links its backup to no other.
    pub(super) fn parse(bytes: &[u8]) -> Marker {
        let json = bytes.strip_prefix(MARKER_HEAD).and_then(|json| serde_json::from_slice(json).ok());
        let Json { number, directories } = json.unwrap_or_default();
        Marker { number, directories }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let Marker { number, directories } = self.clone();
        let json = serde_json::to_vec(&Json { number, directories }).expect("a marker is valid JSON");
        [MARKER_HEAD, &json, b"\n"].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_survives_its_text() {
        let marker = Marker { number: 4, directories: [1, 3, 7, 8].into() };
        assert_eq!(marker.to_bytes(), b"verified\n{\"number\":4,\"directories\":[1,3,7,8]}\n");
        assert_eq!(Marker::parse(&marker.to_bytes()), marker);
        assert_eq!(Marker::parse(MARKER_HEAD), Marker::default());
    }
}
