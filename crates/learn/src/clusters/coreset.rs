//! Coreset by sensitivity sampling: a weighted sample of rows that has about the same k-means cost as all of them.
//!
//! Given rough centers, a row's probability grows with its share of their cost, and with its share of the weight of its
//! cluster. Unlike a uniform sample, this keeps outliers and small clusters.

use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_numeric::philox::{RandomStream, uniform};

/// The expected number of sampled rows for each of the `k` clusters.
const ROWS_PER_CLUSTER: usize = 256;
/// Copying a sample pays off only if it is smaller by this factor.
const MIN_REDUCTION: usize = 4;

/// The sampled rows, and their weights divided by their probabilities.
#[derive(Default)]
pub(super) struct CoresetRows {
    pub rows: Vec<usize>,
    pub weights: Vec<f64>,
}

/// Samples rows, given the nearest rough center of each and its squared distance. Returns `None` if there are few rows,
/// or if fewer than `k` centers have rows, so that a sample might have fewer than `k` distinct points.
pub(super) fn sample_coreset(
    k: usize,
    (clusters, squared_distances): (&[u32], &[f64]),
    weights: Option<&[f64]>,
    stream: RandomStream,
) -> Option<CoresetRows> {
    if clusters.len() < MIN_REDUCTION * ROWS_PER_CLUSTER * k {
        return None;
    }
    let weight = |row: usize| weights.map_or(1.0, |weights| weights[row]);
    let mut cluster_weights = vec![0.0; clusters.iter().copied().fold(0, u32::max) as usize + 1];
    let mut cost = 0.0;
    for (row, (cluster, squared_distance)) in clusters.iter().zip(squared_distances).enumerate() {
        cluster_weights[*cluster as usize] += weight(row);
        cost += weight(row) * squared_distance;
    }
    let occupied = cluster_weights.iter().filter(|weight| **weight > 0.0).count();
    // Half of the sample follows the cost, and the other half is divided evenly among the clusters.
    let half = (ROWS_PER_CLUSTER * k / 2) as f64;
    let cost_factor = half / cost;
    if occupied < k || !cost_factor.is_normal() {
        return None;
    }
    let cluster_factors: Vec<f64> = cluster_weights.iter().map(|weight| half / occupied as f64 / weight).collect();
    let mut coreset = CoresetRows::default();
    for (row, bits) in generate_bits(stream, clusters.len() as u32).into_iter().enumerate() {
        // This is 0 or NaN for a row of weight 0, which is therefore never sampled.
        let probability = weight(row) * (cost_factor * squared_distances[row] + cluster_factors[clusters[row] as usize]);
        if uniform(bits) < probability {
            coreset.rows.push(row);
            coreset.weights.push(weight(row) / probability.min(1.0));
        }
    }
    Some(coreset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coreset_keeps_the_total_weight_and_the_rare_rows() {
        let weights: Vec<f64> = (0..60_000).map(|row| f64::from(row % 3)).collect();
        let mut clusters: Vec<u32> = (0..60_000).map(|row| row % 20).collect();
        let mut squared_distances = vec![1.0; 60_000];
        clusters[1] = 30;
        squared_distances[2] = 100.0;
        for seed in 0..5 {
            let stream = RandomStream::new(seed, "test", 0, 0);
            let sample = |k| sample_coreset(k, (&clusters, &squared_distances), Some(&weights), stream);
            let coreset = sample(20).expect("there are enough rows");
            assert_eq!((&coreset.rows[..2], &coreset.weights[..2]), (&[1, 2][..], &[1.0, 2.0][..]));
            assert!(coreset.rows.len() < 5_500 && coreset.rows.iter().all(|row| weights[*row] > 0.0));
            // The standard deviation is about 800.
            assert!((coreset.weights.iter().sum::<f64>() - 60_000.0).abs() < 3_200.0);
            assert!(sample(22).is_none());
        }
    }
}
