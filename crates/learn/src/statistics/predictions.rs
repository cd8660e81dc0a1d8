//! Prediction profiles: the `predictions` pass scores a sample of the training rows and profiles each output column in
//! the same format as `profile`.

use serde::{Deserialize, Serialize};

use super::profile::{ColumnProfile, Draw, SAMPLE, Value, of_runs, runs_of};
use super::vocabulary::VocabularyValue;
use super::{Once, Runs, SinglePass, merge_runs, params, runs_of_sorted};
use crate::algorithm::{LearnError, Merge};
use crate::kernels::Design;
use crate::model::{Model, Score, Task, likeliest};
use crate::program::{Erased, Program, ProgramSpec};
use crate::shard::{EncodedShard, Schema, Segment};

/// The maximum total number of scores in the sample. With many classes, fewer rows are sampled.
const SCORES: u64 = 1 << 20;

/// The pass that profiles a model's predictions.
pub(crate) struct Predictions {
    task: Task,
    cut: f64,
    outputs: usize,
    model: Box<dyn Score>,
    schema: Schema,
    draw: Draw,
}

/// The predictions for the sampled rows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Predicted {
    rows: u64,
    /// The number of rows predicted as each class, by class index. Empty for tasks without classes.
    classes: Runs<u32, u64>,
    /// For each output, the number of infinite scores and the counts of the finite scores by sort key.
    scores: Vec<(u64, Runs<u64, u64>)>,
}

impl Merge for Predicted {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        merge_runs(&mut self.classes, right.classes);
        for (left, right) in self.scores.iter_mut().zip(right.scores) {
            left.0 += right.0;
            merge_runs(&mut left.1, right.1);
        }
    }
}

impl Predictions {
    /// Creates the profiler. The model must already have been validated against the schema.
    pub(crate) fn new(model: &Model, schema: Schema, draw: Draw) -> Self {
        Self {
            task: model.task(),
            cut: model.cut(),
            outputs: model.outputs(&schema).max(1),
            model: model.open(&schema),
            schema,
            draw,
        }
    }

    /// Returns the target size of the sample.
    fn most(&self) -> u64 {
        SAMPLE.min(SCORES / self.outputs as u64).max(1)
    }

    fn class_of(&self, scores: &[f64]) -> Option<u32> {
        match (self.task, scores) {
            (Task::Regression | Task::Ranking | Task::Anomaly, _) => None,
            _ if scores.iter().any(|score| score.is_nan()) => None,
            (Task::Binary, scores) => Some(u32::from(scores[0] >= self.cut)),
            (Task::Multiclass, scores) => Some(likeliest(scores) as u32),
            (Task::Cluster, scores) => Some(scores[0] as u32),
        }
    }

    /// Returns the names of the score columns as scoring writes them: `prediction`, or the probability of the positive
    /// class or of each class.
    fn names(&self) -> Vec<String> {
        match self.task {
            Task::Regression | Task::Ranking | Task::Anomaly => vec!["prediction".to_owned()],
            Task::Binary => vec!["probability".to_owned()],
            Task::Multiclass => self.schema.classes.iter().map(|class| format!("probability_{class}")).collect(),
            // The first output is the cluster index, which is profiled as a class instead.
            Task::Cluster => vec![String::new(), "distance".to_owned()],
        }
    }
}

impl SinglePass for Predictions {
    type Partial = Predicted;
    type Output = Vec<ColumnProfile>;

    fn leaf(&self, shard: &EncodedShard) -> Option<Predicted> {
        let rows = self.draw.some(shard, self.most());
        let offsets = shard.offset.as_ref().is_none_or(|offsets| offsets.len() == shard.rows);
        // Skip a shard that does not match the model's schema. Model evaluation reports that error.
        if rows.is_empty() || !offsets || Design::new(&self.schema, shard, 0..shard.rows).is_err() {
            return None;
        }
        let scores = self.model.predict(&shard.picked(&rows, Segment::Train), 0..rows.len());
        let outputs = self.outputs;
        let mut classes: Vec<u32> = scores.chunks_exact(outputs).filter_map(|row| self.class_of(row)).collect();
        classes.sort_unstable();
        let of = |output: usize| {
            let own = || scores.iter().skip(output).step_by(outputs).copied();
            (own().filter(|score| score.is_infinite()).count() as u64, runs_of(own()))
        };
        Some(Predicted {
            rows: rows.len() as u64,
            classes: runs_of_sorted(classes.into_iter().map(|class| (class, 1))),
            scores: (0..outputs).map(of).collect(),
        })
    }

    fn result(&self, total: Option<Predicted>) -> Result<Vec<ColumnProfile>, LearnError> {
        let Some(Predicted { rows, classes, scores }) = total else { return Ok(Vec::new()) };
        let exact = self.draw.rows <= self.most();
        let class = |number: u32| {
            let name = self.schema.classes.get(number as usize).cloned().unwrap_or_else(|| number.to_string());
            Value::Text(VocabularyValue(name.into_bytes()))
        };
        let name = if self.task == Task::Cluster { "cluster" } else { "prediction" };
        let predicted = (!classes.is_empty()).then(|| ColumnProfile { exact, ..of_runs(name, rows, classes, class) });
        let numbers =
            self.names().into_iter().zip(scores).filter(|(name, _)| !name.is_empty()).map(|(name, (infinite, runs))| {
                let column = ColumnProfile::of_numbers(&name, rows, infinite, runs, self.draw.edges_of(self.outputs));
                ColumnProfile { exact, ..column }
            });
        Ok(predicted.into_iter().chain(numbers).collect())
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    model: Model,
    draw: Draw,
}

/// Validates the parameters and builds the `predictions` pass. The parameters are `model` (as JSON) and `draw` (the
/// `seed` and the number of `rows` in the dataset).
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn Program>, LearnError> {
    let Params { model, draw } = params(spec)?;
    model.check(&spec.schema)?;
    Ok(Box::new(Erased(Once(Predictions::new(&model, spec.schema.clone(), draw)))))
}
