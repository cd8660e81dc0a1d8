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
use super::scoring::Segments;
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::clusters::model::ClusterModel;
use crate::clusters::points::{PointBlock, Space, nearest};
use crate::kernels::{Design, Level};
use crate::shard::{EncodedShard, Schema, Segment};
use crate::statistics::PerSegment;

/// The distributed algorithm that evaluates a clustering model.
pub(super) struct ClusterMetrics {
    centres: Vec<f64>,
    space: Space,
    schema: Schema,
    level: Level,
    segments: Segments,
    names: Vec<&'static str>,
}

/// Per-cluster sums over the rows of one data split.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Rows {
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
pub(super) struct State {
    rows: PerSegment<Rows>,
    /// Σ weight · silhouette, for each data split.
    silhouettes: Option<[f64; 3]>,
}

/// The mean, variance and total weight of each cluster in one data split. The entries of empty clusters are not used.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Means {
    means: Vec<f64>,
    variances: Vec<f64>,
    weights: Vec<f64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Partial {
    Rows(Box<PerSegment<Rows>>),
    Silhouettes([f64; 3]),
    /// A shard could not be evaluated, for the given reason.
    Unfit(String),
}

impl Merge for Rows {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.sse += right.sse;
        self.missing += right.missing;
        self.weights.iter_mut().zip(right.weights).for_each(|(l, r)| *l += r);
        self.sums.iter_mut().zip(right.sums).for_each(|(l, r)| *l += r);
        self.squares.iter_mut().zip(right.squares).for_each(|(l, r)| *l += r);
    }
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Partial::Unfit(_), _) => {}
            (Partial::Rows(left), Partial::Rows(right)) => left.merge(*right),
            (Partial::Silhouettes(left), Partial::Silhouettes(right)) => left.iter_mut().zip(right).for_each(|(l, r)| *l += r),
            (_, Partial::Unfit(fault)) => *self = Partial::Unfit(fault),
            _ => *self = Partial::Unfit("cannot merge partial results from different steps".into()),
        }
    }
}

impl ClusterMetrics {
    /// Creates an evaluator for the named metrics. The model must already have been validated against the schema.
    pub(super) fn new(model: &ClusterModel, schema: &Schema, level: Level, segments: Segments, names: Vec<&'static str>) -> Self {
        Self { centres: model.centres.concat(), space: Space::of(schema), schema: schema.clone(), level, segments, names }
    }

    fn clusters(&self) -> usize {
        self.centres.len() / self.space.width()
    }

    /// Assigns the rows of a split to their nearest centers and accumulates the sums of each cluster.
    fn rows(&self, shard: &EncodedShard, segment: Segment) -> Result<Rows, LearnError> {
        let (range, width, clusters) = (shard.range(segment), self.space.width(), self.clusters());
        let design = Design::new(&self.schema, shard, range.clone())?;
        let mut out = Rows {
            rows: range.len() as u64,
            sse: 0.0,
            weights: vec![0.0; clusters],
            sums: vec![0.0; self.centres.len()],
            squares: vec![0.0; clusters],
            missing: 0,
        };
        let origin = self.space.origin(&self.centres);
        self.space.each_block(self.level, &design, (&self.centres, &origin), |at, rows, block, squares| {
            let (places, squares) = nearest(squares);
            for lane in 0..rows {
                let (cluster, square) = (places[lane] as usize, squares[lane]);
                if !square.is_finite() {
                    out.missing += 1;
                    continue;
                }
                let weight = shard.weight.as_ref().map_or(1.0, |weight| weight[range.start + at + lane]);
                out.sse += square * weight;
                out.weights[cluster] += weight;
                out.squares[cluster] += square * weight;
                let own = cluster * width..(cluster + 1) * width;
                let PointBlock::Dense(block) = block else {
                    block.for_each_coordinate(lane, |slot, value| out.sums[own.start + slot] += weight * value);
                    continue;
                };
                let sums = out.sums[own.clone()].iter_mut().zip(&self.centres[own]).zip(block).zip(&origin);
                sums.for_each(|(((sum, centre), line), origin)| *sum += weight * (line[lane] - (centre - origin)));
            }
        });
        if design.is_all_sparse() {
            // The sums are relative to the centers. For sparse data, the centers are subtracted once here instead of
            // once per row.
            for ((sums, centre), weight) in out.sums.chunks_mut(width).zip(self.centres.chunks(width)).zip(&out.weights) {
                sums.iter_mut().zip(centre).for_each(|(sum, centre)| *sum -= weight * centre);
            }
        }
        Ok(out)
    }

    fn means(&self, rows: &Rows) -> Means {
        let (width, mut means) = (self.space.width(), self.centres.clone());
        let mut variances = Vec::with_capacity(rows.weights.len());
        for (cluster, weight) in rows.weights.iter().enumerate() {
            let n = if *weight > 0.0 { *weight } else { 1.0 };
            let (mut moved, own) = (0.0, cluster * width..(cluster + 1) * width);
            for (mean, sum) in means[own.clone()].iter_mut().zip(&rows.sums[own]) {
                *mean += sum / n;
                moved += (sum / n) * (sum / n);
            }
            variances.push((rows.squares[cluster] / n - moved).max(0.0));
        }
        Means { means, variances, weights: rows.weights.clone() }
    }

