//! Distributed k-means (Lloyd, 1982).
//!
//! Training starts with k-means|| initialization: a few rounds sample candidate centers, and one step weights them.
//! Lloyd iterations then move each center to the mean of its rows until convergence. Several initializations (starts)
//! share each pass, and after a few iterations only the best one continues.
//!
//! Most iterations need only the sums of the clusters. The distances of the rows are computed where they decide
//! something: in the choice among the starts, in the final loss, and in the new center of an empty cluster.

mod candidate_distances;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric};
use sheaf_learn_core::fit_result::{FitResult, TaggedModel};
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_learn_core::scaling::numeric_feature_mask;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::{RandomStream, uniform};
use sheaf_numeric::simd::SimdLevel;

use self::candidate_distances::CandidateDistances;
use super::assign::{AssignmentCache, assign_rows, sum_by_cluster};
use super::distances::{FeatureSpace, squared_distance};
use super::initialization::{WeightedReservoir, choose_initial_centers, move_to_means};
use super::model::ClusterModel;
use crate::clusters::assignment::{AssignmentDetail, ClusterAssignment, add_elementwise};

/// The number of sampling rounds after the first.
const SAMPLING_ROUNDS: usize = 3;
/// The number of candidates per cluster that each round after the first samples.
const OVERSAMPLING: usize = 2;
/// The number of iterations after which only the best start continues.
const SHARED_ITERATIONS: u32 = 3;
/// The maximum total number of coordinates of all centers.
const MAX_CENTER_VALUES: usize = 1 << 24;
/// The maximum total number of candidate coordinates for which the rows nearest to each candidate are summed.
const MAX_CANDIDATE_SUMS: usize = 1 << 20;
/// The maximum total number of coordinates of the centers of all starts for which several workers run step loops.
const MAX_REPLICATED_VALUES: usize = 1 << 17;

/// The k-means learner.
#[derive(Debug, Clone)]
pub struct KMeans {
    /// The number of clusters.
    pub k: usize,
    /// The number of initializations that run in parallel.
    pub starts: usize,
    /// The maximum number of iterations.
    pub max_iterations: u32,
    /// Training stops when the total squared shift of the centers is at most this value times the mean feature
    /// variance.
    pub tolerance: f64,
    /// The initial centers, concatenated. If absent, they are chosen with k-means||.
    pub initial_centers: Option<Vec<f64>>,
    /// The random seed.
    pub seed: u64,
    /// The SIMD instruction set.
    pub simd_level: SimdLevel,
    /// The schema of the shards.
    pub schema: EncodedSchema,
}

/// The phases of training.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum KMeansPhase {
    /// Candidate centers are being sampled.
    SampleCandidates,
    /// The candidates are being weighted.
    WeightCandidates,
    /// Lloyd iterations are running.
    Iterate,
    /// The centers are final; one more pass computes the loss and the cluster sizes.
    FinalAssignment,
    /// An iteration has left a cluster empty, and is repeated to find the rows that are farthest from their centers.
    RepeatIteration,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KMeansState {
    phase: KMeansPhase,
    /// The concatenated candidates of each sampling round.
    #[serde(rename = "drawn")]
    candidates: Vec<Vec<f64>>,
    /// The sum of the row weights.
    #[serde(rename = "weight")]
    total_weight: f64,
    /// The mean variance of the features.
    variance: f64,
    /// The mean of the rows, which is subtracted before distances are computed; 0 for non-numeric features.
    origin: Vec<f64>,
    /// One run for each start that is still in progress.
    #[serde(rename = "starts")]
    runs: Vec<KMeansRun>,
    iterations: u32,
    converged: bool,
}

impl KMeansState {
    /// Returns the values that the next assignment step must compute.
    fn assignment_detail(&self) -> AssignmentDetail {
        let chooses_start = self.runs.len() > 1 && self.iterations + 1 == SHARED_ITERATIONS;
        if self.phase == KMeansPhase::Iterate && !chooses_start { AssignmentDetail::Sums } else { AssignmentDetail::Distances }
    }
}

