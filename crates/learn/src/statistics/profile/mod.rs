//! `profile`: what the training rows look like, kept with a model so that later rows can be compared with them. Moments
//! and missing values count every row; what needs values in order comes from all rows where that is little, else from
//! rows drawn by counter. Columns go in groups, a step each, so that a partial stays bounded.

mod column;
mod distinct;
mod draw;
mod exchange;
mod summary;

use serde::{Deserialize, Serialize};

pub use column::{is_long, shortened};
pub use draw::{Draw, SAMPLE};

use column::{Part, described};
pub(crate) use summary::{of_runs, runs_of};

use super::moments::{Moments, MomentsOutput, MomentsPass};
use super::vocabulary::VocabularyValue;
use super::{PerColumn, PerSegment, Runs, SinglePass, names, params};
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::drift::Spread;
use crate::kernels::Level;
use crate::program::reduce_scatter::ErasedReduceScatter;
use crate::program::{Erased, Program, ProgramSpec};
use crate::shard::{EncodedShard, Segment};

/// Distinct values up to which a column is known exactly, however many rows it has.
pub const FEW: usize = 256;
/// Probabilities of [`NumberProfile::quantiles`]: twenty bins of equal share, and the tails.
pub const PROBABILITIES: [f64; 21] =
    [0.01, 0.05, 0.1, 0.15, 0.2, 0.25, 0.3, 0.35, 0.4, 0.45, 0.5, 0.55, 0.6, 0.65, 0.7, 0.75, 0.8, 0.85, 0.9, 0.95, 0.99];
/// Columns of a step.
const COLUMNS: usize = 64;
/// Frequent values that are listed: of a column, of all columns together, and of a column at least.
const TOP: usize = 50;
const TOP_OF_ALL: usize = 100_000;
const LEAST_TOP: usize = 5;

/// The result of `profile`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ProfileOutput {
    /// Moments of the numeric columns by segment.
    #[serde(flatten)]
    pub moments: MomentsOutput,
    /// Columns over the training rows, in schema order; those that are neither numbers nor text are absent.
    #[serde(default)]
    pub columns: Vec<ColumnProfile>,
}

/// What is known of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnProfile {
    /// Column name.
    pub name: String,
    /// Type of the column, where whoever asked has said it.
    #[serde(rename = "type", default, skip_serializing_if = "String::is_empty")]
    pub data_type: String,
    /// Rows.
    pub rows: u64,
    /// Rows with null or NaN.
    pub missing: u64,
    /// Different values; infinite ones are left out here and below. Where `exact` is false an estimate, off by 3 % as a rule.
    pub distinct: u64,
    /// Whether `distinct`, `top` and what [`NumberProfile`] takes from `sampled` rows are those of all rows: the column has
    /// at most [`FEW`] different values, or no more rows than are drawn.
    pub exact: bool,
    /// Rows with a value from which `top` and the quantiles come: all, or those that were drawn.
    pub sampled: u64,
    /// The most frequent values, the first one most; of equally frequent ones the smaller first. A value's share is its rows
    /// divided by `sampled`. Where not all are listed, those of a single row are left out.
    pub top: Vec<Frequent>,
    /// More of columns of numbers; booleans are 0 and 1, dates days and timestamps nanoseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numbers: Option<NumberProfile>,
    /// Where the `sampled` values lie, for comparing later rows with them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<Spread>,
}

/// A value and how often it was met among the `sampled` rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Frequent {
    /// The value.
    pub value: Value,
    /// Rows that have it.
    pub rows: u64,
}

/// A value of a column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Value {
    /// A number.
    Number(f64),
    /// A text; one of more than 64 bytes is its beginning, `…` and 16 digits that tell it from others.
    Text(VocabularyValue),
}

