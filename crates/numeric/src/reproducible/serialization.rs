//! Serialization of exact sums. The format is little-endian and canonical, so equal sums have equal bytes.
//!
//! A count is a LEB128 varint. A sum consists of:
//!
//! * A varint header: 4 · (length of the magnitude in bytes) + 2 · (is negative) + (has non-finite terms).
//! * Unless the sum is zero, the position of its lowest byte, then the magnitude. The position takes two bytes and is
//!   relative to the byte that holds the lowest possible bit. The magnitude has no leading or trailing zero bytes.
//! * If there are non-finite terms, the counts of NaN, +∞ and −∞.

use super::accumulator::ExactAccumulator;
use super::big_float::BigFloat;

/// The error for bytes that are not a valid serialized aggregate state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("corrupt floating-point aggregate state at byte {at} of {length}; run the query again")]
pub struct CorruptStateError {
    at: usize,
    length: usize,
}

/// Appends a count as a LEB128 varint.
pub(super) fn write_count(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

/// A cursor over a serialized aggregate state.
pub(super) struct ExactStateReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> ExactStateReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], CorruptStateError> {
        let bytes = self.bytes[self.position..].get(..length).ok_or_else(|| self.corruption_error())?;
        self.position += length;
        Ok(bytes)
    }

    /// Reads a LEB128 varint.
    pub fn read_count(&mut self) -> Result<u64, CorruptStateError> {
        let mut n = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            n |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(n);
            }
        }
        Err(self.corruption_error())
    }

    /// Returns an error unless all bytes have been read.
    pub fn expect_end(&self) -> Result<(), CorruptStateError> {
        if self.position == self.bytes.len() { Ok(()) } else { Err(self.corruption_error()) }
    }

    fn corruption_error(&self) -> CorruptStateError {
        CorruptStateError { at: self.position, length: self.bytes.len() }
    }
}

impl<const N: usize> ExactAccumulator<N> {
    /// The lowest possible exponent, in bytes, rounded down.
    const LOWEST_BYTE: i32 = Self::MIN_EXPONENT.div_euclid(8);
    /// The maximum length in bytes of a sum of up to 2^64 terms: 34 limbs of 8 bytes for each factor of a term.
    const MAX_BYTES: usize = 34 * 8 * (N / 2);

    /// Appends the canonical bytes.
    pub fn write(&self, out: &mut Vec<u8>) {
        let number = self.to_big_float();
        let non_finite_counts = self.non_finite_counts();
        let flags = u64::from(number.is_negative()) << 1 | u64::from(non_finite_counts != [0; 3]);
        if number.is_zero() {
            write_count(out, flags);
        } else {
            write_number(out, &number, flags, Self::LOWEST_BYTE);
        }
        if non_finite_counts != [0; 3] {
            non_finite_counts.into_iter().for_each(|n| write_count(out, n));
        }
    }

    /// Reads a serialized sum and adds it to this one. Returns the number of newly allocated heap bytes.
    pub(super) fn read(&mut self, reader: &mut ExactStateReader) -> Result<usize, CorruptStateError> {
        let header = reader.read_count()?;
        let mut allocated = 0;
        // The low two bits of the header are flags: 2 for a negative sum, and 1 for non-finite terms.
        let length = (header >> 2) as usize;
        if length > 0 {
            let position = reader.take(2)?;
            let position = usize::from(u16::from_le_bytes([position[0], position[1]]));
            if length > Self::MAX_BYTES || position + length > Self::MAX_BYTES {
                return Err(reader.corruption_error());
            }
            let limbs = reader.take(length)?.chunks(8).map(|c| {
                let mut word = [0; 8];
                word[..c.len()].copy_from_slice(c);
                u64::from_le_bytes(word)
            });
            let number = BigFloat::new(header & 2 != 0, limbs.collect(), 8 * (position as i32 + Self::LOWEST_BYTE));
            if number.is_zero() || number.exponent() < Self::MIN_EXPONENT {
                return Err(reader.corruption_error());
            }
            allocated = self.add_limbs(number.limbs(), number.exponent(), number.is_negative());
        }
        if header & 1 != 0 {
            let non_finite_counts = [reader.read_count()?, reader.read_count()?, reader.read_count()?];
            allocated += self.add_non_finite_counts(non_finite_counts);
        }
        Ok(allocated)
    }
}

/// Writes the header, position and magnitude of a nonzero sum, shifting the magnitude to a byte boundary.
fn write_number(out: &mut Vec<u8>, number: &BigFloat, flags: u64, lowest_byte: i32) {
    let position = number.exponent().div_euclid(8);
    let shift = number.exponent().rem_euclid(8) as u32;
    let limbs = number.limbs();
    let significant_bits = 64 * limbs.len() + shift as usize - limbs.last().map_or(0, |top| top.leading_zeros()) as usize;
    let length = significant_bits.div_ceil(8);
    write_count(out, (length as u64) << 2 | flags);
    out.extend_from_slice(&((position - lowest_byte) as u16).to_le_bytes());
    let end = out.len() + length;
    let mut carry = 0;
    for limb in limbs.iter().chain([&0]) {
        let word = limb << shift | carry;
        carry = if shift == 0 { 0 } else { limb >> (64 - shift) };
        let remaining = end - out.len();
        out.extend_from_slice(&word.to_le_bytes()[..remaining.min(8)]);
    }
}
