//! Clustering metrics: the sum of squared errors and the silhouette coefficient.
//!
//! The silhouette uses squared Euclidean distances, as Spark's `ClusteringEvaluator` does, so it needs no pairwise
//! distances. The mean squared distance from a row to the rows of a cluster equals its squared distance to the
//! cluster's mean plus the cluster's variance. The first step computes the means and variances for each data split, and
//! the second computes the silhouettes.
//!
//! Row weights apply both to the mean distance from a row to the other rows and to the mean of the silhouettes.

use serde::{Deserialize, Serialize};

use super::MetricsOutput;
use super::scoring::SplitSelection;
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, LearnError, MergeablePartial};
use crate::clusters::distances::{FeatureSpace, PointBlock, nearest_centers};
use crate::clusters::model::ClusterModel;
use crate::kernels::{DesignMatrix, SimdLevel};
use crate::shard::{DataSplit, EncodedSchema, EncodedShard};
use crate::statistics::PerSegment;

/// The distributed algorithm that evaluates a clustering model.
pub(super) struct ClusterMetrics {
    centers: Vec<f64>,
    space: FeatureSpace,
    schema: EncodedSchema,
    level: SimdLevel,
    segments: SplitSelection,
    names: Vec<&'static str>,
}

/// Per-cluster sums over the rows of one data split.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ClusterSums {
    rows: u64,
    /// Σ weight · squared distance.
    sse: f64,
    /// The total weight of each cluster.
    weights: Vec<f64>,
    /// Σ weight · (point − center), concatenated over the clusters.
    sums: Vec<f64>,
    /// Σ weight · squared distance, for each cluster.
    squares: Vec<f64>,
    /// The number of rows with a missing value.
    missing: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ClusterMetricsState {
    rows: PerSegment<ClusterSums>,
    /// Σ weight · silhouette, for each data split.
    silhouettes: Option<[f64; 3]>,
}

/// The mean, variance and total weight of each cluster in one data split. The entries of empty clusters are not used.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClusterMoments {
    means: Vec<f64>,
    variances: Vec<f64>,
    weights: Vec<f64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ClusterMetricsPartial {
    Rows(Box<PerSegment<ClusterSums>>),
    Silhouettes([f64; 3]),
    /// A shard could not be evaluated, for the given reason.
    Unfit(String),
}

impl MergeablePartial for ClusterSums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.sse += right.sse;
        self.missing += right.missing;
        self.weights.iter_mut().zip(right.weights).for_each(|(l, r)| *l += r);
        self.sums.iter_mut().zip(right.sums).for_each(|(l, r)| *l += r);
        self.squares.iter_mut().zip(right.squares).for_each(|(l, r)| *l += r);
    }
}

impl MergeablePartial for ClusterMetricsPartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (ClusterMetricsPartial::Unfit(_), _) => {}
            (ClusterMetricsPartial::Rows(left), ClusterMetricsPartial::Rows(right)) => left.merge(*right),
            (ClusterMetricsPartial::Silhouettes(left), ClusterMetricsPartial::Silhouettes(right)) => {
                left.iter_mut().zip(right).for_each(|(l, r)| *l += r)
            }
            (_, ClusterMetricsPartial::Unfit(fault)) => *self = ClusterMetricsPartial::Unfit(fault),
            _ => *self = ClusterMetricsPartial::Unfit("cannot merge partial results from different steps".into()),
        }
    }
}

impl ClusterMetrics {
    /// Creates an evaluator for the named metrics. The model must already have been validated against the schema.
    pub(super) fn new(
        model: &ClusterModel,
        schema: &EncodedSchema,
        level: SimdLevel,
        segments: SplitSelection,
        names: Vec<&'static str>,
    ) -> Self {
        Self {
            centers: model.centres.concat(),
            space: FeatureSpace::from_schema(schema),
            schema: schema.clone(),
            level,
            segments,
            names,
        }
    }

    fn cluster_count(&self) -> usize {
        self.centers.len() / self.space.width()
    }

