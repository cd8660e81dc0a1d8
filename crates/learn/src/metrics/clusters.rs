//! Clustering metrics: the sum of squared errors, the silhouette coefficient and the Davies-Bouldin index.
//!
//! The silhouette uses squared Euclidean distances, as Spark's `ClusteringEvaluator` does, so it needs no pairwise
//! distances. The mean squared distance from a row to the rows of a cluster equals its squared distance to the
//! cluster's mean plus the cluster's variance. The first step computes the means and variances for each data split, and
//! the second computes the silhouettes and the distances to those means.
//!
//! Row weights apply both to the mean distance from a row to the other rows and to the mean of the silhouettes.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_statistics::BySplit;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::{LANES, SimdLevel};

use super::MetricsOutput;
use super::perplexity::LikelihoodSums;
use super::scoring::SplitSelection;
use crate::clusters::distances::{FeatureSpace, PointBlock, nearest_centers};
use crate::model::Model;

/// The reason why the separation of the clusters is undefined.
const ONE_CLUSTER: &str = "all rows are in one cluster";

/// The distributed algorithm that evaluates a clustering model.
pub(super) struct ClusterMetrics {
    /// The coordinates of the cluster centers, concatenated.
    centers: Vec<f64>,
    /// The model, unless it assigns each row to the nearest center.
    scorer: Option<Box<dyn ModelScorer>>,
    /// The mapping from encoded columns to coordinates.
    feature_space: FeatureSpace,
    schema: EncodedSchema,
    simd: SimdLevel,
    splits: SplitSelection,
    metric_names: Vec<&'static str>,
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
    likelihood: LikelihoodSums,
}

/// The coordinator's state: the merged results of the two steps.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ClusterMetricsState {
    #[serde(rename = "rows")]
    sums: BySplit<ClusterSums>,
    #[serde(default)]
    separations: BySplit<SeparationSums>,
}

/// The sums over the rows of one data split that need the means of its clusters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SeparationSums {
    /// Σ weight · silhouette.
    silhouette: f64,
    /// Σ weight · distance to the mean, for each cluster.
    distances: Vec<f64>,
}

/// The mean, variance and total weight of each cluster in one data split. The entries of empty clusters are not used.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClusterMoments {
    means: Vec<f64>,
    variances: Vec<f64>,
    weights: Vec<f64>,
}

/// The partial result of a step.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ClusterMetricsPartial {
    /// The cluster sums of each data split, from the first step.
    Sums(Box<BySplit<ClusterSums>>),
    /// The sums of each data split, from the second step.
    Separations(BySplit<SeparationSums>),
    /// A shard could not be evaluated, for the given reason.
    Error(String),
}

impl MergeablePartial for ClusterSums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.sse += right.sse;
        self.likelihood.merge(right.likelihood);
        self.missing += right.missing;
        self.weights.iter_mut().zip(right.weights).for_each(|(l, r)| *l += r);
        self.sums.iter_mut().zip(right.sums).for_each(|(l, r)| *l += r);
        self.squares.iter_mut().zip(right.squares).for_each(|(l, r)| *l += r);
    }
}

impl MergeablePartial for SeparationSums {
    fn merge(&mut self, right: Self) {
        self.silhouette += right.silhouette;
        self.distances.iter_mut().zip(right.distances).for_each(|(l, r)| *l += r);
    }
}

impl MergeablePartial for ClusterMetricsPartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (ClusterMetricsPartial::Error(_), _) => {}
            (ClusterMetricsPartial::Sums(left), ClusterMetricsPartial::Sums(right)) => left.merge(*right),
            (ClusterMetricsPartial::Separations(left), ClusterMetricsPartial::Separations(right)) => left.merge(right),
            (_, ClusterMetricsPartial::Error(message)) => *self = ClusterMetricsPartial::Error(message),
            _ => *self = ClusterMetricsPartial::Error("cannot merge partial results from different steps".into()),
        }
    }
}

/// Returns the cluster of each row of a block and its squared distance, from the model's predictions if there are any.
fn assign_block(
    predictions: Option<&[f64]>,
    first_row: usize,
    squared_distances: &[[f64; LANES]],
) -> ([u32; LANES], [f64; LANES]) {
    let Some(predictions) = predictions else { return nearest_centers(squared_distances) };
    let read = |lane: usize, output: usize| predictions.get(2 * (first_row + lane) + output).copied().unwrap_or_default();
    (std::array::from_fn(|lane| read(lane, 0) as u32), std::array::from_fn(|lane| read(lane, 1) * read(lane, 1)))
}

