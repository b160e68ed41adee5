//! Divides a run among machines. Each machine computes its share from the arguments alone.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::ops::Range;
use core::str::FromStr;

const SHARDS_MAX: u16 = 1_024;

/// One part of a divided run, written `I/N` with I from 1 to N.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    number: u16,
    count: u16,
}

impl Shard {
    /// The only shard of an unsharded run.
    pub const WHOLE: Shard = Shard { number: 1, count: 1 };

    /// The I of `I/N`.
    #[must_use]
    pub fn number(self) -> u16 {
        self.number
    }

    /// The N of `I/N`.
    #[must_use]
    pub fn count(self) -> u16 {
        self.count
    }

    /// This shard's part of `0..total`. The lengths of the parts differ by at most one.
    #[must_use]
    pub fn range(self, total: u64) -> Range<u64> {
        let end = |number: u16| (u128::from(total) * u128::from(number) / u128::from(self.count)) as u64;
        end(self.number - 1)..end(self.number)
    }

    /// This shard's items, in their original order. Items are assigned in order of decreasing cost, each to the shard
    /// with the least work so far. Items of equal cost are therefore assigned round-robin.
    #[must_use]
    pub fn select<T>(self, items: Vec<T>, cost: impl Fn(&T) -> u64) -> Vec<T> {
        let mut costs: Vec<(usize, u64)> = items.iter().map(|item| cost(item).max(1)).enumerate().collect();
        costs.sort_by_key(|(_, cost)| Reverse(*cost));
        let mut loads = vec![0_u128; self.count.into()];
        let mut is_selected = vec![false; items.len()];
        for (item, cost) in costs {
            let lightest = (0..loads.len()).min_by_key(|shard| loads[*shard]).expect("there is a shard");
            loads[lightest] += u128::from(cost);
            is_selected[item] = lightest + 1 == usize::from(self.number);
        }
        items
            .into_iter()
            .zip(is_selected)
            .filter_map(|(item, is_selected)| is_selected.then_some(item))
            .collect()
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

impl FromStr for Shard {
    type Err = InvalidShard;

    fn from_str(text: &str) -> Result<Shard, InvalidShard> {
        match text.split_once('/').map(|(number, count)| (number.parse(), count.parse())) {
            Some((Ok(number @ 1..), Ok(count @ ..=SHARDS_MAX))) if number <= count => {
                Ok(Shard { number, count })
            }
            _ => Err(InvalidShard),
        }
    }
}

/// The text is not of the form `I/N`, or a number is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidShard;

impl fmt::Display for InvalidShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected I/N with I from 1 to N and N at most {SHARDS_MAX}, as in 2/4")
    }
}

impl core::error::Error for InvalidShard {}