    /// Assigns the rows of a split to their nearest centers and accumulates the sums of each cluster.
    fn sum_by_cluster(&self, shard: &EncodedShard, segment: DataSplit) -> Result<ClusterSums, LearnError> {
        let (range, width, clusters) = (shard.range(segment), self.space.width(), self.cluster_count());
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        let mut out = ClusterSums {
            rows: range.len() as u64,
            sse: 0.0,
            weights: vec![0.0; clusters],
            sums: vec![0.0; self.centers.len()],
            squares: vec![0.0; clusters],
            missing: 0,
        };
        let origin = self.space.mean_center(&self.centers);
        self.space.for_each_block(self.level, &design, (&self.centers, &origin), |at, rows, block, squares| {
            let (assignments, squares) = nearest_centers(squares);
            for lane in 0..rows {
                let (cluster, square) = (assignments[lane] as usize, squares[lane]);
                if !square.is_finite() {
                    out.missing += 1;
                    continue;
                }
                let weight = shard.weight.as_ref().map_or(1.0, |weight| weight[range.start + at + lane]);
                out.sse += square * weight;
                out.weights[cluster] += weight;
                out.squares[cluster] += square * weight;
                let cluster_range = cluster * width..(cluster + 1) * width;
                let PointBlock::Dense(block) = block else {
                    block.for_each_coordinate(lane, |slot, value| out.sums[cluster_range.start + slot] += weight * value);
                    continue;
                };
                let sums = out.sums[cluster_range.clone()].iter_mut().zip(&self.centers[cluster_range]).zip(block).zip(&origin);
                sums.for_each(|(((sum, centre), line), origin)| *sum += weight * (line[lane] - (centre - origin)));
            }
        });
        if design.is_all_sparse() {
            // The sums are relative to the centers. For sparse data, the centers are subtracted once here instead of
            // once per row.
            for ((sums, centre), weight) in out.sums.chunks_mut(width).zip(self.centers.chunks(width)).zip(&out.weights) {
                sums.iter_mut().zip(centre).for_each(|(sum, centre)| *sum -= weight * centre);
            }
        }
        Ok(out)
    }

    fn compute_moments(&self, rows: &ClusterSums) -> ClusterMoments {
        let (width, mut means) = (self.space.width(), self.centers.clone());
        let mut variances = Vec::with_capacity(rows.weights.len());
        for (cluster, weight) in rows.weights.iter().enumerate() {
            let n = if *weight > 0.0 { *weight } else { 1.0 };
            let (mut squared_shift, cluster_range) = (0.0, cluster * width..(cluster + 1) * width);
            for (mean, sum) in means[cluster_range.clone()].iter_mut().zip(&rows.sums[cluster_range]) {
                *mean += sum / n;
                squared_shift += (sum / n) * (sum / n);
            }
            variances.push((rows.squares[cluster] / n - squared_shift).max(0.0));
        }
        ClusterMoments { means, variances, weights: rows.weights.clone() }
    }

    /// Returns the weighted sum of the silhouettes of the rows of a split.
    fn sum_silhouettes(&self, shard: &EncodedShard, segment: DataSplit, means: &ClusterMoments) -> Result<f64, LearnError> {
        let range = shard.range(segment);
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        let (clusters, mut sum) = (self.cluster_count(), 0.0);
        let centers_and_means = [&self.centers[..], &means.means].concat();
        let origin = self.space.mean_center(&self.centers);
        self.space.for_each_block(self.level, &design, (&centers_and_means, &origin), |at, rows, _, squares| {
            let (assignments, least) = nearest_centers(&squares[..clusters]);
            for lane in 0..rows {
                let own_cluster = assignments[lane] as usize;
                let weight = shard.weight.as_ref().map_or(1.0, |weight| weight[range.start + at + lane]);
                // A row that is alone in its cluster has a silhouette of 0.
                if !least[lane].is_finite() || means.weights[own_cluster] <= weight {
                    continue;
                }
                let distance = |cluster: usize| squares[clusters + cluster][lane] + means.variances[cluster];
                let n = means.weights[own_cluster];
                let within = distance(own_cluster) * n / (n - weight);
                let others = (0..clusters).filter(|cluster| *cluster != own_cluster && means.weights[*cluster] > 0.0);
                let nearest_other = others.map(distance).fold(f64::INFINITY, f64::min);
                let denominator = within.max(nearest_other);
                if nearest_other.is_finite() && denominator > 0.0 {
                    sum += weight * (nearest_other - within) / denominator;
                }
            }
        });
        Ok(sum)
    }

