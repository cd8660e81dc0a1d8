//! Compact encodings of the fields that the coordinator sends or receives once per tree node.
//!
//! A deep forest has so many nodes that these fields are most of the coordinator's traffic. Each module is used with
//! `#[serde(with)]` in a message. Checkpoints keep the plain encodings.

/// Encodes the bounds of a node's value in one byte if it has none.
pub(super) mod bounds {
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
pub(super) mod candidate {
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
pub(super) mod splits {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::binned_tree::BinnedSplit;

    pub fn serialize<S: Serializer>(splits: &[BinnedSplit], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(splits.iter().map(|split| (split.node, split.feature, split.rule)))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BinnedSplit>, D::Error> {
        let splits = Vec::deserialize(deserializer)?.into_iter();
        Ok(splits.map(|(node, feature, rule)| BinnedSplit { node, feature, rule, gain: 0.0 }).collect())
    }
}
