//! Class counts by score key (a score converted to an order-preserving integer). These counts are all that rank-based
//! metrics such as AUC need when every row has weight 1.
//!
//! Keys and counts are stored in separate arrays, so that merging is a branch-free loop and the keys are serialized as
//! raw bytes.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sheaf_numeric::partial::MergeablePartial;

/// Distinct score keys in ascending order, with the number of positive and negative rows for each.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Columns")]
pub(super) struct ClassCountsByKey {
    #[serde(serialize_with = "write_words")]
    keys: Vec<u64>,
    positive: Vec<u64>,
    negative: Vec<u64>,
}

/// A deserialized [`ClassCountsByKey`] whose array lengths have not been validated yet.
#[derive(Deserialize)]
struct Columns {
    #[serde(deserialize_with = "read_words")]
    keys: Vec<u64>,
    positive: Vec<u64>,
    negative: Vec<u64>,
}

impl TryFrom<Columns> for ClassCountsByKey {
    type Error = &'static str;

    fn try_from(columns: Columns) -> Result<Self, Self::Error> {
        let Columns { keys, positive, negative } = columns;
        match keys.len() == positive.len() && keys.len() == negative.len() {
            true => Ok(Self { keys, positive, negative }),
            false => Err("the numbers of keys and counts differ"),
        }
    }
}

impl ClassCountsByKey {
    /// Counts the keys of the positive and of the negative rows.
    pub fn from_keys(positive: Vec<u64>, negative: Vec<u64>) -> Self {
        let mut out = Self::from_one_class(positive, |counts| &mut counts.positive);
        out.merge(Self::from_one_class(negative, |counts| &mut counts.negative));
        out
    }

    /// Counts the keys of one class. `class` selects the array that receives the counts.
    fn from_one_class(mut row_keys: Vec<u64>, select_counts: fn(&mut Self) -> &mut Vec<u64>) -> Self {
        row_keys.sort_unstable();
        let mut counts = Vec::with_capacity(row_keys.len());
        let mut keys = Vec::with_capacity(row_keys.len());
        for key in row_keys {
            match (keys.last(), counts.last_mut()) {
                (Some(last), Some(count)) if *last == key => *count += 1,
                _ => {
                    keys.push(key);
                    counts.push(1);
                }
            }
        }
        let zeros = vec![0; keys.len()];
        let mut out = Self { positive: zeros.clone(), negative: zeros, keys };
        *select_counts(&mut out) = counts;
        out
    }

    /// Returns true if there are no rows.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the (positive, negative) counts in descending order of key.
    pub fn descending(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.positive.iter().copied().zip(self.negative.iter().copied()).rev()
    }

    fn with_capacity(keys: usize) -> Self {
        Self { keys: Vec::with_capacity(keys), positive: Vec::with_capacity(keys), negative: Vec::with_capacity(keys) }
    }

    /// Appends the keys and counts of `other`, from position `start` on.
    fn extend_from(&mut self, other: &Self, start: usize) {
        self.keys.extend_from_slice(&other.keys[start..]);
        self.positive.extend_from_slice(&other.positive[start..]);
        self.negative.extend_from_slice(&other.negative[start..]);
    }
}

impl MergeablePartial for ClassCountsByKey {
    fn merge(&mut self, right: Self) {
        let left = std::mem::take(self);
        let mut out = Self::with_capacity(left.keys.len() + right.keys.len());
        let (mut l, mut r) = (0, 0);
        while l < left.keys.len() && r < right.keys.len() {
            let (a, b) = (left.keys[l], right.keys[r]);
            // The comparison is unpredictable, so use arithmetic instead of a branch.
            let (from_left, from_right) = (u64::from(a <= b), u64::from(b <= a));
            out.keys.push(a.min(b));
            out.positive.push(from_left * left.positive[l] + from_right * right.positive[r]);
            out.negative.push(from_left * left.negative[l] + from_right * right.negative[r]);
            l += from_left as usize;
            r += from_right as usize;
        }
        out.extend_from(&left, l);
        out.extend_from(&right, r);
        *self = out;
    }
}

/// Serializes 64-bit integers as one little-endian byte string.
fn write_words<S: Serializer>(words: &[u64], serializer: S) -> Result<S::Ok, S::Error> {
    let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    serializer.serialize_bytes(&bytes)
}

/// Deserializes the byte string that [`write_words`] produces.
fn read_words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u64>, D::Error> {
    struct U64BytesVisitor;

    impl de::Visitor<'_> for U64BytesVisitor {
        type Value = Vec<u64>;

        fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
            f.write_str("bytes of 64-bit words")
        }

        fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Vec<u64>, E> {
            let (words, remainder) = bytes.as_chunks::<8>();
            match remainder.is_empty() {
                true => Ok(words.iter().map(|word| u64::from_le_bytes(*word)).collect()),
                false => Err(E::invalid_length(bytes.len(), &self)),
            }
        }
    }

    deserializer.deserialize_bytes(U64BytesVisitor)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_learn_core::program::{decode, encode};
    use sheaf_learn_statistics::sort_key::to_sort_key;

    use super::*;

    fn counted(rows: &[(f64, bool)]) -> ClassCountsByKey {
        let keys =
            |class: bool| rows.iter().filter(|(_, positive)| *positive == class).map(|(score, _)| to_sort_key(*score)).collect();
        ClassCountsByKey::from_keys(keys(true), keys(false))
    }

    #[test]
    fn merging_equals_counting_all_rows() {
        let rows = [(0.5, true), (0.25, false), (0.5, false), (0.5, true), (-1.0, true), (0.0, false), (-0.0, true)];
        for split_at in 0..=rows.len() {
            let mut merged = counted(&rows[..split_at]);
            merged.merge(counted(&rows[split_at..]));
            assert_eq!(merged, counted(&rows), "{split_at}");
        }
        assert_eq!(counted(&rows).descending().collect::<Vec<_>>(), [(2, 1), (0, 1), (1, 1), (1, 0)]);
    }

    #[test]
    fn serialization_round_trips_and_rejects_mismatched_lengths() {
        let counts = counted(&[(0.5, true), (0.25, false)]);
        let bytes = encode(&counts);
        assert_eq!(decode::<ClassCountsByKey>("counted", &bytes).unwrap(), counts);
        let uneven = ClassCountsByKey { positive: vec![1], ..counts };
        assert!(decode::<ClassCountsByKey>("counted", &encode(&uneven)).is_err());
    }
}
