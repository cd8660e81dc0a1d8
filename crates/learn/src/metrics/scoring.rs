//! Score sources for evaluation: obtains a shard's scores from a model or from columns, and selects those that a worker
//! caches.

use std::ops::Range;

use serde::Deserialize;

use crate::algorithm::LearnError;
use crate::kernels::Design;
use crate::model::{Model, Score, Task};
use crate::program::ProgramSpec;
use crate::shard::{EncodedShard, Schema, Segment};
use crate::statistics::numbers;

/// The number of classes that are ranked at a time. A worker caches the scores of these classes.
pub(super) const GROUP: usize = 16;
/// The maximum number of scores computed in one batch.
const BLOCK: usize = 1 << 19;

/// The names of the score columns: a single one, or one per class.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Names {
    One(String),
    Many(Vec<String>),
}

enum Source {
    Model(Box<dyn Score>),
    /// Numeric columns of the shards.
    Columns(Vec<usize>),
}

/// For each data split, true if it is evaluated.
pub(super) type Segments = [bool; Segment::ALL.len()];

/// Parses the names of data splits. An empty list selects all splits.
pub(super) fn segments(names: &[String]) -> Result<Segments, LearnError> {
    let mut out = [names.is_empty(); Segment::ALL.len()];
    for name in names {
        let unknown = || wrong("segments", format!("unknown split `{name}`; use train, validation or test"));
        out[Segment::of_name(name).ok_or_else(unknown)? as usize] = true;
    }
    Ok(out)
}

/// Produces the scores of the rows to evaluate.
pub(super) struct Scoring {
    source: Source,
    schema: Schema,
    /// The data splits whose rows are scored.
    pub segments: Segments,
    /// The number of scores per row: one, or one probability per class.
    pub outputs: usize,
}

/// The cached scores of a shard for the group of classes that begins at `first`, stored class by class.
pub(super) struct Kept {
    pub first: usize,
    pub scores: Vec<f64>,
}

impl Scoring {
    /// Creates a scorer from either a model or score columns.
    pub fn new(
        spec: &ProgramSpec,
        task: Task,
        model: Option<&Model>,
        columns: Option<&Names>,
        segments: Segments,
    ) -> Result<Self, LearnError> {
        let schema = spec.schema.clone();
        let (source, outputs) = match (model, columns) {
            (Some(model), None) => {
                if model.task() != task {
                    let (task, own) = (task.name(), model.task().name());
                    return Err(wrong("task", format!("the model's task is {own}, not {task}")));
                }
                (Source::Model(model.open(&schema)), model.outputs(&schema))
            }
            (None, Some(names)) => {
                let columns = places(names, &schema)?;
                let outputs = columns.len();
                (Source::Columns(columns), outputs)
            }
            _ => return Err(wrong("model", "specify either `model` or `scores`".into())),
        };
        match (task == Task::Multiclass, outputs) {
            (false, 1) | (true, 2..) => Ok(Self { source, schema, segments, outputs }),
            (false, _) => Err(wrong("scores", format!("task {} requires exactly one score column", task.name()))),
            (true, _) => Err(wrong("scores", "task multiclass requires at least two score columns, one per class".into())),
        }
    }

    /// Creates a scorer that reads the scores of all splits from the first `outputs` columns.
    pub fn of_columns(outputs: usize) -> Self {
        let source = Source::Columns((0..outputs).collect());
        Self { source, schema: Schema::default(), segments: [true; Segment::ALL.len()], outputs }
    }

    /// Returns the group of classes that begins at `first` and is ranked together.
    pub fn group(&self, first: usize) -> Range<usize> {
        first..self.outputs.min(first + GROUP)
    }

    /// Returns the class names from the schema, or the class indices if the schema has none that fit.
    pub fn names(&self) -> Vec<String> {
        // A binary model has one score but two classes.
        let classes = self.outputs.max(2);
        match self.schema.classes.len() == classes {
            true => self.schema.classes.clone(),
            false => (0..classes).map(|class| class.to_string()).collect(),
        }
    }

