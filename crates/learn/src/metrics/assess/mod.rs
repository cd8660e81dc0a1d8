//! `assess`: the metrics of one segment many times over: of several models, of each slice, of replicates of a bootstrap, with one
//! feature after the other shuffled. Each of these *cases* is other rows for the measurement that `metrics` does, so every metric has all
//! of them. Cases go in waves, so that what a step collects stays bounded.

mod cases;
mod exchange;
mod waves;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use cases::MOST_SLICES;

use self::cases::Cases;
use self::waves::Waves;
use super::clusters::ClusterMetrics;
use super::formula::Measures;
use super::program::{DEFAULT_PER_PASS, Metrics, of_queries};
use super::scoring::Scoring;
use super::table::Metric;
use crate::algorithm::LearnError;
use crate::explain::sample::Sample;
use crate::kernels::Level;
use crate::model::{Model, Task};
use crate::program::{Erased, Program, ProgramSpec};
use crate::shard::{Schema, Segment};

/// Name in the registry.
pub const NAME: &str = "assess";

/// What is asked. Slices, replicates and shuffles are those of the first model.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Assessment {
    /// What the models predict.
    pub task: Task,
    /// Models over the same features; none: the features are scores already.
    pub models: Vec<Model>,
    /// The threshold of scores that no model gives.
    pub cut: f64,
    /// How many of the first columns are features.
    pub features: usize,
    /// The rows.
    pub segment: Segment,
    /// Names of metrics.
    pub metrics: Vec<String>,
    /// Measures of one's own.
    pub measures: Measures,
    /// Columns of texts that slice rows, one or several crossed.
    pub slices: Vec<Vec<usize>>,
    /// The column of whole numbers by which rows draw; those with the same lot are drawn together.
    pub lots: Option<usize>,
    /// Of all draws.
    pub seed: u64,
    /// Replicates of the bootstrap.
    pub replicates: u32,
    /// How often each feature is shuffled.
    pub repeats: u32,
    /// Rows of the whole segment that shuffled values are taken from: those of one shard may be alike.
    pub donors: Sample,
}

impl Assessment {
    /// The metrics of models over so many features, and nothing else.
    pub fn of(task: Task, models: Vec<Model>, features: usize, segment: Segment, metrics: Vec<String>) -> Self {
        let (cut, measures, donors) = (crate::decision::EVEN, Measures::default(), Sample::default());
        Self {
            task,
            models,
            cut,
            features,
            segment,
            metrics,
            measures,
            slices: Vec::new(),
            lots: None,
            seed: 0,
            replicates: 0,
            repeats: 0,
            donors,
        }
    }
}

/// Metrics of some rows.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// How many they are.
    pub rows: u64,
    /// By name; none where one is not defined.
    pub metrics: BTreeMap<String, Option<f64>>,
    /// Why not.
    pub undefined: BTreeMap<String, String>,
}

impl Measured {
    /// The value of a metric, if it has one.
    pub fn value(&self, metric: &str) -> Option<f64> {
        self.metrics.get(metric).copied().flatten()
    }
}

/// What the rows of a slice have in its columns; `None` is null.
pub type Values = Vec<Option<String>>;

/// The result of `assess`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Assessed {
    /// Each model over all rows.
    pub models: Vec<Measured>,
    /// Of each slicing its slices, in the order of their texts.
    pub slices: Vec<Vec<(Values, Measured)>>,
    /// Each replicate: every row as often as a Poisson variable of mean 1 says (Hanley and MacGibbon 2006).
    pub replicates: Vec<Measured>,
    /// Of each feature its repeats.
    pub shuffled: Vec<Vec<Measured>>,
}

impl Assessed {
    /// A metric of every replicate.
    pub fn replicates_of(&self, metric: &str) -> Vec<Option<f64>> {
        self.replicates.iter().map(|replicate| replicate.value(metric)).collect()
    }
}

/// `assess` with its parameters, an [`Assessment`], checked.
///
/// # Errors
/// They do not fit the schema or each other.
pub fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let asked: Assessment = crate::statistics::params(spec)?;
    let features = spec.schema.features.iter().take(asked.features).cloned().collect();
    let schema = Schema { features, classes: spec.schema.classes.clone() };
    asked.models.iter().try_for_each(|model| model.check(&schema))?;
    let task = asked.task;
    if asked.models.iter().any(|model| model.task() != task) || (asked.models.is_empty() && task == Task::Cluster) {
        return Err(LearnError::param(NAME, format!("it needs models of the task {}", task.name())));
    }
    let metrics = asked.metrics.iter().map(|name| Metric::parse(task, name)).collect::<Result<Vec<_>, _>>()?;
    let cases = Cases::new(&asked, &spec.schema, &schema, level)?;
    let outputs = cases.outputs;
    Ok(match task {
        Task::Cluster => {
            let names: Vec<&str> = metrics.iter().map(|metric| metric.name).collect();
            let of = |model: &Model| match model {
                Model::Clusters(model) => Some(ClusterMetrics::new(model, &schema, level, [true; 3], names.clone())),
                _ => None,
            };
            Box::new(Erased(Waves { each: asked.models.iter().filter_map(of).collect(), cases, is_brief: false }))
        }
        Task::Ranking => {
            let each = cases.cuts.iter().map(|_| of_queries(Scoring::of_columns(outputs), &metrics)).collect();
            Box::new(Erased(Waves { each, cases, is_brief: false }))
        }
        _ => {
            let per_pass = DEFAULT_PER_PASS;
            let of = |cut: &f64| Metrics {
                task,
                scoring: Scoring::of_columns(outputs),
                metrics: metrics.clone(),
                per_pass,
                cut: *cut,
                is_drawn: false,
            };
            let is_brief = outputs == 1 && !metrics.iter().any(|metric| metric.is_ranked());
            Box::new(Erased(Waves { each: cases.cuts.iter().map(of).collect(), cases, is_brief }))
        }
    })
}
