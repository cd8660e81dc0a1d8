//! Assessment cases: builds the rows of each case from a shard by scoring, slicing, resampling or shuffling.
//!
//! The metrics of these rows are computed in `waves`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Assessment, NAME, Values};
use crate::algorithm::LearnError;
use crate::explain::sample::Sample;
use crate::kernels::{Design, Level};
use crate::metrics::formula::Total;
use crate::model::{Model, Score, Task};
use crate::philox::Stream;
use crate::query::runs;
use crate::shard::{Column, EncodedShard, Schema};

/// The maximum number of slices of one column or combination of columns.
pub const MOST_SLICES: usize = 2_000;

/// The cumulative distribution function of Poisson(1) at 0, 1, 2 and so on, scaled by 2³².
const POISSON: [u32; 12] = {
    let (mut out, mut term, mut sum, mut k) = ([0; 12], 1.0 / std::f64::consts::E, 0.0, 0);
    while k < out.len() {
        sum += term;
        out[k] = (sum * 4_294_967_296.0) as u32;
        k += 1;
        term /= k as f64;
    }
    out
};

/// One evaluation within an assessment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Case {
    Model(usize),
    Slice(usize, Values),
    Replicate(u32),
    Shuffled { feature: usize, repeat: u32 },
}

impl Case {
    /// Returns the index of the model that this case evaluates.
    pub fn model(&self) -> usize {
        if let Case::Model(model) = self { *model } else { 0 }
    }
}

/// Builds the rows of each case.
pub(super) struct Cases {
    /// The assessment parameters, without the models and donor rows.
    pub asked: Assessment,
    /// The names of all columns.
    pub names: Vec<String>,
    /// The decision threshold of each model.
    pub cuts: Vec<f64>,
    /// The number of score columns.
    pub outputs: usize,
    /// Empty if the metrics are computed directly from the feature columns (clustering or precomputed scores).
    models: Vec<Box<dyn Score>>,
    features: Schema,
    donors: EncodedShard,
}

/// Data that the cases of one shard share, computed on first use.
#[derive(Default)]
pub(super) struct Common {
    scored: Option<EncodedShard>,
    /// The row indices in ascending order of score, so that replicates need not sort them again.
    order: Option<Vec<usize>>,
    slices: BTreeMap<usize, BTreeMap<Values, Vec<usize>>>,
}

impl Common {
    pub fn bytes(&self) -> usize {
        let lists = self.slices.len() + usize::from(self.order.is_some());
        self.scored.as_ref().map_or(0, |scored| scored.bytes() + lists * scored.rows * size_of::<usize>())
    }
}

impl Cases {
    pub fn new(asked: &Assessment, all: &Schema, features: &Schema, level: Level) -> Result<Self, LearnError> {
        let mut columns = asked.slices.iter().flatten().chain(asked.measures.terms.iter().flatten()).chain(&asked.lots);
        let draws = asked.replicates > 0 || asked.repeats > 0;
        if columns.any(|at| *at >= all.features.len()) || asked.features > all.features.len() || (draws && asked.lots.is_none()) {
            return Err(LearnError::param(NAME, "a required column is missing from the rows"));
        }
        let scoring = if asked.task == Task::Cluster { &[][..] } else { &asked.models };
        Ok(Self {
            names: all.features.iter().map(|feature| feature.name.clone()).collect(),
            cuts: if asked.models.is_empty() { vec![asked.cut] } else { asked.models.iter().map(Model::cut).collect() },
            outputs: scoring.first().map_or(asked.features, |model| model.outputs(features)),
            models: scoring.iter().map(|model| model.kind().open(level, features)).collect(),
            features: features.clone(),
            donors: asked.donors.shard(features),
            asked: Assessment { models: Vec::new(), donors: Sample::default(), ..asked.clone() },
        })
    }

    /// Returns true if the shard has the expected columns.
    pub fn fits(&self, shard: &EncodedShard) -> bool {
        let roles = [&shard.target, &shard.weight, &shard.offset].into_iter().flatten();
        shard.columns.len() == self.names.len()
            && roles.into_iter().all(|values| values.len() == shard.rows)
            && Design::new(&self.features, &self.features_of(shard), 0..shard.rows).is_ok()
    }

    /// Returns all cases except the slices, which depend on the data.
    pub fn whole(&self) -> impl Iterator<Item = Case> {
        let repeats = if self.donors.rows > 0 { self.asked.repeats } else { 0 };
        let shuffled =
            (0..self.asked.features).flat_map(move |feature| (0..repeats).map(move |repeat| Case::Shuffled { feature, repeat }));
        (0..self.cuts.len()).map(Case::Model).chain((0..self.asked.replicates).map(Case::Replicate)).chain(shuffled)
    }

    /// Returns the row indices of each slice of a slicing.
    pub fn slices(&self, slicing: usize, rows: &EncodedShard) -> BTreeMap<Values, Vec<usize>> {
        let text = |column: usize, row: usize| match &rows.columns[column] {
            Column::Bytes { codes, values } => values.get(codes[row] as usize).map(|value| &**value),
            _ => None,
        };
        let mut found: BTreeMap<Vec<Option<&[u8]>>, Vec<usize>> = BTreeMap::new();
        for row in 0..rows.rows {
            found.entry(self.asked.slices[slicing].iter().map(|column| text(*column, row)).collect()).or_default().push(row);
        }
        let owned = |value: Option<&[u8]>| value.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        found.into_iter().map(|(values, rows)| (values.into_iter().map(owned).collect(), rows)).collect()
    }

