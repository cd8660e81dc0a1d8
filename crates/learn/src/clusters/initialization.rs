//! Center initialization with k-means|| (Bahmani, Moseley, Vattani, Kumar, Vassilvitskii, "Scalable k-means++", 2012).
//!
//! A few rounds sample rows that are far from the earlier candidates. Each candidate is then replaced by the mean of
//! the rows nearest to it, and these weighted points are clustered with k-means++.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;

/// The approximate budget of arithmetic operations for one assignment pass of all attempts. Larger problems get fewer
/// attempts.
const OPERATION_BUDGET: usize = 1 << 29;
/// The maximum number of k-means++ attempts on the candidates, unless more starts are requested. The best ones are
/// kept.
const MAX_ATTEMPTS: usize = 32;
/// The maximum number of Lloyd iterations on the candidates.
const REFINEMENT_ITERATIONS: usize = 10;

/// A weighted reservoir sample without replacement, which keeps the rows with the smallest random keys (Efraimidis and
/// Spirakis, "Weighted random sampling with a reservoir", 2006). The sample does not depend on how the rows are
/// partitioned.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct WeightedReservoir<P = Vec<f64>> {
    #[serde(rename = "most")]
    capacity: u32,
    /// Key and point, ascending by key.
    points: Vec<(f64, P)>,
}

impl WeightedReservoir<usize> {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity: capacity as u32, points: Vec::new() }
    }

    /// Adds a row to the sample if its key is among the smallest. `uniform` is a random number in [0, 1).
    #[inline(always)]
    pub(super) fn add_row(&mut self, weight: f64, uniform: f64, row: usize) {
        let is_full = self.points.len() == self.capacity as usize;
        // Because −ln(1 − u) ≥ u, most rows can be rejected without computing a logarithm.
        if is_full && self.points.last().is_some_and(|(last, _)| *last * weight < uniform * (1.0 - 1e-9)) {
            return;
        }
        // A weight of 0 gives an infinite or NaN key, so the row is never sampled.
        let key = -math::ln(1.0 - uniform) / weight;
        if !key.is_finite() || is_full && self.points.last().is_some_and(|(last, _)| *last <= key) {
            return;
        }
        let position = self.points.partition_point(|(other, _)| *other <= key);
        self.points.insert(position, (key, row));
        self.points.truncate(self.capacity as usize);
    }

    /// Replaces each sampled row with its point.
    pub(super) fn read_points(self, read_point: impl Fn(usize) -> Vec<f64>) -> WeightedReservoir {
        let points = self.points.into_iter().map(|(key, row)| (key, read_point(row))).collect();
        WeightedReservoir { capacity: self.capacity, points }
    }
}

impl WeightedReservoir {
    /// Returns the sampled points, concatenated.
    pub(super) fn into_points(self) -> Vec<f64> {
        self.points.into_iter().flat_map(|(_, point)| point).collect()
    }
}

impl MergeablePartial for WeightedReservoir {
    fn merge(&mut self, right: Self) {
        self.points.extend(right.points);
        // The sort is stable, so the left side wins ties.
        self.points.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.points.truncate(self.capacity as usize);
    }
}

/// Weighted points to be clustered.
struct WeightedPoints<'a> {
    /// The concatenated points.
    coordinates: &'a [f64],
    /// The same values, with those of each feature concatenated.
    columns: &'a [f64],
    weights: &'a [f64],
    width: usize,
}

