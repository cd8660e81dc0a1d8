//! Category sets: the side of a categorical split that goes left, as a model stores it.
//!
//! A list grows with the categories of its feature. A bitset over the bins of a training column has a fixed size, and all
//! splits on that column share one table from categories to bins.

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::CELLS_PER_FEATURE;

const BITSET_BYTES: usize = CELLS_PER_FEATURE / 8;

/// The values of a categorical input that go left. JSON has a list of numbers, or the bytes of a bitset in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CategorySet {
    /// The categories of a feature, in ascending order.
    Listed(Vec<u32>),
    /// The values of a [`crate::binning::category_encoding::CategoryEncoding`]. Value `v` is bit `v % 8` of byte `v / 8`.
    Bins(Box<[u8; BITSET_BYTES]>),
}

impl Default for CategorySet {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}

impl CategorySet {
    /// Creates a set of bins.
    pub fn from_bins(bins: impl IntoIterator<Item = u8>) -> Self {
        let mut bitset = [0; BITSET_BYTES];
        bins.into_iter().for_each(|bin| bitset[usize::from(bin / 8)] |= 1 << (bin % 8));
        Self::Bins(Box::new(bitset))
    }

    /// Returns whether a value goes left.
    pub fn contains(&self, value: u32) -> bool {
        match self {
            Self::Listed(categories) => categories.binary_search(&value).is_ok(),
            Self::Bins(bitset) => bitset.get(value as usize / 8).is_some_and(|byte| byte >> (value % 8) & 1 == 1),
        }
    }

    /// Returns the values that go left, in ascending order.
    pub fn to_vec(&self) -> Vec<u32> {
        match self {
            Self::Listed(categories) => categories.clone(),
            Self::Bins(_) => (0..CELLS_PER_FEATURE as u32).filter(|bin| self.contains(*bin)).collect(),
        }
    }
}

impl Serialize for CategorySet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self, serializer.is_human_readable()) {
            (Self::Listed(categories), true) => categories.serialize(serializer),
            (Self::Bins(bitset), true) => {
                let digits = bitset.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                serializer.serialize_str(&digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect::<String>())
            }
            (Self::Listed(categories), false) => (categories.as_slice(), None::<[u8; BITSET_BYTES]>).serialize(serializer),
            (Self::Bins(bitset), false) => (Vec::<u32>::new(), Some(bitset)).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for CategorySet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return deserializer.deserialize_any(SetVisitor);
        }
        let (categories, bitset) = <(Vec<u32>, Option<Box<[u8; BITSET_BYTES]>>)>::deserialize(deserializer)?;
        Ok(bitset.map_or(Self::Listed(categories), Self::Bins))
    }
}

struct SetVisitor;

impl<'de> Visitor<'de> for SetVisitor {
    type Value = CategorySet;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of categories, or a bitset of 64 hexadecimal digits")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, categories: A) -> Result<CategorySet, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(categories)).map(CategorySet::Listed)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<CategorySet, E> {
        parse_bitset(text).ok_or_else(|| E::invalid_value(serde::de::Unexpected::Str(text), &self))
    }
}

fn parse_bitset(text: &str) -> Option<CategorySet> {
    let mut bitset = [0; BITSET_BYTES];
    let mut digits = text.chars().map(|digit| digit.to_digit(16));
    for byte in &mut bitset {
        let high = digits.next()??;
        let low = digits.next()??;
        *byte = (high * 16 + low) as u8;
    }
    digits.next().is_none().then(|| CategorySet::Bins(Box::new(bitset)))
}

/// The marker in the header of a set in [`CategoryLookup`] that is a sorted list.
const SORTED_LIST: u64 = 1 << 63;
/// A bitset of up to this many words is used however few categories it has.
const SMALL_BITSET_WORDS: usize = 16;

/// The concatenated sets of a tree's splits, prepared for traversal. The first set is empty.
///
/// Category `c` has the position `c + 1`, so the missing category wraps to 0. A set is usually a bitset of positions, after a
/// header with the position to which all larger ones are clamped. If that would be larger than the sorted list of the
/// positions, it is that list, after a header with its length.
pub(crate) struct CategoryLookup(Vec<u64>);

impl CategoryLookup {
    pub fn new() -> Self {
        Self(vec![0; 2])
    }

    /// Appends a set, and returns its offset.
    pub fn push(&mut self, set: &CategorySet, missing_left: bool) -> u32 {
        let offset = self.0.len();
        let categories = set.to_vec().into_iter().map(|category| u64::from(category) + 1);
        let mut positions: Vec<u64> = missing_left.then_some(0).into_iter().chain(categories).collect();
        positions.sort_unstable();

        let limit = positions.last().unwrap_or(&0) + 1;
        let words = limit as usize / 64 + 1;
        if words > positions.len().max(SMALL_BITSET_WORDS) {
            self.0.push(SORTED_LIST | positions.len() as u64);
            self.0.extend(positions);
        } else {
            self.0.push(limit);
            self.0.resize(offset + 1 + words, 0);
            positions.into_iter().for_each(|position| self.0[offset + 1 + position as usize / 64] |= 1 << (position % 64));
        }
        offset as u32
    }

    #[inline(always)]
    pub fn contains(&self, offset: u32, category: u32) -> bool {
        let header = self.0[offset as usize];
        let position = u64::from(category.wrapping_add(1));
        if header & SORTED_LIST != 0 {
            return self.0[offset as usize + 1..][..(header ^ SORTED_LIST) as usize].binary_search(&position).is_ok();
        }
        let position = position.min(header);
        self.0[offset as usize + 1 + position as usize / 64] >> (position % 64) & 1 == 1
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;
    use sheaf_learn_core::program::{decode, encode};

    use super::*;

    #[test]
    fn sets_round_trip_and_malformed_bitsets_are_rejected() {
        let sets = vec![CategorySet::default(), CategorySet::Listed(vec![3, 70_000]), CategorySet::from_bins([0, 9, 255])];
        let stored = json!([[], [3, 70_000], format!("0102{}80", "00".repeat(29))]);
        assert_eq!(json!(sets), stored);
        assert_eq!(serde_json::from_value::<Vec<CategorySet>>(stored).unwrap(), sets);
        assert_eq!(decode::<Vec<CategorySet>>("sets", &encode(&sets)).unwrap(), sets);
        assert_eq!(sets[2].to_vec(), [0, 9, 255]);
        for text in ["0".repeat(63), "0".repeat(65), "g".repeat(64)] {
            assert!(serde_json::from_value::<CategorySet>(json!(text)).is_err(), "{text}");
        }
    }

    #[test]
    fn lookup_matches_the_sets_and_does_not_grow_with_their_largest_category() {
        let mut lookup = CategoryLookup::new();
        for categories in [vec![], vec![0, 62, 63], vec![5, 1_000], vec![5, 2_000], vec![0, 1_000_000]] {
            for missing_left in [false, true] {
                let offset = lookup.push(&CategorySet::Listed(categories.clone()), missing_left);
                assert!(lookup.0.len() - offset as usize <= 1 + SMALL_BITSET_WORDS);
                assert_eq!(lookup.contains(offset, u32::MAX), missing_left);
                for category in (0..2_100).chain(999_999..1_000_002) {
                    assert_eq!(lookup.contains(offset, category), categories.contains(&category), "{category}");
                }
            }
        }
    }
}
