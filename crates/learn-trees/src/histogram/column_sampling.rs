//! Column subsampling (`colsample_bytree` and `colsample_bynode`) of dense features.
//!
//! A sample is a function of the seed, the tree and the node, so workers and the split search compute it independently.

use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_numeric::philox::RandomStream;

use crate::binning::bins::BinMappers;
use crate::params::TreeSettings;

/// A random subset of some features.
pub(crate) struct FeatureSample {
    /// The sampled features, in ascending order.
    pub sampled: Vec<u32>,
    /// The other features, each below its random key.
    other_keys: Vec<u128>,
}

impl FeatureSample {
    /// Samples a fraction of the ascending `features`, at least one. Those with the lowest random keys are taken.
    fn new(mut features: Vec<u32>, fraction: f64, stream: impl FnOnce() -> RandomStream) -> Self {
        let Some(last) = features.last().filter(|_| fraction < 1.0) else {
            return Self { sampled: features, other_keys: Vec::new() };
        };
        let bits = generate_bits(stream(), (last + 1).next_multiple_of(16));
        let count = ((features.len() as f64 * fraction + 0.5) as usize).max(1);
        let mut keys: Vec<u128> = features.drain(..).map(|j| u128::from(bits[j as usize]) << 64 | u128::from(j)).collect();
        keys.select_nth_unstable(count - 1);
        features.extend(keys.drain(..count).map(|key| key as u32));
        features.sort_unstable();
        Self { sampled: features, other_keys: keys }
    }

    /// Returns the features that were not sampled, in sampling order.
    pub fn into_others(mut self) -> impl Iterator<Item = u32> {
        self.other_keys.sort_unstable();
        self.other_keys.into_iter().map(|key| key as u32)
    }
}

/// Returns the features sampled for a tree, in ascending order.
pub(crate) fn sample_tree_features(settings: &TreeSettings, bins: &BinMappers, tree: u32) -> Vec<u32> {
    let stream = || RandomStream::new(settings.seed, "columns of a tree", settings.tree_seed_index(tree), 0);
    FeatureSample::new((0..bins.source_feature_count() as u32).collect(), settings.colsample_bytree, stream).sampled
}

/// Samples the features of a node. `path_features` are those of the splits above it, for interaction constraints.
pub(crate) fn sample_node_features(
    settings: &TreeSettings,
    bins: &BinMappers,
    (tree, node): (u32, u32),
    path_features: &[u32],
) -> FeatureSample {
    let mut features = sample_tree_features(settings, bins, tree);
    if !settings.interactions.is_empty() {
        // Only the interaction groups that contain all features on the node's path still apply.
        let groups = settings.interactions.iter().filter(|group| path_features.iter().all(|feature| group.contains(feature)));
        let allowed_features: Vec<u32> = groups.flatten().copied().collect();
        features.retain(|j| allowed_features.contains(j));
    }
    let stream = || RandomStream::new(settings.seed, "columns of a node", settings.tree_seed_index(tree), u64::from(node));
    FeatureSample::new(features, settings.colsample_bynode, stream)
}
