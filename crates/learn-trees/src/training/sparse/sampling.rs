//! Column sampling for sparse features: `colsample_bytree` and `colsample_bynode` without a pass over all features.
//!
//! A sample is a prefix of a pseudorandom permutation. The permutation can be evaluated in both directions, so a large
//! node can list its few sampled features, and a small node can test its few stored features, with the same result.

use sheaf_numeric::philox::RandomStream;

use crate::params::TreeSettings;

const FEISTEL_ROUNDS: usize = 6;

/// A permutation of `0..size`: a Feistel network with cycle walking.
struct Permutation {
    size: u32,
    /// The number of bits in each half of a value.
    half_bits: u32,
    keys: [u64; FEISTEL_ROUNDS],
}

impl Permutation {
    fn new(size: u32, stream: RandomStream) -> Self {
        // Halves of fewer than three bits give a visibly uneven distribution.
        let half_bits = (u32::BITS - size.leading_zeros()).div_ceil(2).max(3);
        Self { size, half_bits, keys: std::array::from_fn(|round| stream.bits(round as u128)) }
    }

    /// Runs the Feistel network with the round keys `keys`, repeating it until the result is below `size` (cycle
    /// walking).
    ///
    /// Swapping the halves at the end makes the network with reversed keys its own inverse.
    fn apply<'a>(&self, mut value: u32, keys: impl Iterator<Item = &'a u64> + Clone) -> u32 {
        loop {
            let (mut left, mut right) = (value >> self.half_bits, value & ((1 << self.half_bits) - 1));
            for key in keys.clone() {
                let mixed = (u64::from(right) ^ key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
                (left, right) = (right, left ^ (mixed >> (64 - self.half_bits)) as u32);
            }
            value = (right << self.half_bits) | left;
            if value < self.size {
                return value;
            }
        }
    }

    fn forward(&self, value: u32) -> u32 {
        self.apply(value, self.keys.iter())
    }

    fn inverse(&self, position: u32) -> u32 {
        self.apply(position, self.keys.iter().rev())
    }
}

/// The first `count` values in the order of a permutation. There is no permutation if these are all values.
struct Subset {
    count: u32,
    permutation: Option<Permutation>,
}

impl Subset {
    fn new(size: u32, fraction: f64, stream: RandomStream) -> Self {
        let count = ((f64::from(size) * fraction + 0.5) as u32).max(1).min(size);
        Self { count, permutation: (count < size).then(|| Permutation::new(size, stream)) }
    }

    /// Returns the position of a value in the permutation.
    fn position(&self, value: u32) -> u32 {
        self.permutation.as_ref().map_or(value, |permutation| permutation.forward(value))
    }

    /// Returns the value at a position of the permutation.
    fn value(&self, position: u32) -> u32 {
        self.permutation.as_ref().map_or(position, |permutation| permutation.inverse(position))
    }
}

/// The features that a node samples from those of its tree.
pub(super) struct SparseFeatureSample {
    tree: Subset,
    node: Subset,
}

impl SparseFeatureSample {
    /// Samples the features of a node from `feature_count` sparse features.
    pub fn new(settings: &TreeSettings, feature_count: u32, tree: u32, node: u32) -> Self {
        let stream = |purpose: &str, index: u32| {
            RandomStream::new(settings.seed, purpose, settings.tree_seed_index(tree), u64::from(index))
        };
        let tree_subset = Subset::new(feature_count, settings.colsample_bytree, stream("columns of a tree", 0));
        let node_subset = Subset::new(tree_subset.count, settings.colsample_bynode, stream("columns of a node", node));
        Self { tree: tree_subset, node: node_subset }
    }

    /// Returns the number of sampled features.
    pub fn count(&self) -> u32 {
        self.node.count
    }

    /// Returns the sampled feature indices in sampling order.
    pub fn feature_indices(&self) -> impl Iterator<Item = u32> {
        (0..self.node.count).map(|rank| self.tree.value(self.node.value(rank)))
    }

    /// Returns the position of a feature in the node's sampling order, which is below `count` for sampled features.
    /// Returns `None` if the tree does not use the feature.
    pub fn rank(&self, feature: u32) -> Option<u32> {
        let position = self.tree.position(feature);
        (position < self.tree.count).then(|| self.node.position(position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permutations_are_invertible_and_uniform() {
        for size in [1, 2, 63, 64, 65, 1_000] {
            let permutation = Permutation::new(size, RandomStream::new(1, "test", 0, 0));
            for value in 0..size {
                assert!(permutation.forward(value) < size);
                assert_eq!(permutation.inverse(permutation.forward(value)), value);
            }
        }
        let mut first_value_counts = [0_u32; 10];
        (0..5_000).for_each(|trial| {
            first_value_counts[Permutation::new(10, RandomStream::new(1, "test", 0, trial)).inverse(0) as usize] += 1
        });
        // The standard deviation of each count is 21.
        assert!(first_value_counts.iter().all(|count| count.abs_diff(500) < 110), "{first_value_counts:?}");
    }
}
