//! Adds up space and load by prefix or by client, in bounded memory. `dkv du` and `dkv top` show the results.

mod load;
mod space;
mod tally;

pub(crate) use self::load::Load;
pub(crate) use self::space::Space;
pub(crate) use self::tally::{Figures, Tally};
use crate::server::proto::dkv::Grouping;

/// The most parts that a prefix may have.
pub(crate) const DEPTH_MAX: u32 = 8;

/// The longest base. What follows the base in a prefix is cut at this length too.
pub(crate) const PREFIX_BYTES_MAX: usize = 256;

impl Grouping {
    pub(crate) fn is_valid(&self) -> bool {
        (1..=DEPTH_MAX).contains(&self.depth)
            && self.separator <= u8::MAX.into()
            && self.base.len() <= PREFIX_BYTES_MAX
    }

    /// The prefixes at which a key counts, the shortest first. A key without a separator after the base counts by
    /// itself. The key must start with the base.
    pub(crate) fn prefixes<'a>(&self, key: &'a [u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let key = &key[..key.len().min(self.base.len() + PREFIX_BYTES_MAX)];
        let separator = self.separator;
        // A separator right after the base ends no part.
        let ends = (self.base.len() + 1..key.len()).filter(move |at| u32::from(key[*at]) == separator);
        let mut prefixes = ends.take(self.depth as usize).map(move |at| &key[..=at]);
        std::iter::once(prefixes.next().unwrap_or(key)).chain(prefixes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_at_each_of_its_prefixes() {
        let prefixes = |base: &str, depth, key: &str| {
            let grouping = Grouping { base: base.into(), separator: b'/'.into(), depth };
            Vec::from_iter(grouping.prefixes(key.as_bytes()).map(|it| it.escape_ascii().to_string()))
        };
        assert_eq!(prefixes("", 2, "/a/b/c/d"), ["/a/", "/a/b/"]);
        assert_eq!(prefixes("", 2, "a/b"), ["a/"]);
        assert_eq!(prefixes("/a", 1, "/a/b/c"), ["/a/b/"]);
        assert_eq!(prefixes("/a/", 3, "/a/b"), ["/a/b"]);
        assert_eq!(prefixes("/a/", 3, "/a/"), ["/a/"]);
        assert_eq!(prefixes("", 1, &format!("{}/x", "k".repeat(999))), ["k".repeat(PREFIX_BYTES_MAX)]);
    }
}