impl ClusterMetrics {
    /// Creates an evaluator for the named metrics. The model must already have been validated against the schema.
    pub(super) fn new(
        model: &Model,
        schema: &EncodedSchema,
        simd: SimdLevel,
        splits: SplitSelection,
        metric_names: Vec<&'static str>,
    ) -> Self {
        Self {
            centers: model.kind().centers(schema).concat(),
            scorer: (!matches!(model, Model::Clusters(_))).then(|| model.kind().create_scorer(simd, schema)),
            feature_space: FeatureSpace::from_schema(schema),
            schema: schema.clone(),
            simd,
            splits,
            metric_names,
        }
    }

    fn cluster_count(&self) -> usize {
        self.centers.len() / self.feature_space.width()
    }

    /// Assigns the rows of a split to their clusters and accumulates the sums of each cluster.
    fn sum_by_cluster(&self, shard: &EncodedShard, split: DataSplit) -> Result<ClusterSums, LearnError> {
        let (range, width, clusters) = (shard.range(split), self.feature_space.width(), self.cluster_count());
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        let mut out = ClusterSums {
            rows: range.len() as u64,
            sse: 0.0,
            weights: vec![0.0; clusters],
            sums: vec![0.0; self.centers.len()],
            squares: vec![0.0; clusters],
            missing: 0,
            likelihood: self
                .scorer
                .as_deref()
                .filter(|_| self.metric_names.contains(&"log_likelihood"))
                .and_then(|model| LikelihoodSums::compute(model, shard, split))
                .unwrap_or_default(),
        };
        let predictions = self.scorer.as_ref().map(|model| model.predict(shard, range.clone()));
        let origin = self.feature_space.mean_center(&self.centers);
        self.feature_space.for_each_block(
            self.simd,
            &design,
            (&self.centers, &origin),
            |first_row, rows, block, squared_distances| {
                let (assignments, squared_distances) = assign_block(predictions.as_deref(), first_row, squared_distances);
                for lane in 0..rows {
                    let (cluster, squared_distance) = (assignments[lane] as usize, squared_distances[lane]);
                    if !squared_distance.is_finite() {
                        out.missing += 1;
                        continue;
                    }
                    let weight = shard.weight.as_ref().map_or(1.0, |weight| weight[range.start + first_row + lane]);
                    out.sse += squared_distance * weight;
                    out.weights[cluster] += weight;
                    out.squares[cluster] += squared_distance * weight;
                    let cluster_range = cluster * width..(cluster + 1) * width;
                    let PointBlock::Dense(block) = block else {
                        block.for_each_coordinate(lane, |feature, value| {
                            out.sums[cluster_range.start + feature] += weight * value
                        });
                        continue;
                    };
                    let sums =
                        out.sums[cluster_range.clone()].iter_mut().zip(&self.centers[cluster_range]).zip(block).zip(&origin);
                    sums.for_each(|(((sum, center), coordinates), origin)| {
                        *sum += weight * (coordinates[lane] - (center - origin))
                    });
                }
            },
        );
        if design.is_all_sparse() {
            // The sums are relative to the centers. For sparse data, the centers are subtracted once here instead of
            // once per row.
            for ((sums, center), weight) in out.sums.chunks_mut(width).zip(self.centers.chunks(width)).zip(&out.weights) {
                sums.iter_mut().zip(center).for_each(|(sum, center)| *sum -= weight * center);
            }
        }
        Ok(out)
    }

    /// Converts sums relative to the model's centers into the mean and variance of each cluster.
    fn compute_moments(&self, cluster_sums: &ClusterSums) -> ClusterMoments {
        let (width, mut means) = (self.feature_space.width(), self.centers.clone());
        let mut variances = Vec::with_capacity(cluster_sums.weights.len());
        for (cluster, weight) in cluster_sums.weights.iter().enumerate() {
            let divisor = if *weight > 0.0 { *weight } else { 1.0 };
            let (mut squared_shift, cluster_range) = (0.0, cluster * width..(cluster + 1) * width);
            for (mean, sum) in means[cluster_range.clone()].iter_mut().zip(&cluster_sums.sums[cluster_range]) {
                *mean += sum / divisor;
                squared_shift += (sum / divisor) * (sum / divisor);
            }
            variances.push((cluster_sums.squares[cluster] / divisor - squared_shift).max(0.0));
        }
        ClusterMoments { means, variances, weights: cluster_sums.weights.clone() }
    }