/// Returns the best `starts` sets of `k` concatenated centers from several k-means++ attempts. Returns `None` if fewer
/// than `k` points have a positive weight.
pub(crate) fn choose_initial_centers(
    points: &[f64],
    weights: &[f64],
    width: usize,
    k: usize,
    starts: usize,
    seed: u64,
) -> Option<Vec<Vec<f64>>> {
    if weights.iter().filter(|weight| **weight > 0.0).count() < k {
        return None;
    }
    // Drop the features that are 0 in all points. They do not affect distances, and in a few sparse rows most features
    // are 0.
    //
    // Feature 0 is always kept, so that the points have at least one dimension.
    let is_used =
        |feature_index: &usize| *feature_index == 0 || points[*feature_index..].iter().step_by(width).any(|x| x.to_bits() != 0);
    let used_features: Vec<usize> = (0..width).filter(is_used).collect();
    let compact: Vec<f64> =
        points.chunks_exact(width).flat_map(|point| used_features.iter().map(|feature_index| point[*feature_index])).collect();
    let columns: Vec<f64> = used_features.iter().flat_map(|index| points[*index..].iter().step_by(width).copied()).collect();
    let expand = |centers: Vec<f64>| {
        let mut out = vec![0.0; k * width];
        for (out, center) in out.chunks_exact_mut(width).zip(centers.chunks_exact(used_features.len())) {
            used_features.iter().zip(center).for_each(|(feature_index, x)| out[*feature_index] = *x);
        }
        out
    };
    let points = WeightedPoints { coordinates: &compact, columns: &columns, weights, width: used_features.len() };
    let attempts = (OPERATION_BUDGET / (weights.len() * k * width).max(1)).clamp(starts, MAX_ATTEMPTS.max(starts));
    let mut results: Vec<(f64, Vec<f64>)> = (0..attempts as u64).map(|attempt| points.cluster(k, seed, attempt)).collect();
    results.sort_by(|a, b| a.0.total_cmp(&b.0));
    Some(results.into_iter().take(starts).map(|(_, centers)| expand(centers)).collect())
}

/// Sets each point that has a positive weight to its weighted sum divided by that weight.
pub(super) fn move_to_means(points: &mut [f64], sums: &[f64], weights: &[f64], width: usize) {
    let clusters = points.chunks_exact_mut(width).zip(sums.chunks_exact(width)).zip(weights);
    for ((point, sum), weight) in clusters.filter(|(_, weight)| **weight > 0.0) {
        point.iter_mut().zip(sum).for_each(|(x, sum)| *x = sum / weight);
    }
}

