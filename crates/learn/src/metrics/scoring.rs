//! Score sources for evaluation. [`EvaluationScorer`] obtains a shard's scores from a model or from columns, and
//! selects those that a worker caches between the steps of the metrics computation.

use std::ops::Range;

use serde::Deserialize;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_statistics::numeric_values;
use sheaf_model_spec::task::PredictionTask;

use crate::model::Model;

/// The number of classes that are ranked at a time. A worker caches the scores of these classes.
pub(super) const CLASSES_PER_GROUP: usize = 16;
/// The maximum number of scores computed in one batch.
const SCORES_PER_BATCH: usize = 1 << 19;

/// The names of the score columns: a single one, or one per class.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum ScoreColumnNames {
    One(String),
    Many(Vec<String>),
}

/// The origin of the scores.
enum ScoreSource {
    Model(Box<dyn ModelScorer>),
    /// Numeric columns of the shards.
    Columns(Vec<usize>),
}

/// For each data split, true if it is evaluated.
pub(super) type SplitSelection = [bool; DataSplit::ALL.len()];

/// Parses the names of data splits. An empty list selects all splits.
pub(super) fn parse_splits(names: &[String]) -> Result<SplitSelection, LearnError> {
    let mut out = [names.is_empty(); DataSplit::ALL.len()];
    for name in names {
        // `segments` is the external name of the parameter that lists the data splits.
        let unknown_split_error = || invalid_param("segments", format!("unknown split `{name}`; use train, validation or test"));
        out[DataSplit::from_name(name).ok_or_else(unknown_split_error)? as usize] = true;
    }
    Ok(out)
}

/// Produces the scores of the rows to evaluate.
pub(super) struct EvaluationScorer {
    source: ScoreSource,
    schema: EncodedSchema,
    /// The data splits whose rows are scored.
    pub splits: SplitSelection,
    /// The number of scores per row: one, or one probability per class.
    pub outputs: usize,
    /// The level of the prediction intervals, if there are any. Without a model, their bounds follow the score column.
    pub interval_level: Option<f64>,
}

/// The cached scores of a shard for the group of classes that begins at `first_class`, stored class by class.
pub(super) struct CachedScores {
    pub first_class: usize,
    pub scores: Vec<f64>,
}

impl EvaluationScorer {
    /// Creates a scorer from either a model or score columns.
    pub fn new(
        spec: &ProgramSpec,
        task: PredictionTask,
        model: Option<&Model>,
        columns: Option<&ScoreColumnNames>,
        splits: SplitSelection,
    ) -> Result<Self, LearnError> {
        let schema = spec.schema.clone();
        let (source, outputs) = match (model, columns) {
            (Some(model), None) => {
                if model.task() != task {
                    let (task, model_task) = (task.name(), model.task().name());
                    return Err(invalid_param("task", format!("the model's task is {model_task}, not {task}")));
                }
                (ScoreSource::Model(model.create_scorer(&schema)), model.output_count(&schema))
            }
            (None, Some(names)) => {
                let columns = column_indices(names, &schema)?;
                let outputs = columns.len();
                (ScoreSource::Columns(columns), outputs)
            }
            _ => return Err(invalid_param("model", "specify either `model` or `scores`".into())),
        };
        match (task == PredictionTask::Multiclass, outputs) {
            (false, 1) | (true, 2..) => {
                Ok(Self { source, schema, splits, outputs, interval_level: model.and_then(Model::interval_level) })
            }
            (false, _) => Err(invalid_param("scores", format!("task {} requires exactly one score column", task.name()))),
            (true, _) => {
                Err(invalid_param("scores", "task multiclass requires at least two score columns, one per class".into()))
            }
        }
    }

    /// Creates a scorer that reads the scores of all splits from the first `outputs` columns.
    pub fn from_leading_columns(outputs: usize) -> Self {
        let source = ScoreSource::Columns((0..outputs).collect());
        Self { source, schema: EncodedSchema::default(), splits: [true; DataSplit::ALL.len()], outputs, interval_level: None }
    }

    /// Returns the model, unless the scores are columns.
    pub fn model(&self) -> Option<&dyn ModelScorer> {
        if let ScoreSource::Model(model) = &self.source { Some(model.as_ref()) } else { None }
    }

    /// Returns the lower and upper bounds of some rows' prediction intervals, given their scores.
    pub fn compute_bounds(&self, shard: &EncodedShard, rows: Range<usize>, scores: &[f64]) -> Option<[Vec<f64>; 2]> {
        let read_column = |index: usize| Some(numeric_values(shard.columns.get(index)?, rows.clone())?.into_owned());
        match &self.source {
            ScoreSource::Model(model) => model.predict_bounds(shard, rows.clone(), scores),
            ScoreSource::Columns(_) => Some([read_column(1)?, read_column(2)?]),
        }
    }

