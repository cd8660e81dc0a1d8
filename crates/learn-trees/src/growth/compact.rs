//! Compact encodings of the fields that are sent once per tree node or once per row.
//!
//! A deep forest has so many nodes that these fields are most of its traffic. Each module is used with `#[serde(with)]`
//! in a message. Checkpoints keep the plain encodings.

/// Encodes bytes with one copy instead of one by one.
pub(crate) mod bytes {
    use serde::{Deserialize, Deserializer, Serializer};
    use sheaf_learn_core::shard::SharedSlice;

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SharedSlice<u8>, D::Error> {
        Ok(<&[u8]>::deserialize(deserializer)?.to_vec().into())
    }
}

/// Encodes floats as variable-length integers with their bits reversed, so that small integers take few bytes.
pub(crate) mod floats {
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(values: &[f64], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(values.iter().map(|value| value.to_bits().reverse_bits()))
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: FromIterator<f64>>(deserializer: D) -> Result<T, D::Error> {
        Ok(Vec::<u64>::deserialize(deserializer)?.into_iter().map(|bits| f64::from_bits(bits.reverse_bits())).collect())
    }
}

/// Encodes finished trees, whose covers are often small integers and whose internal nodes have the value zero.
pub(crate) mod trees {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::model::binned_tree::{BinnedSplit, BinnedTree};

    #[derive(Serialize, Deserialize)]
    #[serde(remote = "BinnedTree")]
    struct TreeFields {
        splits: Vec<BinnedSplit>,
        growth_split_indices: Vec<u32>,
        #[serde(with = "super::floats")]
        values: Vec<f64>,
        #[serde(with = "super::floats")]
        covers: Vec<f64>,
        rows: Vec<u64>,
    }

    #[derive(Serialize)]
    struct BorrowedTree<'a>(#[serde(with = "TreeFields")] &'a BinnedTree);

    #[derive(Deserialize)]
    struct OwnedTree(#[serde(with = "TreeFields")] BinnedTree);

    pub fn serialize<S: Serializer>(trees: &[BinnedTree], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(trees.iter().map(BorrowedTree))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BinnedTree>, D::Error> {
        Ok(Vec::deserialize(deserializer)?.into_iter().map(|OwnedTree(tree)| tree).collect())
    }
}

/// Encodes the bounds of a node's value in one byte if it has none.
pub(crate) mod bounds {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    const UNBOUNDED: [f64; 2] = [f64::NEG_INFINITY, f64::INFINITY];

    pub fn serialize<S: Serializer>(bounds: &[f64; 2], serializer: S) -> Result<S::Ok, S::Error> {
        (*bounds != UNBOUNDED).then_some(bounds).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[f64; 2], D::Error> {
        Ok(Option::deserialize(deserializer)?.unwrap_or(UNBOUNDED))
    }
}

/// Encodes the extra L2 penalty of a split candidate as a variable-length integer, which takes one byte for zero.
pub(crate) mod candidate {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::split::SplitCandidate;

    pub fn serialize<S: Serializer>(candidate: &Option<SplitCandidate>, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = candidate.as_ref().map(|candidate| {
            let SplitCandidate { gain, feature, rule, left, right, extra_l2, tie_breaker, fallback_rank } = candidate;
            (gain, feature, rule, left, right, extra_l2.to_bits(), tie_breaker, fallback_rank)
        });
        fields.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SplitCandidate>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(|(gain, feature, rule, left, right, l2_bits, tie_breaker, fallback_rank)| {
            SplitCandidate { gain, feature, rule, left, right, extra_l2: f64::from_bits(l2_bits), tie_breaker, fallback_rank }
        }))
    }
}

/// Encodes splits without their gains, which workers do not need to partition rows. They are decoded as zero.
pub(crate) mod splits {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::model::binned_tree::BinnedSplit;

    pub fn serialize<S: Serializer>(splits: &[BinnedSplit], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(splits.iter().map(|split| (split.node, split.feature, split.rule)))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BinnedSplit>, D::Error> {
        let splits = Vec::deserialize(deserializer)?.into_iter();
        Ok(splits.map(|(node, feature, rule)| BinnedSplit { node, feature, rule, gain: 0.0 }).collect())
    }
}