/// The state of one start (initialization).
#[derive(Debug, Clone, Serialize, Deserialize)]
struct KMeansRun {
    #[serde(rename = "centres")]
    centers: Vec<f64>,
    /// The weighted sum of squared distances before the last update.
    sse: f64,
    /// The total row weight of each cluster.
    sizes: Vec<f64>,
}

/// The input of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum KMeansStepInput {
    /// Samples candidates for the given round.
    SampleCandidates(u32),
    /// Computes the total weight of the rows nearest to each candidate.
    WeightCandidates,
    /// Assigns rows to clusters, given the origin and the centers of each start.
    Assign(Vec<f64>, Vec<Vec<f64>>, AssignmentDetail),
}

/// The partial result of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum KMeansPartial {
    /// The sampled candidates and, in the first round, the dataset statistics.
    Candidates(Box<CandidateSample>),
    /// For each candidate, the total weight of its rows and their weighted sum. The sums are omitted if they would be
    /// too large.
    CandidateWeights(Vec<f64>, Vec<f64>),
    /// The cluster sums of each start.
    Assign(Vec<ClusterAssignment>),
    /// An error message: a shard does not match the schema, or partials of different steps were merged.
    Error(String),
}

/// The result of a sampling round.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CandidateSample {
    #[serde(rename = "draw")]
    reservoir: WeightedReservoir,
    rows: u64,
    weight: f64,
    /// The weighted sum of each feature index.
    sums: Vec<f64>,
    #[serde(rename = "squares")]
    sum_of_squares: f64,
    /// The number of missing or infinite values of each feature index.
    #[serde(rename = "bad")]
    invalid_values: Vec<u64>,
    /// The number of rows with a missing, infinite or negative weight.
    #[serde(rename = "bad_weights")]
    invalid_weights: u64,
}

impl MergeablePartial for KMeansPartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (KMeansPartial::Error(_), _) => {}
            (_, KMeansPartial::Error(message)) => *self = KMeansPartial::Error(message),
            (KMeansPartial::Candidates(left), KMeansPartial::Candidates(right)) => {
                left.reservoir.merge(right.reservoir);
                left.rows += right.rows;
                left.weight += right.weight;
                add_elementwise(&mut left.sums, &right.sums);
                left.sum_of_squares += right.sum_of_squares;
                left.invalid_values.iter_mut().zip(right.invalid_values).for_each(|(l, r)| *l += r);
                left.invalid_weights += right.invalid_weights;
            }
            (KMeansPartial::CandidateWeights(weights, sums), KMeansPartial::CandidateWeights(other_weights, other_sums)) => {
                add_elementwise(weights, &other_weights);
                add_elementwise(sums, &other_sums);
            }
            (KMeansPartial::Assign(left), KMeansPartial::Assign(right)) => {
                left.iter_mut().zip(right).for_each(|(l, r)| l.merge(r))
            }
            _ => *self = KMeansPartial::Error("cannot merge partial results from different steps".into()),
        }
    }
}

/// The state of a shard between steps. During initialization, it holds the nearest candidate of each training row.
/// Afterwards, it holds the distance bounds and the cluster sums of each start.
#[derive(Debug, Default)]
pub struct KMeansShardState {
    distances: CandidateDistances,
    caches: Vec<AssignmentCache>,
    assignments: Vec<ClusterAssignment>,
}

impl KMeans {
    /// Checks that the centers are not too large.
    ///
    /// # Errors
    /// Returns an error if the encoded features have no dimensions, or too many for this number of clusters.
    pub fn check(&self) -> Result<(), LearnError> {
        let (width, max_width) = (self.schema.width(), MAX_CENTER_VALUES / self.k);
        if self.schema.features.is_empty() || (1..=max_width).contains(&width) {
            return Ok(());
        }
        let message = format!(
            "{} clusters are too many for features with {width} dimensions; this `k` allows at most {max_width} dimensions",
            self.k
        );
        Err(LearnError::param("k", message).hint("reduce the output size of the `hash` or `one_hot` steps, or decrease `k`"))
    }