    /// Returns the group of classes that begins at `first_class` and is ranked together.
    pub fn class_group(&self, first_class: usize) -> Range<usize> {
        first_class..self.outputs.min(first_class + CLASSES_PER_GROUP)
    }

    /// Returns the class names from the schema, or the class indices if the schema has none that fit.
    pub fn class_names(&self) -> Vec<String> {
        // A binary model has one score but two classes.
        let classes = self.outputs.max(2);
        match self.schema.classes.len() == classes {
            true => self.schema.classes.clone(),
            false => (0..classes).map(|class| class.to_string()).collect(),
        }
    }

    /// Returns the row ranges of a shard to score, with adjacent ranges merged.
    fn scored_ranges(&self, shard: &EncodedShard) -> Vec<Range<usize>> {
        let mut out: Vec<Range<usize>> = Vec::new();
        for rows in DataSplit::ALL.into_iter().filter(|split| self.splits[*split as usize]).map(|s| shard.range(s)) {
            match out.last_mut().filter(|last| last.end == rows.start) {
                Some(last) => last.end = rows.end,
                None => out.push(rows),
            }
        }
        out
    }

    /// Calls `visit` with the index and scores of every scored row of a shard. Returns `None` if a score column is not
    /// numeric or the shard does not match the model's schema.
    pub fn for_each_row(&self, shard: &EncodedShard, mut visit: impl FnMut(usize, &[f64])) -> Option<()> {
        let batch_rows = (SCORES_PER_BATCH / self.outputs).max(1);
        for rows in self.scored_ranges(shard) {
            for first_row in rows.clone().step_by(batch_rows) {
                let scores = self.scores(shard, first_row..rows.end.min(first_row + batch_rows))?;
                scores.chunks_exact(self.outputs).enumerate().for_each(|(i, row)| visit(first_row + i, row));
            }
        }
        Some(())
    }

    /// Computes the scores that a worker caches for a shard: those of one group of classes, with NaN for rows that are
    /// not evaluated. The scores are empty if the shard cannot be scored.
    pub fn compute_cached_scores(&self, shard: &EncodedShard, first_class: usize) -> CachedScores {
        if self.outputs == 1 {
            return CachedScores { first_class, scores: self.score_single_output(shard).unwrap_or_default() };
        }
        let group = self.class_group(first_class);
        let mut scores = vec![f64::NAN; group.len() * shard.rows];
        let outcome = self.for_each_row(shard, |row, row_scores| {
            row_scores[group.clone()].iter().enumerate().for_each(|(c, score)| scores[c * shard.rows + row] = *score);
        });
        CachedScores { first_class, scores: outcome.map(|()| scores).unwrap_or_default() }
    }

    /// Computes the scores of a shard with one score per row.
    fn score_single_output(&self, shard: &EncodedShard) -> Option<Vec<f64>> {
        let ranges = self.scored_ranges(shard);
        if ranges.first() == Some(&(0..shard.rows)) {
            return self.scores(shard, 0..shard.rows);
        }
        let mut out = vec![f64::NAN; shard.rows];
        for rows in ranges {
            out[rows.clone()].copy_from_slice(&self.scores(shard, rows)?);
        }
        Some(out)
    }

    /// Returns the scores of a range of rows, in row-major order.
    fn scores(&self, shard: &EncodedShard, rows: Range<usize>) -> Option<Vec<f64>> {
        match &self.source {
            ScoreSource::Model(model) => self.matches_schema(shard).then(|| model.predict(shard, rows)),
            ScoreSource::Columns(indices) => {
                let column = |index: &usize| shard.columns.get(*index).and_then(|c| numeric_values(c, rows.clone()));
                let columns = indices.iter().map(column).collect::<Option<Vec<_>>>()?;
                if let [only_column] = &columns[..] {
                    return Some(only_column.to_vec());
                }
                Some((0..rows.len()).flat_map(|row| columns.iter().map(move |c| c[row])).collect())
            }
        }
    }

    fn matches_schema(&self, shard: &EncodedShard) -> bool {
        let offsets_match = shard.offset.as_ref().is_none_or(|o| o.len() == shard.rows);
        offsets_match && DesignMatrix::accepts(&self.schema, shard)
    }
}

/// Returns the indices of the named columns in the schema.
fn column_indices(names: &ScoreColumnNames, schema: &EncodedSchema) -> Result<Vec<usize>, LearnError> {
    let names = match names {
        ScoreColumnNames::One(name) => std::slice::from_ref(name),
        ScoreColumnNames::Many(names) => names,
    };
    let index_of = |name: &String| {
        let index = schema.features.iter().position(|f| f.name == *name);
        index.ok_or_else(|| invalid_param("scores", format!("there is no column `{name}`")))
    };
    names.iter().map(index_of).collect()
}

/// Creates the error for an invalid parameter.
pub(super) fn invalid_param(name: &str, message: String) -> LearnError {
    LearnError::param(name, message)
}
