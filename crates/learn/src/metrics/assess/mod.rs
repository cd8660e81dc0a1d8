//! Model assessment: model comparison, sliced metrics, bootstrap replicates and permutation importance.
//!
//! The `assess` program computes the metrics of one data split many times: for each model, each slice, each bootstrap
//! replicate and each shuffled feature. Each such *case* supplies different rows to the evaluation in `metrics`, so
//! every metric supports every kind of case. Cases run in batches called *waves*, which bounds the data that one step
//! collects.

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

/// The name of this program in the program registry.
pub const NAME: &str = "assess";

/// The parameters of the `assess` program. Slices, replicates and shuffles apply to the first model only.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Assessment {
    /// The task of the models.
    pub task: Task,
    /// The models, which share the same features. If empty, the feature columns already contain scores.
    pub models: Vec<Model>,
    /// The decision threshold to use if `models` is empty.
    pub cut: f64,
    /// The number of leading columns that are features.
    pub features: usize,
    /// The data split to evaluate.
    pub segment: Segment,
    /// The names of the built-in metrics to compute.
    pub metrics: Vec<String>,
    /// The custom metrics to compute.
    pub measures: Measures,
    /// The slicings. Each lists the indices of one or more string columns whose value combinations define the slices.
    pub slices: Vec<Vec<usize>>,
    /// The index of the integer column of sampling keys. Rows with the same key are sampled together.
    pub lots: Option<usize>,
    /// The seed for bootstrap sampling and shuffling.
    pub seed: u64,
    /// The number of bootstrap replicates.
    pub replicates: u32,
    /// The number of times that each feature is shuffled.
    pub repeats: u32,
    /// A sample of the entire split that supplies the shuffled values. Shuffling within a shard would not suffice,
    /// because its rows may be similar.
    pub donors: Sample,
}

impl Assessment {
    /// Creates an assessment that only computes the metrics of `models`, with no slices, replicates or shuffles.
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

/// The metric values of one case.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// The number of rows.
    pub rows: u64,
    /// The values by metric name. `None` if a metric is undefined.
    pub metrics: BTreeMap<String, Option<f64>>,
    /// The reason why each undefined metric is undefined.
    pub undefined: BTreeMap<String, String>,
}

impl Measured {
    /// Returns the value of a metric, or `None` if it is undefined or was not computed.
    pub fn value(&self, metric: &str) -> Option<f64> {
        self.metrics.get(metric).copied().flatten()
    }
}

/// The values that identify a slice, one per slice column. `None` is null.
pub type Values = Vec<Option<String>>;

/// The result of the `assess` program.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Assessed {
    /// The metrics of each model over all rows.
    pub models: Vec<Measured>,
    /// For each slicing, the metrics of its slices, sorted by slice values.
    pub slices: Vec<Vec<(Values, Measured)>>,
    /// The metrics of each Poisson bootstrap replicate, in which every row is repeated a Poisson(1) number of times
    /// (Hanley and MacGibbon 2006).
    pub replicates: Vec<Measured>,
    /// For each feature, the metrics of each shuffle.
    pub shuffled: Vec<Vec<Measured>>,
}

impl Assessed {
    /// Returns the value of `metric` in every replicate.
    pub fn replicates_of(&self, metric: &str) -> Vec<Option<f64>> {
        self.replicates.iter().map(|replicate| replicate.value(metric)).collect()
    }
}

/// Validates the parameters (an [`AssessmentSpec`]) and builds the `assess` program.
///
/// # Errors
/// Returns an error if the parameters are inconsistent with each other or with the schema.
pub fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let asked: Assessment = crate::statistics::params(spec)?;
    let features = spec.schema.features.iter().take(asked.features).cloned().collect();
    let schema = Schema { features, classes: spec.schema.classes.clone() };
    asked.models.iter().try_for_each(|model| model.check(&schema))?;
    let task = asked.task;
    if asked.models.iter().any(|model| model.task() != task) || (asked.models.is_empty() && task == Task::Cluster) {
        return Err(LearnError::param(NAME, format!("expected models for the task {}", task.name())));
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