    /// Returns the training rows of a shard and their weights.
    fn training_rows<'a>(&self, shard: &'a EncodedShard) -> Result<(DesignMatrix<'a>, Option<&'a [f64]>), LearnError> {
        let rows = shard.range(DataSplit::Train);
        let design = DesignMatrix::new(&self.schema, shard, rows.clone())?;
        if design.width == 0 {
            return Err(LearnError::Data("there are no features to cluster the rows by".into()));
        }
        let weight = shard.weight.as_deref().filter(|weight| weight.len() == shard.rows);
        Ok((design, weight.map(|weight| &weight[rows])))
    }

    /// Samples candidates with a probability proportional to their weighted squared distance from the earlier
    /// candidates. The first round also computes the dataset statistics.
    fn sample_candidates(
        &self,
        round: u32,
        shard: &EncodedShard,
        shard_state: &KMeansShardState,
    ) -> Result<KMeansPartial, LearnError> {
        let (shard, nearest) = shard_state.distances.select_rows(shard);
        let (design, weights) = self.training_rows(shard)?;
        let space = FeatureSpace::from_schema(&self.schema);
        let stream = RandomStream::new(self.seed, "k-means", u64::from(round), u64::from(shard.index));
        let sample_size = if round == 0 { 1 } else { OVERSAMPLING * self.k };
        let width = space.width();
        let weight = |row: usize| weights.map_or(1.0, |weights| weights[row]);
        let mut reservoir = WeightedReservoir::new(sample_size);
        for (row, bits) in generate_bits(stream, design.rows as u32).into_iter().enumerate() {
            let squared_distance = if round == 0 { 1.0 } else { nearest.squared_distances[row] };
            reservoir.add_row(weight(row) * squared_distance, uniform(bits), row);
        }
        let mut sample = CandidateSample {
            reservoir: reservoir.read_points(|row| space.read_point(self.simd_level, &design, row)),
            rows: design.rows as u64,
            weight: 0.0,
            sums: vec![0.0; width],
            sum_of_squares: 0.0,
            invalid_values: vec![0; width],
            invalid_weights: 0,
        };
        if round > 0 {
            return Ok(KMeansPartial::Candidates(Box::new(sample)));
        }
        for weight in (0..design.rows).map(weight) {
            sample.weight += weight;
            sample.invalid_weights += u64::from(!(weight.is_finite() && weight >= 0.0));
        }
        (sample.sums, sample.sum_of_squares) =
            sum_by_cluster(self.simd_level, (&space, &design, weights), &vec![0; design.rows], 1);
        // A missing or infinite value shows in the sum of squares.
        if !sample.sum_of_squares.is_finite() {
            // Passing no centers visits only the points, without computing distances.
            space.for_each_block(self.simd_level, &design, (&[], &vec![0.0; width]), |_, rows, block, _| {
                for lane in 0..rows {
                    block.for_each_coordinate(lane, |index, value| sample.invalid_values[index] += u64::from(!value.is_finite()));
                }
            });
        }
        Ok(KMeansPartial::Candidates(Box::new(sample)))
    }

    /// Sums the weights of the rows nearest to each candidate and, if there is room, their weighted points.
    fn compute_candidate_weights(
        &self,
        shard: &EncodedShard,
        shard_state: &KMeansShardState,
    ) -> Result<KMeansPartial, LearnError> {
        let (shard, nearest) = shard_state.distances.select_rows(shard);
        let (design, weight) = self.training_rows(shard)?;
        let candidate_count = nearest.candidate_count as usize;
        let candidates = &nearest.indices;
        let mut weights = vec![0.0; candidate_count];
        for (row, candidate) in candidates.iter().enumerate() {
            weights[*candidate as usize] += weight.map_or(1.0, |weight| weight[row]);
        }
        let mut sums = Vec::new();
        if candidate_count * design.width <= MAX_CANDIDATE_SUMS {
            let space = FeatureSpace::from_schema(&self.schema);
            (sums, _) = sum_by_cluster(self.simd_level, (&space, &design, weight), candidates, candidate_count);
        }
        Ok(KMeansPartial::CandidateWeights(weights, sums))
    }

    /// Runs the assignment step on a shard for each start, and stores the results in `shard_state`.
    fn assign_shard(
        &self,
        (origin, starts): (&[f64], &[Vec<f64>]),
        detail: AssignmentDetail,
        shard: &EncodedShard,
        shard_state: &mut KMeansShardState,
    ) {
        // Initialization is over, so free its state.
        *shard_state = KMeansShardState { caches: std::mem::take(&mut shard_state.caches), ..Default::default() };
        // An invalid shard is reported later, by `partial`.
        let Ok((design, weight)) = self.training_rows(shard) else { return };
        let space = FeatureSpace::from_schema(&self.schema);
        shard_state.caches.resize_with(starts.len(), AssignmentCache::default);
        let centers_and_caches = starts.iter().zip(&mut shard_state.caches);
        shard_state.assignments = centers_and_caches
            .map(|(centers, cache)| assign_rows(self.simd_level, (&space, &design, weight), (centers, origin), detail, cache))
            .collect();
    }

    /// Validates the dataset statistics of the first round, and stores them in the state.
    fn initialize(&self, state: &mut KMeansState, sample: &CandidateSample) -> Result<(), LearnError> {
        let data_error = |message: String| Err(LearnError::Data(message));
        let mut invalid_counts = sample.invalid_values.iter();
        for feature in &self.schema.features {
            let invalid_count = invalid_counts.by_ref().take(feature.kind.width()).max().copied().unwrap_or_default();
            if invalid_count > 0 {
                let (name, rows) = (&feature.name, sample.rows);
                return data_error(format!(
                    "feature `{name}` has {invalid_count} missing or infinite values in {rows} training rows: add an impute step"
                ));
            }
        }
        if sample.invalid_weights > 0 {
            return data_error(format!(
                "{} training rows have a missing, infinite or negative weight: correct them in `prepare`",
                sample.invalid_weights
            ));
        }
        if sample.weight == 0.0 {
            return data_error(format!("the weights of all {} training rows are 0", sample.rows));
        }
        if !sample.weight.is_finite() || !sample.sum_of_squares.is_finite() {
            return data_error("the sum of the features or weights overflows: scale them down".into());
        }
        let squared_mean_norm: f64 = sample.sums.iter().map(|sum| (sum / sample.weight) * (sum / sample.weight)).sum();
        state.total_weight = sample.weight;
        let numeric_mask = numeric_feature_mask(&self.schema);
        state.origin = sample
            .sums
            .iter()
            .zip(numeric_mask)
            .map(|(sum, is_numeric)| if is_numeric { sum / sample.weight } else { 0.0 })
            .collect();
        state.variance = (sample.sum_of_squares / sample.weight - squared_mean_norm).max(0.0) / sample.sums.len() as f64;
        Ok(())
    }

    /// Moves the centers of a start to the means of their rows, and returns the sum of the squared shifts.
    fn update_centers(&self, run: &mut KMeansRun, assignment: ClusterAssignment) -> f64 {
        let (width, mut total_shift) = (run.centers.len() / self.k, 0.0);
        let mut farthest_points = assignment.farthest_rows.into_iter().map(|(_, point)| point);
        let clusters = run.centers.chunks_exact_mut(width).zip(assignment.sums.chunks_exact(width)).zip(&assignment.weights);
        for ((center, sum), weight) in clusters {
            let new_center: Vec<f64> = match *weight > 0.0 {
                true => sum.iter().map(|sum| sum / weight).collect(),
                // An empty cluster is reinitialized with one of the rows that are farthest from their centers.
                false => farthest_points.next().unwrap_or_else(|| center.to_vec()),
            };
            total_shift += squared_distance(center, &new_center);
            center.copy_from_slice(&new_center);
        }
        (run.sse, run.sizes) = (assignment.sse, assignment.weights);
        total_shift
    }
}

