//! Bit packing of integers in messages, like Parquet's `DELTA_BINARY_PACKED`.
//!
//! A block of 32 values stores only the range of bits that any of them uses. The differences between the sorted keys of
//! floats have many leading and trailing zeros, so a sample shrinks to about two bytes per `f32` value.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const BLOCK_VALUES: usize = 32;
/// This many values fill a whole number of bytes at every width.
const GROUP_VALUES: usize = 8;

/// A packed block, with padding so that 16 bytes can be read at each of its values.
type PaddedBlock = [u8; 8 * BLOCK_VALUES + 16];

/// Selects the instance of a function for a bit width. A constant width unrolls its loop into constant shifts.
macro_rules! select_width {
    ($function:ident, $width:expr) => {
        select_width!($function, $width,
            0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32
            33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63 64)
    };
    ($function:ident, $width:expr, $($constant:literal)*) => {
        (const { &[$($function::<$constant>),*] })[$width]
    };
}

/// Integers that are bit-packed when they are serialized.
#[derive(Debug)]
pub struct PackedIntegers(pub Vec<u64>);

impl PackedIntegers {
    /// Replaces each value with its difference from the previous one.
    pub fn from_sorted(mut values: Vec<u64>) -> Self {
        let mut previous = 0;
        for value in &mut values {
            (*value, previous) = (value.wrapping_sub(previous), *value);
        }
        Self(values)
    }

    /// The inverse of [`Self::from_sorted`].
    pub fn into_sorted(mut self) -> Vec<u64> {
        let mut sum = 0u64;
        for value in &mut self.0 {
            sum = sum.wrapping_add(*value);
            *value = sum;
        }
        self.0
    }
}

impl Serialize for PackedIntegers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = (self.0.len() as u64).to_le_bytes().to_vec();
        self.0.chunks(BLOCK_VALUES).for_each(|block| pack_block(block, &mut bytes));
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for PackedIntegers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        unpack(<&[u8]>::deserialize(deserializer)?).map(Self).ok_or_else(|| D::Error::custom("corrupt bit-packed integers"))
    }
}

/// Appends the position of the lowest used bit, the number of used bits, and those bits of each value.
fn pack_block(block: &[u64], out: &mut Vec<u8>) {
    let used_bits = block.iter().fold(0u64, |bits, value| bits | value);
    let shift = used_bits.trailing_zeros() % u64::BITS;
    let width = u64::BITS - (used_bits >> shift).leading_zeros();
    out.extend([shift as u8, width as u8]);
    let mut values = [0u64; BLOCK_VALUES];
    values.iter_mut().zip(block).for_each(|(shifted, value)| *shifted = value >> shift);
    let mut padded: PaddedBlock = [0; _];
    select_width!(pack_values, width as usize)(&values, &mut padded);
    out.extend_from_slice(&padded[..(block.len() * width as usize).div_ceil(8)]);
}

/// Concatenates values of `WIDTH` bits, starting at the lowest bit.
fn pack_values<const WIDTH: usize>(values: &[u64; BLOCK_VALUES], padded: &mut PaddedBlock) {
    for group in 0..BLOCK_VALUES / GROUP_VALUES {
        let mut words = [0u64; GROUP_VALUES + 1];
        for index in 0..GROUP_VALUES {
            let position = index * WIDTH;
            let bits = u128::from(values[group * GROUP_VALUES + index]) << (position % 64);
            words[position / 64] |= bits as u64;
            words[position / 64 + 1] = (bits >> 64) as u64;
        }
        padded[group * WIDTH..][..WIDTH].copy_from_slice(&words.map(u64::to_le_bytes).as_flattened()[..WIDTH]);
    }
}

/// The inverse of [`pack_values`].
fn unpack_values<const WIDTH: usize>(padded: &PaddedBlock) -> [u64; BLOCK_VALUES] {
    let mut values = [0u64; BLOCK_VALUES];
    for group in 0..BLOCK_VALUES / GROUP_VALUES {
        for index in 0..GROUP_VALUES {
            let position = index * WIDTH;
            let mut bytes = [0u8; 16];
            bytes.copy_from_slice(&padded[group * WIDTH + position / 8..][..16]);
            let bits = u128::from_le_bytes(bytes) >> (position % 8);
            values[group * GROUP_VALUES + index] = (bits & ((1 << WIDTH) - 1)) as u64;
        }
    }
    values
}

/// Returns `None` if the bytes are truncated or corrupt.
fn unpack(bytes: &[u8]) -> Option<Vec<u64>> {
    let (count, mut bytes) = bytes.split_first_chunk::<8>()?;
    let count = usize::try_from(u64::from_le_bytes(*count)).ok().filter(|count| count / BLOCK_VALUES <= bytes.len())?;
    let mut values = Vec::with_capacity(count);
    let mut padded: PaddedBlock = [0; _];
    while values.len() < count {
        let length = BLOCK_VALUES.min(count - values.len());
        let (header, rest) = bytes.split_first_chunk::<2>()?;
        let [shift, width] = header.map(usize::from);
        if shift >= 64 || shift + width > 64 {
            return None;
        }
        let (packed, rest) = rest.split_at_checked((length * width).div_ceil(8))?;
        padded[..packed.len()].copy_from_slice(packed);
        let block = select_width!(unpack_values, width)(&padded);
        values.extend(block[..length].iter().map(|value| value << shift));
        bytes = rest;
    }
    bytes.is_empty().then_some(values)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{decode, encode};

    #[test]
    fn values_of_every_width_round_trip() {
        for (width, count) in (0..=64u32).flat_map(|width| [0u64, 1, 32, 77].map(|count| (width, count))) {
            let value = |i: u64| i.wrapping_mul(0x9e37_79b9_7f4a_7c15).unbounded_shr(64 - width) << ((64 - width) / 2);
            let values: Vec<u64> = (1..=count).map(value).collect();
            let round_trip = |packed: PackedIntegers| decode::<PackedIntegers>("test", &encode(&packed)).expect("valid bytes");
            assert_eq!(round_trip(PackedIntegers(values.clone())).0, values);
            assert_eq!(round_trip(PackedIntegers::from_sorted(values.clone())).into_sorted(), values);
        }
    }

    #[test]
    fn corrupt_blocks_are_rejected() {
        let unpack_values = |count: u64, block: &[u8]| unpack(&[&count.to_le_bytes()[..], block].concat());
        assert_eq!(unpack_values(2, &[1, 4, 0x53]), Some(vec![6, 10]));
        assert_eq!(unpack_values(3, &[1, 4, 0x53]), None);
        assert_eq!(unpack_values(2, &[61, 4, 0x53]), None);
        assert_eq!(unpack_values(u64::MAX, &[0, 0]), None);
    }
}
