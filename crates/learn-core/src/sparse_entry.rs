//! Sparse row entries: a feature index and its value, as stored in shards.
//!
//! Entries with small integer values, as produced by feature hashing and counting, are packed into half the space.
//! Packed and unpacked entries give bit-for-bit identical results.

/// The exclusive upper bound of the feature indices that fit in a packed entry.
const PACKED_INDEX_LIMIT: u32 = 1 << VALUE_SHIFT;
/// The bit position of the value in a packed entry.
const VALUE_SHIFT: u32 = 24;

/// An entry of a sparse row.
pub trait SparseEntry: Copy {
    /// Returns the feature index.
    fn feature_index(self) -> usize;
    /// Returns the value.
    fn value(self) -> f64;
}

impl SparseEntry for (u32, f32) {
    #[inline(always)]
    fn feature_index(self) -> usize {
        self.0 as usize
    }

    #[inline(always)]
    fn value(self) -> f64 {
        f64::from(self.1)
    }
}

/// A packed entry: the feature index in the low 24 bits, and an integer from −128 to 127 in the high 8 bits.
impl SparseEntry for u32 {
    #[inline(always)]
    fn feature_index(self) -> usize {
        (self & (PACKED_INDEX_LIMIT - 1)) as usize
    }

    #[inline(always)]
    fn value(self) -> f64 {
        f64::from(self as i32 >> VALUE_SHIFT)
    }
}

/// Packs an entry into 32 bits, or returns `None` if that would lose information.
pub fn pack_entry(feature_index: u32, value: f32) -> Option<u32> {
    let integer = value as i8;
    let is_lossless = f32::from(integer).to_bits() == value.to_bits();
    (feature_index < PACKED_INDEX_LIMIT && is_lossless).then_some(feature_index | (i32::from(integer) << VALUE_SHIFT) as u32)
}

/// Returns the feature index and value of a packed or unpacked entry.
pub fn unpack_entry(entry: impl SparseEntry) -> (u32, f32) {
    // The cast is lossless, because every value was originally an `f32`.
    (entry.feature_index() as u32, entry.value() as f32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_entries_round_trip() {
        for feature_index in [0, 1, 77, PACKED_INDEX_LIMIT - 1] {
            for value in [-128.0_f32, -1.0, 0.0, 1.0, 2.0, 127.0] {
                assert_eq!(pack_entry(feature_index, value).map(unpack_entry), Some((feature_index, value)));
            }
        }
        for (feature_index, value) in
            [(PACKED_INDEX_LIMIT, 1.0), (0, 0.5), (0, 128.0), (0, -129.0), (0, -0.0), (0, f32::NAN), (0, f32::INFINITY)]
        {
            assert_eq!(pack_entry(feature_index, value), None, "{feature_index} {value}");
        }
    }
}
