//! Overlap of held-out rows with training rows: the `overlap` pass compares a model's loss on seen and on unseen ones.
//!
//! A row is seen if a training row has the same features, or for an entity, the same value of that feature. The pass keeps the
//! values whose hashes are below a limit, so its counts are exact for a random sample of the values.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard, NULL};
use sheaf_learn_statistics::row_sketch::mix;
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math;
use sheaf_numeric::partial::MergeablePartial;

use crate::model::Model;

/// The name of the pass in the program registry.
pub const NAME: &str = "overlap";
/// The approximate number of sampled values of each kind, and that of the held-out rows whose ranges are checked.
const SAMPLE_VALUES: u64 = 20_000;
const SAMPLE_ROWS: u64 = 400;
const MIN_PROBABILITY: f64 = 1e-15;

/// The parameters of `overlap`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OverlapSpec {
    /// A regression model or a classifier.
    pub model: Model,
    /// The held-out split.
    pub split: DataSplit,
    /// The number of all rows.
    pub rows: u64,
    /// The number of held-out rows.
    pub held_out_rows: u64,
    /// The index of each feature that may identify an entity, with its number of distinct values.
    pub entities: Vec<(usize, u64)>,
}

/// The losses of some rows: squared errors, or log losses.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct LossSummary {
    /// The number of rows.
    pub rows: u64,
    sum: f64,
    squares: f64,
}

impl LossSummary {
    fn of_row(loss: f64) -> Self {
        // A limit keeps the sums finite.
        let loss = if loss.is_nan() { 0.0 } else { loss.min(1e100) };
        Self { rows: 1, sum: loss, squares: loss * loss }
    }

    fn add(&mut self, other: Self) {
        *self = Self { rows: self.rows + other.rows, sum: self.sum + other.sum, squares: self.squares + other.squares };
    }

    /// Returns the mean, unless there are no rows.
    pub fn mean(self) -> Option<f64> {
        (self.rows > 0).then(|| self.sum / self.rows as f64)
    }

    /// Returns the variance of the mean.
    pub fn variance_of_mean(self) -> f64 {
        self.mean().map_or(0.0, |mean| (self.squares / self.rows as f64 - mean * mean).max(0.0) / self.rows as f64)
    }
}

/// The sampled held-out rows, divided by whether they were seen.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OverlapGroups {
    /// The seen rows.
    pub seen: LossSummary,
    /// The other rows.
    pub unseen: LossSummary,
    /// The seen rows, if their category is replaced by an unknown one. Only a categorical feature has them.
    pub hidden: LossSummary,
    /// The number of matching training rows, summed over the seen rows.
    pub matches: u64,
}

/// The result of `overlap`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OverlapOutput {
    /// The groups by all features, followed by those of each entity.
    pub groups: Vec<OverlapGroups>,
    /// For each feature, the fraction of the sampled held-out rows whose number is outside the range of the training rows.
    pub outside_fractions: Vec<f64>,
}

/// The rows that have one value.
#[derive(Clone, Default, Serialize, Deserialize)]
struct ValueRows {
    training_rows: u64,
    held_out: LossSummary,
    hidden: LossSummary,
}

impl std::ops::AddAssign for ValueRows {
    fn add_assign(&mut self, right: Self) {
        self.training_rows += right.training_rows;
        self.held_out.add(right.held_out);
        self.hidden.add(right.hidden);
    }
}

#[derive(Serialize, Deserialize)]
struct OverlapPartial {
    values: Vec<SortedRuns<u64, ValueRows>>,
    /// For each feature, its least and greatest training value, and its sampled held-out values.
    numbers: Vec<(f64, f64, Vec<f64>)>,
}

impl MergeablePartial for OverlapPartial {
    fn merge(&mut self, right: Self) {
        self.values.iter_mut().zip(right.values).for_each(|(left, right)| merge_runs(left, right));
        for (left, (min, max, sample)) in self.numbers.iter_mut().zip(right.numbers) {
            (left.0, left.1) = (left.0.min(min), left.1.max(max));
            left.2.extend(sample);
        }
    }
}

struct OverlapPass {
    spec: OverlapSpec,
    scorer: Box<dyn ModelScorer>,
}

/// Calls `visit` with the index and the value of each row in a numeric column, and does nothing for another one.
fn for_each_number(column: &EncodedColumn, rows: Range<usize>, mut visit: impl FnMut(usize, f64)) {
    match column {
        EncodedColumn::F32(values) => values.read(rows.clone()).iter().zip(rows).for_each(|(x, row)| visit(row, f64::from(*x))),
        EncodedColumn::F64(values) => values[rows.clone()].iter().zip(rows).for_each(|(x, row)| visit(row, *x)),
        _ => {}
    }
}

fn hash_rows(columns: &[EncodedColumn], rows: usize) -> Vec<u64> {
    let mut hashes = vec![0_u64; rows];
    let mut add = |row: usize, bits: u64| hashes[row] = (hashes[row].rotate_left(23) ^ bits).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for column in columns {
        match column {
            EncodedColumn::Code(codes) => codes.iter().enumerate().for_each(|(row, code)| add(row, u64::from(*code))),
            EncodedColumn::Sparse { .. } | EncodedColumn::Packed { .. } => {
                (0..rows).for_each(|row| column.entries(row).into_iter().for_each(|(index, _)| add(row, u64::from(index) + 1)));
            }
            _ => for_each_number(column, 0..rows, |row, x| {
                add(row, if x.is_nan() { 1 } else { (x + 0.0).to_bits().rotate_left(32) })
            }),
        }
    }
    hashes.into_iter().map(mix).collect()
}