impl DistributedAlgorithm for KMeans {
    type State = KMeansState;
    type StepInput = KMeansStepInput;
    type BroadcastVariable = Vec<f64>;
    type ShardState = KMeansShardState;
    type Partial = KMeansPartial;
    type Output = FitResult<TaggedModel<ClusterModel>>;

    fn start(&self) -> Result<KMeansState, LearnError> {
        let (candidates, origin, runs) = (Vec::new(), Vec::new(), Vec::new());
        Ok(KMeansState {
            phase: KMeansPhase::SampleCandidates,
            candidates,
            total_weight: 0.0,
            variance: 0.0,
            origin,
            runs,
            iterations: 0,
            converged: false,
        })
    }

    fn is_state_replicable(&self) -> bool {
        self.k.saturating_mul(self.starts).saturating_mul(self.schema.width()) <= MAX_REPLICATED_VALUES
    }

    fn step_input(&self, state: &KMeansState) -> KMeansStepInput {
        match state.phase {
            KMeansPhase::SampleCandidates => KMeansStepInput::SampleCandidates(state.candidates.len() as u32),
            KMeansPhase::WeightCandidates => KMeansStepInput::WeightCandidates,
            KMeansPhase::Iterate | KMeansPhase::RepeatIteration | KMeansPhase::FinalAssignment => {
                let starts = state.runs.iter().map(|run| run.centers.clone()).collect();
                KMeansStepInput::Assign(state.origin.clone(), starts, state.assignment_detail())
            }
        }
    }

