//! `scores`: the rows of two classes by their probability, in one pass. Every distinct probability has a cell of its own while they are
//! few; beyond that neighbours share one. Those of several folds merge.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::algorithm::{LearnError, Merge};
use crate::kernels::Design;
use crate::metrics::formula::Total;
use crate::model::{Model, Score, Task};
use crate::program::{Erased, Program, ProgramSpec};
use crate::shard::{EncodedShard, Schema, Segment};
use crate::statistics::order::key;
use crate::statistics::{Once, Runs, SinglePass, merge_runs, params, runs_of_sorted};

/// Name in the registry.
pub const NAME: &str = "scores";
/// Most cells.
const MOST_CELLS: usize = 1 << 14;

/// Rows whose probabilities are the same or near.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Cell {
    pub least: f64,
    pub most: f64,
    pub positive: f64,
    pub negative: f64,
    /// Each term if these rows are predicted negative, and if positive.
    pub terms: Vec<[Total; 2]>,
}

impl AddAssign for Cell {
    fn add_assign(&mut self, other: Self) {
        (self.least, self.most) = (self.least.min(other.least), self.most.max(other.most));
        self.positive += other.positive;
        self.negative += other.negative;
        self.terms.iter_mut().flatten().zip(other.terms.into_iter().flatten()).for_each(|(left, right)| left.merge(right));
    }
}

/// The result of `scores`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Scores {
    /// Rows that were met.
    pub rows: u64,
    /// Those without probability, class or weight.
    unfit: u64,
    /// Last bits of the odds that do not tell cells apart. Odds are as fine near 1 as near 0.
    dropped: u32,
    cells: Runs<u64, Cell>,
}

impl Scores {
    /// By rising probability.
    pub(super) fn cells(&self) -> impl DoubleEndedIterator<Item = &Cell> {
        self.cells.iter().map(|(_, cell)| cell)
    }

    /// Weights of the positive and the negative rows; both classes must have some.
    pub(super) fn classes(&self) -> Result<(f64, f64), LearnError> {
        let (positive, negative) = self.cells().fold((0.0, 0.0), |(yes, no), cell| (yes + cell.positive, no + cell.negative));
        if positive > 0.0 && negative > 0.0 {
            return Ok((positive, negative));
        }
        let rows = self.rows;
        Err(LearnError::Data(format!(
            "the {rows} validation rows are not of both classes: take more, or `split: {{by: stratified}}`"
        )))
    }

    fn drop_bits(&mut self, bits: u32) {
        if bits > 0 {
            self.dropped += bits;
            self.cells = runs_of_sorted(std::mem::take(&mut self.cells).into_iter().map(|(key, cell)| (key >> bits, cell)));
        }
    }

    fn bound(&mut self) {
        let is_enough = |bits: &u32| self.cells.chunk_by(|a, b| a.0 >> bits == b.0 >> bits).count() <= MOST_CELLS;
        self.drop_bits((0..u64::BITS).find(is_enough).unwrap_or(0));
    }
}

impl Merge for Scores {
    fn merge(&mut self, mut right: Self) {
        self.drop_bits(right.dropped.saturating_sub(self.dropped));
        right.drop_bits(self.dropped - right.dropped);
        self.rows += right.rows;
        self.unfit += right.unfit;
        merge_runs(&mut self.cells, right.cells);
        self.bound();
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    model: Model,
    features: usize,
    terms: Vec<[usize; 2]>,
}

struct Pass {
    model: Box<dyn Score>,
    features: Schema,
    terms: Vec<[usize; 2]>,
}

impl SinglePass for Pass {
    type Partial = Scores;
    type Output = Scores;

    fn leaf(&self, shard: &EncodedShard) -> Option<Scores> {
        let rows = Some(shard.range(Segment::Validation)).filter(|rows| !rows.is_empty())?;
        let mut out = Scores { rows: rows.len() as u64, unfit: rows.len() as u64, ..Scores::default() };
        let features = shard.with_columns(shard.columns.iter().take(self.features.features.len()).cloned().collect());
        let (Some(target), Ok(_)) = (&shard.target, Design::new(&self.features, &features, rows.clone())) else {
            return Some(out);
        };
        let cell = |(row, score): (usize, f64)| {
            let (class, weight) = (target[row], shard.weight.as_ref().map_or(1.0, |weights| weights[row]));
            let term = |column: usize| {
                let mut total = Total::default();
                total.add(shard.columns.get(column).and_then(|column| column.number(row)).unwrap_or(f64::NAN));
                total
            };
            let terms = self.terms.iter().map(|columns| columns.map(term)).collect();
            let cell = Cell { least: score, most: score, positive: class * weight, negative: (1.0 - class) * weight, terms };
            let fits = (0.0..=1.0).contains(&score) && (class == 0.0 || class == 1.0) && weight >= 0.0;
            fits.then(|| (key(score / (1.0 - score)), cell))
        };
        let mut cells: Vec<(u64, Cell)> = rows.clone().zip(self.model.predict(&features, rows)).filter_map(cell).collect();
        out.unfit -= cells.len() as u64;
        cells.sort_by_key(|(key, _)| *key);
        out.cells = runs_of_sorted(cells);
        out.bound();
        Some(out)
    }

    fn result(&self, total: Option<Scores>) -> Result<Scores, LearnError> {
        let total = total.unwrap_or_default();
        if total.unfit > 0 {
            let rows = total.unfit;
            return Err(LearnError::Data(format!(
                "{rows} validation rows have no probability, class or weight: impute missing features"
            )));
        }
        let is_finite =
            |cell: &Cell| (cell.positive + cell.negative).is_finite() && cell.terms.iter().flatten().all(Total::is_finite);
        if !total.cells().all(is_finite) {
            return Err(LearnError::Data("a weight or a measure of validation rows is infinite: divide by NULLIF(…, 0)".into()));
        }
        Ok(total)
    }
}

/// `scores` of the validation rows with its parameters checked: `model` (as JSON), how many of the first columns are its `features`, and
/// the columns of `terms` ([`crate::metrics::formula::Measures`]).
///
/// # Errors
/// The model is not one of two classes over these features.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn Program>, LearnError> {
    let Params { model, features, terms } = params(spec)?;
    let features = Schema { features: spec.schema.features.iter().take(features).cloned().collect(), ..spec.schema.clone() };
    model.check(&features)?;
    if model.task() != Task::Binary {
        return Err(LearnError::param(NAME, "it needs a model of two classes"));
    }
    Ok(Box::new(Erased(Once(Pass { model: model.open(&features), features, terms }))))
}
