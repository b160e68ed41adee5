//! Slots: the unit in which keys are assigned to groups.

use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;
use core::str::FromStr;

use crate::core::codec::{DecodeError, Reader, Wire, crc32c};
use crate::core::kv::KeyRange;

/// The number of slots.
pub const SLOTS: u16 = 4096;

/// Where the tag of a key is: the bytes between the first `{` and the next `}`, if there are any.
fn tag(key: &[u8]) -> Option<Range<usize>> {
    let start = key.iter().position(|byte| *byte == b'{')? + 1;
    let length = key[start..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then_some(start..start + length)
}

/// The slot of a key: the CRC-32C of its tag, or of the whole key if it has none.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    (crc32c(tag(key).map_or(key, |tag| &key[tag])) % u32::from(SLOTS)) as u16
}

/// The slot of all keys in a range, if the range is one key or lies within a prefix that ends with a tag.
#[must_use]
pub fn slot_of_range(keys: &KeyRange) -> Option<u16> {
    match keys {
        KeyRange::One(key) => Some(slot_of(key)),
        // All keys with the same prefix up to the end of a tag have that tag, and so one slot.
        KeyRange::Between(from, until) => {
            // `~` follows `}`, so this is the first key after the prefix.
            let end = [&from[..tag(from)?.end], b"~"].concat();
            (until[..] <= end[..]).then(|| slot_of(from))
        }
        KeyRange::From(_) => None,
    }
}

/// A set of slots. It is written as ranges, such as `0-1023,2048`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slots {
    /// The start and the end of each run, strictly ascending.
    edges: Vec<u16>,
}

impl Slots {
    /// The slots of a range.
    #[must_use]
    pub fn range(Range { start, end }: Range<u16>) -> Slots {
        let end = end.min(SLOTS);
        Slots { edges: if start < end { alloc::vec![start, end] } else { Vec::new() } }
    }

    /// One slot.
    #[must_use]
    pub fn one(slot: u16) -> Slots {
        Slots::range(slot..slot.saturating_add(1))
    }

    fn runs(&self) -> impl Iterator<Item = Range<u16>> {
        let (runs, _) = self.edges.as_chunks();
        runs.iter().map(|&[start, end]| start..end)
    }

    /// The number of slots.
    #[must_use]
    pub fn len(&self) -> usize {
        self.runs().map(|run| run.len()).sum()
    }

    /// Whether the set has no slot.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.edges.is_empty()
    }

    /// Whether the set has this slot.
    #[must_use]
    pub fn contains(&self, slot: u16) -> bool {
        // After an odd number of edges, a run has started and not ended.
        self.edges.partition_point(|edge| *edge <= slot) % 2 == 1
    }

    /// The slots that `keeps` accepts, given whether each of the two sets has them.
    fn combine(&self, other: &Slots, keeps: fn(bool, bool) -> bool) -> Slots {
        // The result can change only at an edge of either set. The edges at which it does change are its own.
        let mut edges = [&self.edges[..], &other.edges[..]].concat();
        edges.sort_unstable();
        let mut is_inside = false;
        edges.retain(|edge| {
            let was_inside = is_inside;
            is_inside = keeps(self.contains(*edge), other.contains(*edge));
            is_inside != was_inside
        });
        debug_assert!(!is_inside, "the last run has an end");
        Slots { edges }
    }

    /// The slots of either set.
    #[must_use]
    pub fn union(&self, other: &Slots) -> Slots {
        self.combine(other, |a, b| a || b)
    }

    /// The slots of both sets.
    #[must_use]
    pub fn intersection(&self, other: &Slots) -> Slots {
        self.combine(other, |a, b| a && b)
    }

    /// The slots that `other` lacks.
    #[must_use]
    pub fn without(&self, other: &Slots) -> Slots {
        self.combine(other, |a, b| a && !b)
    }

    /// Whether the sets share a slot.
    #[must_use]
    pub fn intersects(&self, other: &Slots) -> bool {
        !self.intersection(other).is_empty()
    }

    /// The last `count` slots.
    pub(super) fn last(&self, count: usize) -> Slots {
        let first = self.runs().flatten().nth(self.len().saturating_sub(count));
        self.intersection(&Slots::range(first.unwrap_or(SLOTS)..SLOTS))
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("none");
        }
        for (at, Range { start, end }) in self.runs().enumerate() {
            write!(f, "{}{start}", if at == 0 { "" } else { "," })?;
            if end - start > 1 {
                write!(f, "-{}", end - 1)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A text is not a set of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidSlots;

impl fmt::Display for InvalidSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected slots from 0 to {}, such as 7 or 0-99,200-299", SLOTS - 1)
    }
}