    fn broadcast_variable(&self, state: &KMeansState, index: usize) -> Option<Vec<f64>> {
        state.candidates.get(index).cloned()
    }

    fn advance_shard_state(
        &self,
        step_input: &KMeansStepInput,
        broadcasts: &[Vec<f64>],
        shard: &EncodedShard,
        shard_state: &mut KMeansShardState,
    ) {
        if let KMeansStepInput::Assign(origin, starts, detail) = step_input {
            return self.assign_shard((origin, starts), *detail, shard, shard_state);
        }
        // The shard state is ahead of this step, as happens after resuming from a checkpoint, so rebuild it.
        if !shard_state.caches.is_empty() {
            *shard_state = KMeansShardState::default();
        }
        shard_state.distances.advance(self, shard, broadcasts);
    }

    fn shard_state_bytes(&self, shard_state: &KMeansShardState) -> usize {
        shard_state.distances.bytes() + shard_state.caches.iter().map(AssignmentCache::bytes).sum::<usize>()
    }

    fn partial(
        &self,
        step_input: &KMeansStepInput,
        _: &[Vec<f64>],
        shard: &EncodedShard,
        shard_state: &KMeansShardState,
    ) -> Option<KMeansPartial> {
        if shard.range(DataSplit::Train).is_empty() {
            return None;
        }
        let result = match step_input {
            KMeansStepInput::SampleCandidates(round) => self.sample_candidates(*round, shard, shard_state),
            KMeansStepInput::WeightCandidates => self.compute_candidate_weights(shard, shard_state),
            KMeansStepInput::Assign(..) => {
                self.training_rows(shard).map(|_| KMeansPartial::Assign(shard_state.assignments.clone()))
            }
        };
        Some(result.unwrap_or_else(|e| KMeansPartial::Error(e.to_string())))
    }