    /// Returns the row ranges of a shard to score, with adjacent ranges merged.
    fn spans(&self, shard: &EncodedShard) -> Vec<Range<usize>> {
        let mut out: Vec<Range<usize>> = Vec::new();
        for rows in Segment::ALL.into_iter().filter(|segment| self.segments[*segment as usize]).map(|s| shard.range(s)) {
            match out.last_mut().filter(|last| last.end == rows.start) {
                Some(last) => last.end = rows.end,
                None => out.push(rows),
            }
        }
        out
    }

    /// Calls `visit` with the index and scores of every scored row of a shard. Returns `None` if a score column is not
    /// numeric or the shard does not match the model's schema.
    pub fn each_row(&self, shard: &EncodedShard, mut with: impl FnMut(usize, &[f64])) -> Option<()> {
        let size = (BLOCK / self.outputs).max(1);
        for rows in self.spans(shard) {
            for first in rows.clone().step_by(size) {
                let scores = self.scores(shard, first..rows.end.min(first + size))?;
                scores.chunks_exact(self.outputs).enumerate().for_each(|(i, row)| with(first + i, row));
            }
        }
        Some(())
    }

    /// Computes the scores that a worker caches for a shard: those of one group of classes, with NaN for rows that are
    /// not evaluated. The scores are empty if the shard cannot be scored.
    pub fn keep(&self, shard: &EncodedShard, first: usize) -> Kept {
        if self.outputs == 1 {
            return Kept { first, scores: self.keep_one(shard).unwrap_or_default() };
        }
        let group = self.group(first);
        let mut scores = vec![f64::NAN; group.len() * shard.rows];
        let done = self.each_row(shard, |row, all| {
            all[group.clone()].iter().enumerate().for_each(|(c, score)| scores[c * shard.rows + row] = *score);
        });
        Kept { first, scores: done.map(|()| scores).unwrap_or_default() }
    }

    /// Computes the scores of a shard with one score per row.
    fn keep_one(&self, shard: &EncodedShard) -> Option<Vec<f64>> {
        let spans = self.spans(shard);
        if spans.first() == Some(&(0..shard.rows)) {
            return self.scores(shard, 0..shard.rows);
        }
        let mut out = vec![f64::NAN; shard.rows];
        for rows in spans {
            out[rows.clone()].copy_from_slice(&self.scores(shard, rows)?);
        }
        Some(out)
    }

    /// Returns the scores of a range of rows, in row-major order.
    fn scores(&self, shard: &EncodedShard, rows: Range<usize>) -> Option<Vec<f64>> {
        match &self.source {
            Source::Model(model) => self.follows_schema(shard).then(|| model.predict(shard, rows)),
            Source::Columns(indices) => {
                let column = |index: &usize| shard.columns.get(*index).and_then(|c| numbers(c, rows.clone()));
                let columns = indices.iter().map(column).collect::<Option<Vec<_>>>()?;
                if let [one] = &columns[..] {
                    return Some(one.to_vec());
                }
                Some((0..rows.len()).flat_map(|row| columns.iter().map(move |c| c[row])).collect())
            }
        }
    }

    fn follows_schema(&self, shard: &EncodedShard) -> bool {
        let offsets = shard.offset.as_ref().is_none_or(|o| o.len() == shard.rows);
        offsets && Design::new(&self.schema, shard, 0..shard.rows).is_ok()
    }
}

/// Returns the indices of the named columns in the schema.
fn places(names: &Names, schema: &Schema) -> Result<Vec<usize>, LearnError> {
    let names = match names {
        Names::One(name) => std::slice::from_ref(name),
        Names::Many(names) => names,
    };
    let place = |name: &String| {
        let found = schema.features.iter().position(|f| f.name == *name);
        found.ok_or_else(|| wrong("scores", format!("there is no column `{name}`")))
    };
    names.iter().map(place).collect()
}

/// Creates the error for an invalid parameter.
pub(super) fn wrong(name: &str, message: String) -> LearnError {
    LearnError::param(name, message)
}