    /// Returns the weighted sum of the silhouettes of the rows of a split.
    fn silhouettes(&self, shard: &EncodedShard, segment: Segment, means: &Means) -> Result<f64, LearnError> {
        let range = shard.range(segment);
        let design = Design::new(&self.schema, shard, range.clone())?;
        let (clusters, mut sum) = (self.clusters(), 0.0);
        let both = [&self.centres[..], &means.means].concat();
        let origin = self.space.origin(&self.centres);
        self.space.each_block(self.level, &design, (&both, &origin), |at, rows, _, squares| {
            let (places, least) = nearest(&squares[..clusters]);
            for lane in 0..rows {
                let own = places[lane] as usize;
                let weight = shard.weight.as_ref().map_or(1.0, |weight| weight[range.start + at + lane]);
                // A row that is alone in its cluster has a silhouette of 0.
                if !least[lane].is_finite() || means.weights[own] <= weight {
                    continue;
                }
                let distance = |cluster: usize| squares[clusters + cluster][lane] + means.variances[cluster];
                let n = means.weights[own];
                let within = distance(own) * n / (n - weight);
                let others = (0..clusters).filter(|cluster| *cluster != own && means.weights[*cluster] > 0.0);
                let next = others.map(distance).fold(f64::INFINITY, f64::min);
                let most = within.max(next);
                if next.is_finite() && most > 0.0 {
                    sum += weight * (next - within) / most;
                }
            }
        });
        Ok(sum)
    }

    /// Returns the cluster sums in the first step, when `means` is `None`, and the silhouette sums in the second.
    fn answer(&self, means: Option<&PerSegment<Means>>, shard: &EncodedShard) -> Result<Partial, LearnError> {
        let asked = |segment: &Segment| self.segments[*segment as usize] && !shard.range(*segment).is_empty();
        let Some(means) = means else {
            let mut all = PerSegment::default();
            for segment in Segment::ALL.into_iter().filter(asked) {
                all[segment as usize] = Some(self.rows(shard, segment)?);
            }
            return Ok(Partial::Rows(Box::new(all)));
        };
        let mut sums = [0.0; 3];
        for segment in Segment::ALL.into_iter().filter(asked) {
            if let Some(means) = &means[segment as usize] {
                sums[segment as usize] = self.silhouettes(shard, segment, means)?;
            }
        }
        Ok(Partial::Silhouettes(sums))
    }
}

impl Algorithm for ClusterMetrics {
    type State = State;
    /// The cluster means and variances, or `None` in the first step.
    type Message = Option<PerSegment<Means>>;
    type Chapter = ();
    type Local = ();
    type Partial = Partial;
    type Output = MetricsOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn message(&self, state: &State) -> Self::Message {
        let known = state.rows.iter().any(Option::is_some);
        known.then(|| std::array::from_fn(|segment| state.rows[segment].as_ref().map(|rows| self.means(rows))))
    }

    fn partial(&self, means: &Self::Message, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let answer = (shard.rows > 0).then(|| self.answer(means.as_ref(), shard));
        answer.map(|answer| answer.unwrap_or_else(|e| Partial::Unfit(e.to_string())))
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match total {
            None => return Ok(Progress::Done),
            Some(Partial::Unfit(fault)) => return Err(LearnError::Data(fault)),
            Some(Partial::Silhouettes(sums)) => state.silhouettes = Some(sums),
            Some(Partial::Rows(rows)) => {
                for (segment, rows) in Segment::ALL.into_iter().zip(rows.iter()) {
                    let missing = rows.as_ref().map_or(0, |rows| rows.missing);
                    if missing > 0 {
                        let (name, remedy) = (segment.name(), "impute missing features");
                        return Err(LearnError::Data(format!("{missing} rows of the {name} split cannot be assigned to a cluster: {remedy}")));
                    }
                }
                state.rows = *rows;
                if state.rows.iter().any(Option::is_some) && self.names.contains(&"silhouette") {
                    return Ok(Progress::Continue);
                }
            }
        }
        Ok(Progress::Done)
    }

    fn finish(&self, state: State) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (segment, rows) in Segment::ALL.into_iter().zip(&state.rows) {
            let Some(rows) = rows else { continue };
            let name = segment.name().to_owned();
            output.rows.insert(name.clone(), rows.rows);
            let several = rows.weights.iter().filter(|weight| **weight > 0.0).count() > 1;
            let weight = rows.weights.iter().fold(0.0, |sum, weight| sum + weight);
            let silhouette = state.silhouettes.filter(|_| several).map(|sums| sums[segment as usize] / weight);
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
