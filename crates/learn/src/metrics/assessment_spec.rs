//! Assessment specification: the parameters and the result of a model assessment, and its bootstrap sampling.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::philox::RandomStream;

use super::formula::CustomMetrics;
use crate::explain::sample::RowSample;
use crate::model::Model;

/// The maximum number of slices of one column or combination of columns.
pub const MAX_SLICES: usize = 2_000;

/// The parameters of the `assess` program. Slices, replicates and shuffles apply to the first model only.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AssessmentSpec {
    /// The task of the models.
    pub task: PredictionTask,
    /// The models, which share the same features. If empty, the feature columns already contain scores.
    pub models: Vec<Model>,
    /// The decision threshold to use if `models` is empty.
    #[serde(rename = "cut")]
    pub threshold: f64,
    /// Whether to leave out rows without a score if `models` is empty. Otherwise they are an error.
    #[serde(default)]
    pub skips_unscored_rows: bool,
    /// The number of leading columns that are features.
    #[serde(rename = "features")]
    pub feature_count: usize,
    /// The data split to evaluate.
    #[serde(rename = "segment")]
    pub split: DataSplit,
    /// The names of the built-in metrics to compute.
    pub metrics: Vec<String>,
    /// The custom metrics to compute.
    #[serde(rename = "measures")]
    pub custom_metrics: CustomMetrics,
    /// The slicings. Each lists the indices of one or more string columns whose value combinations define the slices.
    pub slices: Vec<Vec<usize>>,
    /// The index of the integer column of sampling keys. Rows with the same key are sampled together.
    #[serde(rename = "lots")]
    pub sampling_key_column: Option<usize>,
    /// The seed for bootstrap sampling and shuffling.
    pub seed: u64,
    /// The number of bootstrap replicates.
    pub replicates: u32,
    /// The groups of features that are shuffled together.
    #[serde(default)]
    pub shuffled_groups: Vec<Vec<usize>>,
    /// The number of times that each group is shuffled.
    pub repeats: u32,
    /// The donor rows: a sample of the entire split that supplies the shuffled values. Shuffling within a shard would
    /// not suffice, because its rows may be similar.
    pub donors: RowSample,
}

impl AssessmentSpec {
    /// Creates an assessment that only computes the metrics of `models`, with no slices, replicates or shuffles.
    pub fn new(task: PredictionTask, models: Vec<Model>, feature_count: usize, split: DataSplit, metrics: Vec<String>) -> Self {
        let (threshold, custom_metrics, donors) =
            (crate::model::decided::DEFAULT_THRESHOLD, CustomMetrics::default(), RowSample::default());
        Self {
            task,
            skips_unscored_rows: false,
            models,
            threshold,
            feature_count,
            split,
            metrics,
            custom_metrics,
            slices: Vec::new(),
            sampling_key_column: None,
            seed: 0,
            replicates: 0,
            shuffled_groups: Vec::new(),
            repeats: 0,
            donors,
        }
    }
}

/// The metric values of one case.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CaseMetrics {
    /// The number of rows.
    pub rows: u64,
    /// The values by metric name. `None` if a metric is undefined.
    pub metrics: BTreeMap<String, Option<f64>>,
    /// The reason why each undefined metric is undefined.
    pub undefined: BTreeMap<String, String>,
}

impl CaseMetrics {
    /// Returns the value of a metric, or `None` if it is undefined or was not computed.
    pub fn value(&self, metric: &str) -> Option<f64> {
        self.metrics.get(metric).copied().flatten()
    }
}

/// The values that identify a slice, one per slice column. `None` is null.
pub type SliceValues = Vec<Option<String>>;

/// The result of the `assess` program.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AssessmentResult {
    /// The metrics of each model over all rows.
    pub models: Vec<CaseMetrics>,
    /// For each slicing, the metrics of its slices, sorted by slice values.
    pub slices: Vec<Vec<(SliceValues, CaseMetrics)>>,
    /// The metrics of each Poisson bootstrap replicate, in which every row is repeated a Poisson(1) number of times
    /// (Hanley and MacGibbon 2006).
    pub replicates: Vec<CaseMetrics>,
    /// For each feature, the metrics of each shuffle.
    pub shuffled: Vec<Vec<CaseMetrics>>,
}

impl AssessmentResult {
    /// Returns the value of `metric` in every replicate.
    pub fn replicate_values(&self, metric: &str) -> Vec<Option<f64>> {
        self.replicates.iter().map(|replicate| replicate.value(metric)).collect()
    }
}

/// The cumulative distribution function of Poisson(1) at 0, 1, 2 and so on, scaled by 2³².
const POISSON_CDF: [u32; 12] = {
    let (mut out, mut term, mut sum, mut k) = ([0; 12], 1.0 / std::f64::consts::E, 0.0, 0);
    while k < out.len() {
        sum += term;
        out[k] = (sum * 4_294_967_296.0) as u32;
        k += 1;
        term /= k as f64;
    }
    out
};

/// Samples the number of copies of a key in a bootstrap replicate from Poisson(1), by inverting its distribution function.
pub(super) fn sample_poisson(stream: RandomStream, key: u128) -> usize {
    let bits = stream.block(key)[0];
    POISSON_CDF.iter().filter(|cumulative| bits >= **cumulative).count()
}
