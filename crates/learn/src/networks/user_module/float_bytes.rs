//! Vectors of little-endian `f32` values, which pass between subprocesses and the network without being converted.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_learn_core::blob::{as_words, decode_f32};
use sheaf_learn_core::program::reduce_scatter::slice_evenly;

/// The bytes of a vector. In a sum, an empty vector stands for a missing term.
#[derive(Debug, Clone, Default)]
pub struct FloatBytes(pub Vec<u8>);

impl FloatBytes {
    /// Encodes the concatenation of some vectors.
    pub fn concatenate(vectors: &[&[f32]]) -> Self {
        let mut words: Vec<[u8; 4]> = Vec::with_capacity(vectors.iter().map(|vector| vector.len()).sum());
        for vector in vectors {
            words.extend(vector.iter().map(|value| value.to_le_bytes()));
        }
        Self(words.into_flattened())
    }

    pub fn decode(&self) -> Vec<f32> {
        decode_f32(&self.0).collect()
    }

    /// Adds another vector, element by element.
    pub fn accumulate(&mut self, other: Self) {
        if self.0.is_empty() {
            *self = other;
            return;
        }
        add_floats(&mut self.0, &other.0);
    }

    /// Returns one of `count` ranges of the values.
    pub fn slice(&self, count: usize, index: usize) -> Self {
        let words = as_words(&self.0);
        Self(words[slice_evenly(words.len(), count, index)].as_flattened().to_vec())
    }
}

/// Adds `terms` to `sums`, element by element.
pub fn add_floats(sums: &mut [u8], terms: &[u8]) {
    for (sum, term) in sums.as_chunks_mut::<4>().0.iter_mut().zip(as_words(terms)) {
        *sum = (f32::from_le_bytes(*sum) + f32::from_le_bytes(*term)).to_le_bytes();
    }
}

impl Serialize for FloatBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for FloatBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec()))
    }
}