    /// Sums the silhouettes of the rows of a split, and their distances to the means of their clusters.
    fn sum_separations(
        &self,
        shard: &EncodedShard,
        split: DataSplit,
        moments: &ClusterMoments,
    ) -> Result<SeparationSums, LearnError> {
        let range = shard.range(split);
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        let clusters = self.cluster_count();
        let mut sums = SeparationSums { silhouette: 0.0, distances: vec![0.0; clusters] };
        let predictions = self.scorer.as_ref().map(|model| model.predict(shard, range.clone()));
        let centers_and_means = [&self.centers[..], &moments.means].concat();
        let origin = self.feature_space.mean_center(&self.centers);
        self.feature_space.for_each_block(
            self.simd,
            &design,
            (&centers_and_means, &origin),
            |first_row, rows, _, squared_distances| {
                let (assignments, min_distances) =
                    assign_block(predictions.as_deref(), first_row, &squared_distances[..clusters]);
                for lane in 0..rows {
                    let own_cluster = assignments[lane] as usize;
                    let weight = shard.weight.as_ref().map_or(1.0, |weight| weight[range.start + first_row + lane]);
                    // A row that is alone in its cluster has a silhouette of 0, and is at its mean.
                    if !min_distances[lane].is_finite() || moments.weights[own_cluster] <= weight {
                        continue;
                    }
                    sums.distances[own_cluster] += weight * squared_distances[clusters + own_cluster][lane].max(0.0).sqrt();
                    let distance = |cluster: usize| squared_distances[clusters + cluster][lane] + moments.variances[cluster];
                    let cluster_weight = moments.weights[own_cluster];
                    // Exclude the row itself from the mean distance within its cluster.
                    let within_distance = distance(own_cluster) * cluster_weight / (cluster_weight - weight);
                    let other_clusters =
                        (0..clusters).filter(|cluster| *cluster != own_cluster && moments.weights[*cluster] > 0.0);
                    let nearest_other = other_clusters.map(distance).fold(f64::INFINITY, f64::min);
                    let denominator = within_distance.max(nearest_other);
                    if nearest_other.is_finite() && denominator > 0.0 {
                        sums.silhouette += weight * (nearest_other - within_distance) / denominator;
                    }
                }
            },
        );
        Ok(sums)
    }

    /// Returns the Davies-Bouldin index of the clusters that have rows. As in scikit-learn, two with the same mean are
    /// not compared.
    fn compute_davies_bouldin(&self, sums: &ClusterSums, separation: &SeparationSums) -> f64 {
        let moments = self.compute_moments(sums);
        let means: Vec<&[f64]> = moments.means.chunks(self.feature_space.width()).collect();
        let clusters: Vec<usize> = (0..means.len()).filter(|cluster| sums.weights[*cluster] > 0.0).collect();
        let scatter = |cluster: usize| separation.distances[cluster] / sums.weights[cluster];
        let similarity = |a: usize, b: usize| {
            let distance = means[a].iter().zip(means[b]).fold(0.0_f64, |sum, (x, y)| sum + (x - y) * (x - y)).sqrt();
            if distance > 0.0 { (scatter(a) + scatter(b)) / distance } else { 0.0 }
        };
        let largest = |a: usize| clusters.iter().map(|b| similarity(a, *b)).fold(0.0, f64::max);
        clusters.iter().fold(0.0, |sum, cluster| sum + largest(*cluster)) / clusters.len() as f64
    }

    /// Returns the cluster sums in the first step, when `moments` is `None`, and the separation sums in the second.
    fn compute_partial(
        &self,
        moments: Option<&BySplit<ClusterMoments>>,
        shard: &EncodedShard,
    ) -> Result<ClusterMetricsPartial, LearnError> {
        let is_evaluated = |split: &DataSplit| self.splits[*split as usize] && !shard.range(*split).is_empty();
        let Some(moments) = moments else {
            let mut sums_by_split = BySplit::default();
            for split in DataSplit::ALL.into_iter().filter(is_evaluated) {
                sums_by_split[split as usize] = Some(self.sum_by_cluster(shard, split)?);
            }
            return Ok(ClusterMetricsPartial::Sums(Box::new(sums_by_split)));
        };
        let mut sums: BySplit<SeparationSums> = BySplit::default();
        for split in DataSplit::ALL.into_iter().filter(is_evaluated) {
            if let Some(moments) = &moments[split as usize] {
                sums[split as usize] = Some(self.sum_separations(shard, split, moments)?);
            }
        }
        Ok(ClusterMetricsPartial::Separations(sums))
    }
}