/// What is known of numbers: of finite ones, but for `infinite`. A value that does not fit into an f64 is null.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NumberProfile {
    /// Rows with an infinity.
    pub infinite: u64,
    /// Rows with 0.
    pub zeros: u64,
    /// Smallest value.
    pub min: Option<f64>,
    /// Largest value.
    pub max: Option<f64>,
    /// Mean.
    pub mean: Option<f64>,
    /// Variance, ddof 0.
    pub variance: Option<f64>,
    /// Third standardized moment of the `sampled` rows (`scipy.stats.skew`); null for a constant.
    pub skewness: Option<f64>,
    /// Fourth standardized moment of the `sampled` rows less 3 (`scipy.stats.kurtosis`); null for a constant.
    pub kurtosis: Option<f64>,
    /// Quantiles of the `sampled` rows at [`PROBABILITIES`], interpolated as `numpy.quantile`; empty without values.
    pub quantiles: Vec<f64>,
}

/// How many frequent values are listed of each of so many columns.
fn most_listed(columns: usize) -> usize {
    (TOP_OF_ALL / columns.max(1)).clamp(LEAST_TOP, TOP)
}

/// What is known so far, and the first column of the next step.
#[derive(Debug, Serialize, Deserialize)]
struct State {
    moments: PerSegment<PerColumn<Moments>>,
    columns: Vec<ColumnProfile>,
    next: u32,
}

/// Moments, which come with the first step, and the columns of the step over the training rows.
#[derive(Serialize, Deserialize)]
struct Partial {
    moments: Option<PerSegment<PerColumn<Moments>>>,
    columns: PerColumn<Part>,
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        self.moments.merge(right.moments);
        match self.columns.is_empty() {
            true => self.columns = right.columns,
            false => self.columns.merge(right.columns),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    draw: Draw,
}

struct Profile {
    names: Vec<String>,
    moments: MomentsPass,
    draw: Draw,
}

impl Profile {
    /// The columns that a step looks at.
    fn group(&self, first: u32) -> std::ops::Range<usize> {
        first as usize..self.names.len().min(first as usize + COLUMNS)
    }

    /// Describes some columns from their merged parts and their moments over the training rows.
    fn describe_columns(
        &self,
        columns: std::ops::Range<usize>,
        parts: PerColumn<Part>,
        moments: &[Option<Moments>],
    ) -> Vec<ColumnProfile> {
        let (most, edges) = (most_listed(self.names.len()), self.draw.edges_of(self.names.len()));
        let describe = |(at, (name, part)): (usize, (&String, Option<Part>))| {
            Some(described(name, part?, moments.get(at).and_then(Option::as_ref), most, edges))
        };
        self.names[columns].iter().zip(parts).enumerate().filter_map(describe).collect()
    }

    /// Moves on to the next group of columns.
    fn finish_group(&self, state: &mut State) -> Progress {
        let end = self.group(state.next).end;
        state.next = end as u32;
        if end < self.names.len() { Progress::Continue } else { Progress::Done }
    }
}

impl Algorithm for Profile {
    type State = State;
    type Message = u32;
    type Chapter = ();
    type Local = ();
    type Partial = Partial;
    type Output = ProfileOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State { moments: PerSegment::default(), columns: Vec::new(), next: 0 })
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn message(&self, state: &State) -> u32 {
        state.next
    }

    fn partial(&self, first: &u32, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let moments = if *first == 0 { self.moments.leaf(shard) } else { None };
        let (rows, drawn) = (shard.range(Segment::Train), self.draw.rows(shard));
        let columns = match rows.is_empty() {
            true => Vec::new(),
            false => shard.columns[self.group(*first)].iter().map(|c| Part::of(c, rows.clone(), &drawn)).collect(),
        };
        (moments.is_some() || !columns.is_empty()).then_some(Partial { moments, columns })
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        let group = self.group(state.next);
        if let Some(Partial { moments, columns }) = total {
            state.moments.merge(moments.unwrap_or_default());
            let training = exchange::select_training_moments(&state.moments, &group).unwrap_or_default();
            state.columns.extend(self.describe_columns(group, columns, &training));
        }
        Ok(self.finish_group(state))
    }

    fn finish(&self, state: State) -> Result<ProfileOutput, LearnError> {
        Ok(ProfileOutput { moments: self.moments.result(Some(state.moments))?, columns: state.columns })
    }
}

/// `profile` with its parameters checked: `draw` (`seed`, and `rows` of the dataset).
pub fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let Params { draw } = params(spec)?;
    Ok(Box::new(Erased(Profile { names: names(spec), moments: MomentsPass::new(spec, level), draw })))
}