    /// Returns the scored rows of a case and the totals of the custom metric terms. `rows` holds the shard's rows of
    /// the evaluated split.
    pub fn make(&self, case: &Case, rows: &EncodedShard, common: &mut Common) -> (EncodedShard, Vec<Option<Total>>) {
        let scored = match case {
            Case::Model(model @ 1..) => self.scored(*model, self.features_of(rows)),
            Case::Shuffled { feature, repeat } => return (self.scored(0, self.shuffled(rows, *feature, *repeat)), Vec::new()),
            _ => common.scored.get_or_insert_with(|| self.scored(0, self.features_of(rows))).clone(),
        };
        let (chosen, queries) = match case {
            Case::Slice(slicing, values) => {
                let slices = common.slices.entry(*slicing).or_insert_with(|| self.slices(*slicing, rows));
                (slices.get(values).cloned().unwrap_or_default(), None)
            }
            Case::Replicate(replicate) => self.drawn(rows, *replicate, common.order.get_or_insert_with(|| by_score(&scored))),
            _ => {
                let totals = self.totals(case, rows, &scored, 0..rows.rows);
                return (scored, totals);
            }
        };
        let mut picked = scored.picked(&chosen, self.asked.segment);
        picked.query = queries.map(Into::into).or(picked.query);
        (picked, self.totals(case, rows, &scored, chosen.iter().copied()))
    }

    fn features_of(&self, rows: &EncodedShard) -> EncodedShard {
        rows.with_columns(rows.columns[..self.asked.features].to_vec())
    }

    /// Replaces the feature columns with the scores of a model.
    fn scored(&self, model: usize, features: EncodedShard) -> EncodedShard {
        let Some(model) = self.models.get(model) else { return features };
        let scores = model.predict(&features, 0..features.rows);
        let of = |output: usize| Column::F64(scores.iter().skip(output).step_by(self.outputs).copied().collect());
        let columns = if self.outputs == 1 { vec![Column::F64(scores.into())] } else { (0..self.outputs).map(of).collect() };
        EncodedShard { columns, offset: None, ..features }
    }

    fn lot(&self, rows: &EncodedShard, row: usize) -> u128 {
        u128::from(self.asked.lots.and_then(|lots| rows.columns[lots].number(row)).unwrap_or_default() as u64)
    }

    /// Returns the feature columns, with the values of `feature` replaced by those of random donor rows.
    fn shuffled(&self, rows: &EncodedShard, feature: usize, repeat: u32) -> EncodedShard {
        let stream = Stream::new(self.asked.seed, "shuffle", feature as u64, u64::from(repeat));
        let donor = |row: usize| (stream.bits(self.lot(rows, row)) % self.donors.rows as u64) as usize;
        let mut features = self.features_of(rows);
        features.columns[feature] = self.donors.columns[feature].picked(&(0..rows.rows).map(donor).collect::<Vec<_>>());
        features
    }

    /// Returns the row indices of a bootstrap replicate. For ranking, entire query groups are sampled, and the second
    /// result gives each copy its own query id.
    fn drawn(&self, rows: &EncodedShard, replicate: u32, order: &[usize]) -> (Vec<usize>, Option<Vec<u32>>) {
        let stream = Stream::new(self.asked.seed, "bootstrap", u64::from(replicate), 0);
        let times = |row: usize| {
            let bits = stream.block(self.lot(rows, row))[0];
            POISSON.iter().filter(|below| bits >= **below).count()
        };
        let Some(query) = rows.query.as_ref().filter(|_| self.asked.task == Task::Ranking) else {
            return (order.iter().flat_map(|row| std::iter::repeat_n(*row, times(*row))).collect(), None);
        };
        let copies = runs(query, 0..rows.rows).flat_map(|run| std::iter::repeat_n(run.clone(), times(run.start)));
        let (chosen, numbers) = (0_u32..).zip(copies).flat_map(|(number, run)| run.map(move |row| (row, number))).unzip();
        (chosen, Some(numbers))
    }

    /// Sums each custom metric term over the `chosen` rows, using the column that matches each row's predicted class.
    fn totals(
        &self,
        case: &Case,
        rows: &EncodedShard,
        scored: &EncodedShard,
        chosen: impl Iterator<Item = usize> + Clone,
    ) -> Vec<Option<Total>> {
        let cut = self.cuts[case.model()];
        let of = |columns: &[usize; 2]| {
            let mut total = Total::default();
            for row in chosen.clone() {
                let column = &rows.columns[columns[usize::from(first_score(scored, row) >= cut)]];
                total.add(column.number(row).unwrap_or(f64::NAN));
            }
            Some(total)
        };
        self.asked.measures.terms.iter().map(of).collect()
    }
}

fn first_score(scored: &EncodedShard, row: usize) -> f64 {
    scored.columns.first().and_then(|scores| scores.number(row)).unwrap_or_default()
}

fn by_score(scored: &EncodedShard) -> Vec<usize> {
    let mut order: Vec<usize> = (0..scored.rows).collect();
    order.sort_by(|a, b| first_score(scored, *a).total_cmp(&first_score(scored, *b)));
    order
}
