//! Numbered keys of equal length with incompressible values, and the order in which they are written.

use super::keys::PREFIX;
use crate::sim::cluster::random::Random;

const DIGITS: usize = 12;
const KEY_BYTES: u64 = (PREFIX.len() + DIGITS) as u64;

/// The keys from 0 to `keys - 1`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dataset {
    pub(super) keys: u64,
    key_bytes: u64,
    value_bytes: u32,
    /// The distance between two keys that are written in succession. It is coprime to `keys`.
    stride: u64,
}

impl Dataset {
    /// The fewest keys that take `data_bytes` together with their values. They are written in scattered order.
    pub(super) fn new(data_bytes: u64, value_bytes: u32) -> Dataset {
        Dataset::with_key_bytes(data_bytes, KEY_BYTES, value_bytes)
    }

    /// Like [`Dataset::new`], for keys of another length than those of [`key`].
    pub(super) fn with_key_bytes(data_bytes: u64, key_bytes: u64, value_bytes: u32) -> Dataset {
        let keys = data_bytes.div_ceil(key_bytes + u64::from(value_bytes)).max(1);
        // Multiples of the golden ratio spread most evenly.
        let mut stride = (keys as f64 * 0.618_033_988_75) as u64;
        while gcd(stride, keys) != 1 {
            stride += 1;
        }
        Dataset { keys, key_bytes, value_bytes, stride }
    }

    /// The same keys, written in ascending order.
    pub(super) fn sequential(self) -> Dataset {
        Dataset { stride: 1, ..self }
    }

    /// The size of a key and its value.
    pub(super) fn pair_bytes(&self) -> u64 {
        self.key_bytes + u64::from(self.value_bytes)
    }

    /// The number of the key that is written at this position.
    pub(super) fn number_at(&self, position: u64) -> u64 {
        (u128::from(position) * u128::from(self.stride) % u128::from(self.keys)) as u64
    }

    pub(super) fn value(&self, random: &mut Random) -> Vec<u8> {
        let mut value = vec![0; self.value_bytes as usize];
        for chunk in value.chunks_mut(8) {
            chunk.copy_from_slice(&random.next_u64().to_le_bytes()[..chunk.len()]);
        }
        value
    }
}

/// Keys sort like their numbers.
pub(super) fn key(number: u64) -> Vec<u8> {
    [PREFIX, format!("{number:0DIGITS$}").as_bytes()].concat()
}

/// A key that does not exist, and sorts directly after the key with this number.
pub(super) fn absent_key(number: u64) -> Vec<u8> {
    [key(number), vec![0]].concat()
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scattered_order_has_each_key_once() {
        for keys in 1..200 {
            let dataset = Dataset::new(keys * KEY_BYTES, 0);
            let mut numbers: Vec<_> = (0..keys).map(|position| dataset.number_at(position)).collect();
            assert!(keys < 5 || !numbers.is_sorted(), "{numbers:?}");
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter(0..keys));
        }
    }
}