impl DistributedAlgorithm for ClusterMetrics {
    type State = ClusterMetricsState;
    /// The cluster means and variances, or `None` in the first step.
    type StepInput = Option<BySplit<ClusterMoments>>;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = ClusterMetricsPartial;
    type Output = MetricsOutput;

    fn start(&self) -> Result<ClusterMetricsState, LearnError> {
        Ok(ClusterMetricsState::default())
    }

    fn step_input(&self, state: &ClusterMetricsState) -> Self::StepInput {
        let has_sums = state.sums.iter().any(Option::is_some);
        has_sums
            .then(|| std::array::from_fn(|split| state.sums[split].as_ref().map(|split_sums| self.compute_moments(split_sums))))
    }

    fn partial(&self, moments: &Self::StepInput, _: &[()], shard: &EncodedShard, (): &()) -> Option<ClusterMetricsPartial> {
        let result = (shard.rows > 0).then(|| self.compute_partial(moments.as_ref(), shard));
        result.map(|result| result.unwrap_or_else(|e| ClusterMetricsPartial::Error(e.to_string())))
    }

    fn update(
        &self,
        state: &mut ClusterMetricsState,
        total: Option<ClusterMetricsPartial>,
    ) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => return Ok(AlgorithmProgress::Done),
            Some(ClusterMetricsPartial::Error(message)) => return Err(LearnError::Data(message)),
            Some(ClusterMetricsPartial::Separations(sums)) => state.separations = sums,
            Some(ClusterMetricsPartial::Sums(total_sums)) => {
                for (split, total_sums) in DataSplit::ALL.into_iter().zip(total_sums.iter()) {
                    let missing = total_sums.as_ref().map_or(0, |total_sums| total_sums.missing);
                    if missing > 0 {
                        let (name, remedy) = (split.name(), "impute missing features");
                        return Err(LearnError::Data(format!(
                            "{missing} rows of the {name} split cannot be assigned to a cluster: {remedy}"
                        )));
                    }
                }
                state.sums = *total_sums;
                let needs_second_step = ["silhouette", "davies_bouldin"].iter().any(|name| self.metric_names.contains(name));
                if state.sums.iter().any(Option::is_some) && needs_second_step {
                    return Ok(AlgorithmProgress::Continue);
                }
            }
        }
        Ok(AlgorithmProgress::Done)
    }

    fn finish(&self, state: ClusterMetricsState) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (split, split_sums) in DataSplit::ALL.into_iter().zip(&state.sums) {
            let Some(split_sums) = split_sums else { continue };
            let name = split.name().to_owned();
            output.rows.insert(name.clone(), split_sums.rows);
            let has_several_clusters = split_sums.weights.iter().filter(|weight| **weight > 0.0).count() > 1;
            let weight = split_sums.weights.iter().fold(0.0, |sum, weight| sum + weight);
            let separation = state.separations[split as usize].as_ref().filter(|_| has_several_clusters);
            for metric in &self.metric_names {
                let (value, reason) = match *metric {
                    "sse" => (Some(split_sums.sse), ""),
                    "log_likelihood" => (split_sums.likelihood.mean(), "only a Gaussian mixture has a likelihood"),
                    "mean_squared_distance" => ((weight > 0.0).then_some(split_sums.sse / weight), "all rows have the weight 0"),
                    "davies_bouldin" => (separation.map(|sums| self.compute_davies_bouldin(split_sums, sums)), ONE_CLUSTER),
                    _ => (separation.map(|sums| sums.silhouette / weight), ONE_CLUSTER),
                };
                output.splits.entry(name.clone()).or_default().insert((*metric).to_owned(), value);
                if value.is_none() {
                    output.undefined.entry(name.clone()).or_default().insert((*metric).to_owned(), reason.to_owned());
                }
            }
        }
        Ok(output)
    }
}
