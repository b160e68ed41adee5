//! CRC-32C (Castagnoli): polynomial 0x1EDC6F41, reflected, all ones at the start and inverted at the end, as
//! in RFC 3720 §B.4. It detects accidental corruption and gives no protection against an adversary.
//!
//! With the `std` feature the `crc32c` crate computes it, with the processor's CRC instruction where there is
//! one. That crate needs `std`, so a `no_std` build uses lookup tables.

#[cfg(feature = "server")]
use ::crc32c::crc32c_append as append;

#[cfg(not(feature = "server"))]
use self::portable::append;

/// An incremental CRC-32C. The result does not depend on how the input is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Crc32c {
    inverted: u32,
}

impl Default for Crc32c {
    fn default() -> Crc32c {
        Crc32c::new()
    }
}

impl Crc32c {
    /// The state for an empty input.
    #[must_use]
    pub const fn new() -> Crc32c {
        Crc32c { inverted: u32::MAX }
    }

    /// Appends `bytes` to the input.
    #[must_use]
    pub fn update(self, bytes: &[u8]) -> Crc32c {
        Crc32c { inverted: !append(self.finish(), bytes) }
    }

    /// The checksum of the input so far.
    #[must_use]
    pub const fn finish(self) -> u32 {
        !self.inverted
    }
}

/// The CRC-32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    Crc32c::new().update(bytes).finish()
}

#[cfg(any(test, not(feature = "server")))]
mod portable {
    /// The polynomial, bit-reversed, because the algorithm shifts to the right.
    const POLYNOMIAL_REFLECTED: u32 = 0x82F6_3B78;

    /// `TABLES[k][b]` is the remainder of byte `b` followed by `k` zero bytes, so that eight bytes can be
    /// folded in one round of independent look-ups ("slicing by eight").
    static TABLES: [[u32; 256]; 8] = tables();

    const fn tables() -> [[u32; 256]; 8] {
        let mut tables = [[0; 256]; 8];
        let mut byte = 0;
        while byte < 256 {
            let mut remainder = byte as u32;
            let mut bit = 0;
            while bit < 8 {
                let low = remainder & 1;
                remainder = (remainder >> 1) ^ (low * POLYNOMIAL_REFLECTED);
                bit += 1;
            }
            tables[0][byte] = remainder;
            byte += 1;
        }
        let mut zeros = 1;
        while zeros < 8 {
            let mut byte = 0;
            while byte < 256 {
                let shorter = tables[zeros - 1][byte];
                tables[zeros][byte] = (shorter >> 8) ^ tables[0][(shorter & 0xff) as usize];
                byte += 1;
            }
            zeros += 1;
        }
        tables
    }

    /// Extends `checksum`, the CRC-32C of some input, by `bytes`.
    pub(super) fn append(checksum: u32, bytes: &[u8]) -> u32 {
        let mut remainder = !checksum;
        let (blocks, tail) = bytes.as_chunks::<8>();
        for block in blocks {
            let [a, b, c, d, e, f, g, h] = *block;
            let [a, b, c, d] = (u32::from_le_bytes([a, b, c, d]) ^ remainder).to_le_bytes();
            let bytes = [a, b, c, d, e, f, g, h];
            remainder = 0;
            for (table, byte) in TABLES.iter().rev().zip(bytes) {
                remainder ^= table[usize::from(byte)];
            }
        }
        for byte in tail {
            remainder = (remainder >> 8) ^ TABLES[0][usize::from(remainder as u8 ^ byte)];
        }
        !remainder
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn crc32c_has_the_published_values() {
        assert_eq!(crc32c(b""), 0);
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
        // RFC 3720 §B.4, as little-endian words.
        assert_eq!(crc32c(&[0; 32]), 0x8A91_36AA);
        assert_eq!(crc32c(&[0xff; 32]), 0x62A8_AB43);
        let ascending: [u8; 32] = core::array::from_fn(|i| i as u8);
        assert_eq!(crc32c(&ascending), 0x46DD_794E);
    }

    #[test]
    fn crc32c_of_pieces_of_any_size_is_the_checksum_of_the_whole() {
        let bytes: [u8; 67] = core::array::from_fn(|i| (i * 37) as u8);
        for split in 0..=bytes.len() {
            let (front, back) = bytes.split_at(split);
            assert_eq!(Crc32c::new().update(front).update(back).finish(), crc32c(&bytes), "{split}");
        }
    }

    /// The hardware version has separate loops for an unaligned start, and for blocks of 8 bytes, 768 bytes
    /// and 24 KiB.
    #[test]
    fn the_hardware_and_the_tables_agree() {
        let bytes: Vec<u8> = (0..60_000u32).map(|i| (i.wrapping_mul(0x9E37_79B9) >> 24) as u8).collect();
        let mut checksum = Crc32c::new();
        for length in (0..40).chain(760..780).chain(24_570..24_590).chain([59_000]) {
            for start in 0..8 {
                let input = &bytes[start..start + length];
                assert_eq!(crc32c(input), portable::append(0, input), "{length} bytes from {start}");
                let expected = portable::append(checksum.finish(), input);
                checksum = checksum.update(input);
                assert_eq!(checksum.finish(), expected, "{length} more bytes from {start}");
            }
        }
    }
}