impl WeightedPoints<'_> {
    /// Returns the squared distance from each point to `center`. The points' sums are independent, so they vectorize.
    fn squared_distances(&self, center: &[f64]) -> Vec<f64> {
        let mut squares = vec![0.0; self.weights.len()];
        for (values, coordinate) in self.columns.chunks_exact(self.weights.len()).zip(center) {
            squares.iter_mut().zip(values).for_each(|(square, x)| *square += (x - coordinate) * (x - coordinate));
        }
        squares
    }

    /// Runs k-means++ and a few Lloyd iterations. Returns the weighted sum of squared distances, and the centers.
    fn cluster(&self, k: usize, seed: u64, attempt: u64) -> (f64, Vec<f64>) {
        let mut centers = self.kmeans_plus_plus(k, seed, attempt);
        let mut best = self.assign(&centers);
        for _ in 0..REFINEMENT_ITERATIONS {
            let (_, sums, weights) = &best;
            let mut next_centers = centers.clone();
            move_to_means(&mut next_centers, sums, weights, self.width);
            let assignment = self.assign(&next_centers);
            if assignment.0 >= best.0 {
                break;
            }
            (centers, best) = (next_centers, assignment);
        }
        (best.0, centers)
    }

    /// Returns the weighted sum of squared distances to the nearest centers, and for each center the weighted sum and
    /// total weight of its points.
    fn assign(&self, centers: &[f64]) -> (f64, Vec<f64>, Vec<f64>) {
        let (mut total, mut sums, mut weights) = (0.0, vec![0.0; centers.len()], vec![0.0; centers.len() / self.width]);
        let mut nearest_centers = vec![(0, f64::INFINITY); self.weights.len()];
        for (index, center) in centers.chunks_exact(self.width).enumerate() {
            for (nearest, distance) in nearest_centers.iter_mut().zip(self.squared_distances(center)) {
                if distance < nearest.1 {
                    *nearest = (index, distance);
                }
            }
        }
        let points = self.coordinates.chunks_exact(self.width).zip(self.weights);
        for ((point, weight), (nearest, min_distance)) in points.zip(nearest_centers) {
            total += weight * min_distance;
            weights[nearest] += weight;
            sums[nearest * self.width..(nearest + 1) * self.width].iter_mut().zip(point).for_each(|(s, x)| *s += weight * x);
        }
        (total, sums, weights)
    }

    /// Chooses `k` centers with greedy k-means++ (Arthur and Vassilvitskii, 2007). As in scikit-learn, each center is
    /// the best of several sampled points.
    fn kmeans_plus_plus(&self, k: usize, seed: u64, attempt: u64) -> Vec<f64> {
        // This is scikit-learn's default number of local trials.
        let trials = 2 + math::ln(k as f64) as u32;
        let mut centers: Vec<f64> = Vec::with_capacity(k * self.width);
        let mut nearest_squares: Vec<f64> = vec![1.0; self.weights.len()];
        for center in 0..k as u64 {
            // The stream name seeds the random numbers, so its spelling must not change.
            let stream = RandomStream::new(seed, "first centres", attempt, center);
            let sampling_weight = |i: usize| self.weights[i] * nearest_squares[i];
            let total: f64 = (0..nearest_squares.len()).map(sampling_weight).sum();
            // The best trial so far: its potential, the index of its point, and the updated squared distances.
            let mut best_trial: Option<(f64, usize, Vec<f64>)> = None;
            for trial in 0..if center == 0 { 1 } else { trials } {
                let mut remaining = stream.uniform(u128::from(trial)) * total;
                // Rounding can leave a remainder after the last point. Fall back to the point with the largest sampling
                // weight.
                let index = (0..nearest_squares.len()).find(|i| {
                    remaining -= sampling_weight(*i);
                    remaining < 0.0
                });
                let index = index.unwrap_or_else(|| {
                    (0..nearest_squares.len()).max_by(|a, b| sampling_weight(*a).total_cmp(&sampling_weight(*b))).unwrap_or(0)
                });
                let point = &self.coordinates[index * self.width..(index + 1) * self.width];
                let updated_square =
                    |(square, nearest): (f64, &f64)| if center == 0 || square < *nearest { square } else { *nearest };
                let squares: Vec<f64> =
                    self.squared_distances(point).into_iter().zip(&nearest_squares).map(updated_square).collect();
                let potential: f64 = squares.iter().zip(self.weights).map(|(s, w)| s * w).sum();
                if best_trial.as_ref().is_none_or(|(best, ..)| potential < *best) {
                    best_trial = Some((potential, index, squares));
                }
            }
            if let Some((_, index, squares)) = best_trial {
                centers.extend_from_slice(&self.coordinates[index * self.width..(index + 1) * self.width]);
                nearest_squares = squares;
            }
        }
        centers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservoir_sample_does_not_depend_on_partitioning() {
        let sample_rows = |rows: std::ops::Range<usize>| {
            let mut reservoir = WeightedReservoir::new(5);
            let stream = RandomStream::new(1, "test", 0, 0);
            rows.for_each(|row| reservoir.add_row((row % 3) as f64, stream.uniform(row as u128), row));
            reservoir.read_points(|row| vec![row as f64])
        };
        let unsplit = sample_rows(0..100).into_points();
        for cut in [1, 40, 99] {
            let mut merged = sample_rows(0..cut);
            merged.merge(sample_rows(cut..100));
            assert_eq!(merged.into_points(), unsplit);
        }
        assert!(unsplit.len() == 5 && unsplit.iter().all(|row| row % 3.0 != 0.0), "a weight of 0 is never sampled: {unsplit:?}");
    }

    #[test]
    fn well_separated_clusters_each_get_a_center() {
        let points: Vec<f64> = (0..30).flat_map(|i| [f64::from(i % 3) * 100.0 + f64::from(i) * 0.01, f64::from(i % 2)]).collect();
        let center_sets = choose_initial_centers(&points, &[1.0; 30], 2, 3, 2, 7).unwrap_or_default();
        assert_eq!(center_sets.len(), 2);
        let mut cluster_ids: Vec<i64> = center_sets[0].chunks(2).map(|center| center[0].round() as i64 / 100).collect();
        cluster_ids.sort_unstable();
        assert_eq!(cluster_ids, [0, 1, 2]);
        assert!(choose_initial_centers(&points, &[0.0; 30], 2, 1, 1, 7).is_none());
    }
}