    /// Returns the cluster sums in the first step, when `means` is `None`, and the silhouette sums in the second.
    fn compute_partial(
        &self,
        means: Option<&PerSegment<ClusterMoments>>,
        shard: &EncodedShard,
    ) -> Result<ClusterMetricsPartial, LearnError> {
        let is_evaluated = |segment: &DataSplit| self.segments[*segment as usize] && !shard.range(*segment).is_empty();
        let Some(means) = means else {
            let mut all = PerSegment::default();
            for segment in DataSplit::ALL.into_iter().filter(is_evaluated) {
                all[segment as usize] = Some(self.sum_by_cluster(shard, segment)?);
            }
            return Ok(ClusterMetricsPartial::Rows(Box::new(all)));
        };
        let mut sums = [0.0; 3];
        for segment in DataSplit::ALL.into_iter().filter(is_evaluated) {
            if let Some(means) = &means[segment as usize] {
                sums[segment as usize] = self.sum_silhouettes(shard, segment, means)?;
            }
        }
        Ok(ClusterMetricsPartial::Silhouettes(sums))
    }
}

impl DistributedAlgorithm for ClusterMetrics {
    type State = ClusterMetricsState;
    /// The cluster means and variances, or `None` in the first step.
    type StepInput = Option<PerSegment<ClusterMoments>>;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = ClusterMetricsPartial;
    type Output = MetricsOutput;

    fn start(&self) -> Result<ClusterMetricsState, LearnError> {
        Ok(ClusterMetricsState::default())
    }

    fn step_input(&self, state: &ClusterMetricsState) -> Self::StepInput {
        let has_sums = state.rows.iter().any(Option::is_some);
        has_sums.then(|| std::array::from_fn(|segment| state.rows[segment].as_ref().map(|rows| self.compute_moments(rows))))
    }

    fn partial(&self, means: &Self::StepInput, _: &[()], shard: &EncodedShard, (): &()) -> Option<ClusterMetricsPartial> {
        let result = (shard.rows > 0).then(|| self.compute_partial(means.as_ref(), shard));
        result.map(|result| result.unwrap_or_else(|e| ClusterMetricsPartial::Unfit(e.to_string())))
    }

    fn update(
        &self,
        state: &mut ClusterMetricsState,
        total: Option<ClusterMetricsPartial>,
    ) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => return Ok(AlgorithmProgress::Done),
            Some(ClusterMetricsPartial::Unfit(fault)) => return Err(LearnError::Data(fault)),
            Some(ClusterMetricsPartial::Silhouettes(sums)) => state.silhouettes = Some(sums),
            Some(ClusterMetricsPartial::Rows(rows)) => {
                for (segment, rows) in DataSplit::ALL.into_iter().zip(rows.iter()) {
                    let missing = rows.as_ref().map_or(0, |rows| rows.missing);
                    if missing > 0 {
                        let (name, remedy) = (segment.name(), "impute missing features");
                        return Err(LearnError::Data(format!(
                            "{missing} rows of the {name} split cannot be assigned to a cluster: {remedy}"
                        )));
                    }
                }
                state.rows = *rows;
                if state.rows.iter().any(Option::is_some) && self.names.contains(&"silhouette") {
                    return Ok(AlgorithmProgress::Continue);
                }
            }
        }
        Ok(AlgorithmProgress::Done)
    }

    fn finish(&self, state: ClusterMetricsState) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (segment, rows) in DataSplit::ALL.into_iter().zip(&state.rows) {
            let Some(rows) = rows else { continue };
            let name = segment.name().to_owned();
            output.rows.insert(name.clone(), rows.rows);
            let has_several_clusters = rows.weights.iter().filter(|weight| **weight > 0.0).count() > 1;
            let weight = rows.weights.iter().fold(0.0, |sum, weight| sum + weight);
            let silhouette = state.silhouettes.filter(|_| has_several_clusters).map(|sums| sums[segment as usize] / weight);
            for metric in &self.names {
                let value = if *metric == "sse" { Some(rows.sse) } else { silhouette };
                output.segments.entry(name.clone()).or_default().insert((*metric).to_owned(), value);
                if value.is_none() {
                    let reason = "all rows are in one cluster".to_owned();
                    output.undefined.entry(name.clone()).or_default().insert((*metric).to_owned(), reason);
                }
            }
        }
        Ok(output)
    }
}