    fn update(&self, state: &mut KMeansState, total: Option<KMeansPartial>) -> Result<AlgorithmProgress, LearnError> {
        match (state.phase, total) {
            (_, None) => return Err(LearnError::Data("there are no training rows".into())),
            (_, Some(KMeansPartial::Error(message))) => return Err(LearnError::Data(message)),
            (KMeansPhase::SampleCandidates, Some(KMeansPartial::Candidates(sample))) => {
                if state.candidates.is_empty() {
                    self.initialize(state, &sample)?;
                }
                if let Some(centers) = self.initial_centers.clone() {
                    state.runs = vec![KMeansRun { centers, sse: 0.0, sizes: Vec::new() }];
                    state.phase = KMeansPhase::Iterate;
                    return Ok(AlgorithmProgress::Continue);
                }
                state.candidates.push(sample.reservoir.into_points());
                if state.candidates.len() > SAMPLING_ROUNDS {
                    state.phase = KMeansPhase::WeightCandidates;
                }
            }
            (KMeansPhase::WeightCandidates, Some(KMeansPartial::CandidateWeights(weights, sums))) => {
                // A sampled row is noisy and biased toward outliers, so the mean of the rows nearest to it represents
                // them better.
                let (mut points, width) = (state.candidates.concat(), self.schema.width());
                move_to_means(&mut points, &sums, &weights, width);
                let center_sets = choose_initial_centers(&points, &weights, width, self.k, self.starts, self.seed);
                let center_sets = center_sets.ok_or_else(|| {
                    let distinct = weights.iter().filter(|weight| **weight > 0.0).count();
                    LearnError::param(
                        "k",
                        format!(
                            "the training rows have only {distinct} distinct points, fewer than the {} clusters requested",
                            self.k
                        ),
                    )
                })?;
                let new_run = |centers: Vec<f64>| KMeansRun { centers, sse: 0.0, sizes: Vec::new() };
                state.runs = center_sets.into_iter().map(new_run).collect();
                state.phase = KMeansPhase::Iterate;
            }
            (KMeansPhase::Iterate | KMeansPhase::RepeatIteration, Some(KMeansPartial::Assign(assignments))) => {
                let has_empty_cluster = assignments.iter().any(|assignment| assignment.weights.contains(&0.0));
                if has_empty_cluster && state.assignment_detail() == AssignmentDetail::Sums {
                    state.phase = KMeansPhase::RepeatIteration;
                    return Ok(AlgorithmProgress::Continue);
                }
                let starts = state.runs.iter_mut().zip(assignments);
                let max_shift = starts.map(|(run, assignment)| self.update_centers(run, assignment)).fold(0.0, f64::max);
                state.iterations += 1;
                if state.iterations == SHARED_ITERATIONS {
                    state.runs.sort_by(|a, b| a.sse.total_cmp(&b.sse));
                    state.runs.truncate(1);
                }
                state.converged = max_shift <= self.tolerance * state.variance;
                let is_last = state.converged || state.iterations >= self.max_iterations;
                state.phase = if is_last { KMeansPhase::FinalAssignment } else { KMeansPhase::Iterate };
            }
            (KMeansPhase::FinalAssignment, Some(KMeansPartial::Assign(assignments))) => {
                for (run, assignment) in state.runs.iter_mut().zip(assignments) {
                    (run.sse, run.sizes) = (assignment.sse, assignment.weights);
                }
                state.runs.sort_by(|a, b| a.sse.total_cmp(&b.sse));
                return Ok(AlgorithmProgress::Done);
            }
            _ => return Err(LearnError::Data("partial result does not match the current step".into())),
        }
        Ok(AlgorithmProgress::Continue)
    }

    fn report(&self, state: &KMeansState) -> Vec<ProgressMetric> {
        // An iteration reports its loss once, after the repeated step.
        if state.phase == KMeansPhase::RepeatIteration {
            return Vec::new();
        }
        let best = state.runs.iter().filter(|run| !run.sizes.is_empty()).map(|run| run.sse).min_by(f64::total_cmp);
        best.map(|sse| ProgressMetric { name: "loss".into(), value: sse / state.total_weight }).into_iter().collect()
    }

    fn finish(&self, mut state: KMeansState) -> Result<Self::Output, LearnError> {
        if state.runs.is_empty() {
            return Err(LearnError::Data("training has not started".into()));
        }
        let best = state.runs.swap_remove(0);
        if !best.sse.is_finite() || best.centers.iter().any(|x| !x.is_finite()) {
            return Err(LearnError::Data("the sum of the distances overflows: scale the features down".into()));
        }
        let mut clusters: Vec<(f64, &[f64])> =
            best.sizes.iter().copied().zip(best.centers.chunks_exact(self.schema.width())).collect();
        clusters.sort_by(|a, b| b.0.total_cmp(&a.0));
        let mut warnings = Vec::new();
        match clusters.iter().filter(|(size, _)| *size == 0.0).count() {
            0 => {}
            empty_count => warnings.push(format!("{empty_count} of {} clusters have no training rows; decrease `k`", self.k)),
        }
        if !state.converged {
            warnings.push(format!("k-means did not converge after {} iterations; increase `max_iterations`", state.iterations));
        }
        let centers = clusters.into_iter().map(|(_, center)| center.to_vec()).collect();
        Ok(FitResult {
            mean_contributions: Vec::new(),
            model: TaggedModel(ClusterModel { centers }),
            iterations: state.iterations,
            converged: state.converged,
            loss: Some(best.sse / state.total_weight),
            warnings,
        })
    }
}

#[cfg(test)]
mod tests;