impl core::error::Error for InvalidSlots {}

impl FromStr for Slots {
    type Err = InvalidSlots;

    fn from_str(text: &str) -> Result<Slots, InvalidSlots> {
        text.split(',').try_fold(Slots::default(), |slots, run| {
            let (first, last) = run.split_once('-').unwrap_or((run, run));
            match (first.trim().parse(), last.trim().parse::<u16>()) {
                (Ok(first), Ok(last)) if first <= last && last < SLOTS => {
                    Ok(slots.union(&Slots::range(first..last + 1)))
                }
                _ => Err(InvalidSlots),
            }
        })
    }
}

impl Wire for Slots {
    const MIN_BYTES: usize = 4;

    fn encode(&self, out: &mut Vec<u8>) {
        self.edges.encode(out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Slots, DecodeError> {
        let edges = Vec::<u16>::decode(reader)?;
        // `contains` and `combine` rely on whole runs in ascending order.
        let is_valid =
            edges.len() % 2 == 0 && edges.is_sorted_by(|a, b| a < b) && edges.last() <= Some(&SLOTS);
        if is_valid { Ok(Slots { edges }) } else { Err(reader.error("invalid set of slots")) }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn slots(text: &str) -> Slots {
        text.parse().expect("it is valid")
    }

    #[test]
    fn only_the_first_tag_counts() {
        assert_eq!(slot_of(b"123456789"), (0xE306_9283_u32 % 4096) as u16);
        for key in ["{123456789}", "a/{123456789}/b", "{123456789}{x}"] {
            assert_eq!(slot_of(key.as_bytes()), slot_of(b"123456789"), "{key}");
        }
        for key in ["{}{a}", "{a", "}a{"] {
            assert_eq!(u32::from(slot_of(key.as_bytes())), crc32c(key.as_bytes()) % 4096, "{key}");
        }
    }

    #[test]
    fn a_range_has_one_slot_only_within_a_tag() {
        let of = |from: &str, until: &str| slot_of_range(&KeyRange::Between(from.into(), until.into()));
        assert_eq!([of("u/{a}", "u/{a~"), of("u/{a}/x", "u/{a}/y")], [Some(slot_of(b"a")); 2]);
        assert_eq!(
            [of("u/{a}", "u/{a~0"), of("u/{a}", "u/{b}"), of("u/{a", "u/{b"), of("a", "b")],
            [None; 4]
        );
    }

    #[test]
    fn sets_combine_and_print_as_ranges() {
        let a = slots("0-9,20-29");
        let b = slots("5-19, 4095");
        assert_eq!(a.union(&b).to_string(), "0-29,4095");
        assert_eq!(a.intersection(&b).to_string(), "5-9");
        assert_eq!(a.without(&b).to_string(), "0-4,20-29");
        assert_eq!((a.last(11), a.last(0), a.last(99)), (slots("9,20-29"), Slots::default(), a));
        for invalid in ["", "4096", "9-1", "1-", "a", "1,,2"] {
            assert_eq!(invalid.parse::<Slots>(), Err(InvalidSlots), "{invalid:?}");
        }
    }
}