/// Returns the hash up to which a sample has about `size` of `count` values.
fn choose_limit(size: u64, count: u64) -> u64 {
    u64::MAX / count.max(size) * size
}

impl OverlapPass {
    fn compute_losses(&self, shard: &EncodedShard, targets: &[f64]) -> Vec<LossSummary> {
        let rows = shard.range(self.spec.split);
        let predictions = self.scorer.predict(shard, rows.clone());
        let compute = |(outputs, target): (&[f64], &f64)| match self.spec.model.task() {
            PredictionTask::Regression => (outputs[0] - target) * (outputs[0] - target),
            PredictionTask::Binary => -math::ln((if *target > 0.5 { outputs[0] } else { 1.0 - outputs[0] }).max(MIN_PROBABILITY)),
            _ => -math::ln(outputs.get(*target as usize).map_or(0.0, |probability| *probability).max(MIN_PROBABILITY)),
        };
        let outputs = (predictions.len() / rows.len().max(1)).max(1);
        predictions.chunks(outputs).zip(&targets[rows]).map(compute).map(LossSummary::of_row).collect()
    }

    fn sample_values(
        &self,
        shard: &EncodedShard,
        hashes: &[u64],
        count: u64,
        losses: [&[LossSummary]; 2],
    ) -> SortedRuns<u64, ValueRows> {
        let training =
            shard.range(DataSplit::Train).map(|row| (hashes[row], ValueRows { training_rows: 1, ..ValueRows::default() }));
        let held_out = shard.range(self.spec.split).enumerate().map(|(index, row)| {
            let [held_out, hidden] = losses.map(|losses| losses.get(index).copied().unwrap_or_default());
            (hashes[row], ValueRows { training_rows: 0, held_out, hidden })
        });
        let limit = choose_limit(SAMPLE_VALUES, count);
        let mut sampled: Vec<_> = training.chain(held_out).filter(|(hash, _)| *hash <= limit).collect();
        sampled.sort_by_key(|(hash, _)| *hash);
        runs_from_sorted(sampled)
    }
}

impl SinglePass for OverlapPass {
    type Partial = OverlapPartial;
    type Output = OverlapOutput;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.scorer.as_ref()]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<OverlapPartial> {
        let targets = shard.target.as_ref()?;
        let losses = self.compute_losses(shard, targets);
        let row_hashes = hash_rows(&shard.columns, shard.rows);
        let mut values = vec![self.sample_values(shard, &row_hashes, self.spec.rows, [&losses, &[]])];
        for &(feature, count) in &self.spec.entities {
            let mut hashes = hash_rows(&shard.columns[feature..=feature], shard.rows);
            let mut hidden_losses = Vec::new();
            if let EncodedColumn::Code(codes) = &shard.columns[feature] {
                // All unknown categories have one code, so each of those rows counts as a value of its own.
                let unknown = codes.iter().enumerate().filter(|(_, code)| **code == NULL);
                unknown.for_each(|(row, _)| hashes[row] = mix(u64::from(shard.index) << 32 | row as u64));
                let mut hidden = shard.clone();
                hidden.columns[feature] = EncodedColumn::Code(vec![NULL; shard.rows].into());
                hidden_losses = self.compute_losses(&hidden, targets);
            }
            values.push(self.sample_values(shard, &hashes, count, [&losses, &hidden_losses]));
        }

        let limit = choose_limit(SAMPLE_ROWS, self.spec.held_out_rows);
        let sampled_rows: Vec<usize> =
            shard.range(self.spec.split).filter(|row| mix(row_hashes[*row] ^ *row as u64) <= limit).collect();
        let summarize = |column: &EncodedColumn| {
            let (mut min, mut max) = (f64::MAX, f64::MIN);
            for_each_number(column, shard.range(DataSplit::Train), |_, x| {
                (min, max) = (if x < min { x } else { min }, if x > max { x } else { max })
            });
            (min, max, sampled_rows.iter().filter_map(|row| column.number(*row)).collect())
        };
        Some(OverlapPartial { values, numbers: shard.columns.iter().map(summarize).collect() })
    }

    fn finalize(&self, total: Option<OverlapPartial>) -> Result<OverlapOutput, LearnError> {
        let Some(OverlapPartial { values, numbers }) = total else { return Ok(OverlapOutput::default()) };
        let divide = |values: SortedRuns<u64, ValueRows>| {
            let mut groups = OverlapGroups::default();
            for (_, ValueRows { training_rows, held_out, hidden }) in values {
                if training_rows == 0 {
                    groups.unseen.add(held_out);
                } else {
                    groups.seen.add(held_out);
                    groups.hidden.add(hidden);
                    groups.matches += training_rows * held_out.rows;
                }
            }
            groups
        };
        let measure = |(min, max, sample): (f64, f64, Vec<f64>)| {
            sample.iter().filter(|x| **x < min || **x > max).count() as f64 / sample.len().max(1) as f64
        };
        Ok(OverlapOutput {
            groups: values.into_iter().map(divide).collect(),
            outside_fractions: numbers.into_iter().map(measure).collect(),
        })
    }
}

/// Validates the parameters, an [`OverlapSpec`], and builds the pass.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let params: OverlapSpec = parse_params(spec)?;
    params.model.check(&spec.schema)?;
    if params.entities.iter().any(|(feature, _)| *feature >= spec.schema.features.len()) {
        return Err(LearnError::param("entities", "an index is not that of a feature"));
    }
    let scorer = params.model.create_scorer(&spec.schema);
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(OverlapPass { spec: params, scorer }))))
}
