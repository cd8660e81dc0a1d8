//! Sparse row entries: a feature index and its value, as stored in shards.
//!
//! Entries with small integer values, as produced by feature hashing and counting, are packed into half the space.
//! Packed and unpacked entries give bit-for-bit identical results.

/// The exclusive upper bound of the feature indices that fit in a packed entry.
const SLOTS: u32 = 1 << VALUE_AT;
/// The bit position of the value in a packed entry.
const VALUE_AT: u32 = 24;

/// An entry of a sparse row.
pub trait Entry: Copy {
    /// Returns the feature index.
    fn slot(self) -> usize;
    /// Returns the value.
    fn value(self) -> f64;
}

impl Entry for (u32, f32) {
    #[inline(always)]
    fn slot(self) -> usize {
        self.0 as usize
    }

    #[inline(always)]
    fn value(self) -> f64 {
        f64::from(self.1)
    }
}

/// A packed entry: the feature index in the low 24 bits, and an integer from −128 to 127 in the high 8 bits.
impl Entry for u32 {
    #[inline(always)]
    fn slot(self) -> usize {
        (self & (SLOTS - 1)) as usize
    }

    #[inline(always)]
    fn value(self) -> f64 {
        f64::from(self as i32 >> VALUE_AT)
    }
}

/// Packs an entry into 32 bits, or returns `None` if that would lose information.
pub fn packed(slot: u32, value: f32) -> Option<u32> {
    let whole = value as i8;
    let same = f32::from(whole).to_bits() == value.to_bits();
    (slot < SLOTS && same).then_some(slot | (i32::from(whole) << VALUE_AT) as u32)
}

/// Returns the feature index and value of a packed or unpacked entry.
pub fn unpacked(entry: impl Entry) -> (u32, f32) {
    // The cast is lossless, because every value was originally an `f32`.
    (entry.slot() as u32, entry.value() as f32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_packed_comes_back() {
        for slot in [0, 1, 77, SLOTS - 1] {
            for value in [-128.0_f32, -1.0, 0.0, 1.0, 2.0, 127.0] {
                assert_eq!(packed(slot, value).map(unpacked), Some((slot, value)));
            }
        }
        for (slot, value) in [(SLOTS, 1.0), (0, 0.5), (0, 128.0), (0, -129.0), (0, -0.0), (0, f32::NAN), (0, f32::INFINITY)] {
            assert_eq!(packed(slot, value), None, "{slot} {value}");
        }
    }
}
