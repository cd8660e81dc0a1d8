//! Job specification: the typed form of a job file, and its parser ([`file`]).
//!
//! This crate is pure: it does not access data, files or clocks. The coordinator validates the job against the data. A
//! job is sent and stored as the canonical JSON of [`Job`], with sorted keys and defaults filled in.

pub mod automl;
pub mod carried_tables;
pub mod catalog;
pub mod checks;
pub mod column_analysis;
mod evaluate;
pub mod features;
pub mod file;
pub mod forecast;
pub mod inner_holdout;
mod monitor;
mod prediction_details;
pub mod python;
mod python_pinning;
mod recommender_query;
pub mod reference;
pub mod script;
mod split;
pub mod sql_models;
mod table_change;
pub mod table_versions;
mod time_split;
mod tune;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::algorithms::warm_start;
use sheaf_sql_spec::JobSql;
use sheaf_sql_spec::sql_models::SqlModels;
use sheaf_table_spec::python::PythonCall;
use sheaf_table_spec::{ColumnRoles, JobParam, ScoringInput, TableFormat, TableSpec, TextOutput, WriteMode, WriteOptions};

pub use evaluate::{
    BaselineModel, ConfidenceSpec, EvaluateSpec, ExplanationSpec, FOLDS, FairnessSpec, MetricThreshold, PromotionRule,
};
pub use monitor::{LABEL_FREE_FAIRNESS_METRICS, MonitorSpec, MonitorThreshold};
pub use prediction_details::{
    ContributionOutput, MAX_CONTRIBUTIONS, MAX_LIST_ENTRIES, PredictionDetailError, PredictionDetails, requires_tree_model,
};
use python::PythonSection;
use python_pinning::PINNED_KEYS;
pub use recommender_query::{RecommenderOperation, RecommenderQuery};
pub use split::{GroupFolds, SplitSpec, Stratification};
pub use time_split::{PeriodStart, TimeSplit, TimeSplitBounds, format_time};
pub use tune::{MAX_TRIALS, TuneSpec};

/// A complete job specification. Parameters are already substituted in paths. SQL still contains `$name` placeholders,
/// which are bound during planning.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// Version of the job file format. Always 1.
    pub version: u32,
    /// Experiment name. It is also the registered model name, unless `publish.model` overrides it.
    pub name: String,
    /// Random seed for the split, the feature steps and training.
    #[serde(default)]
    pub seed: u64,
    /// The pool of workers that runs the job. It never changes a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Job parameters by name. Types are inferred from the values. `$now` is added when the job is accepted.
    #[serde(default)]
    pub params: BTreeMap<String, JobParam>,
    /// An existing model (`name@version`, `name@alias`, `name@latest` or a job ID) to use instead of fitting features
    /// and training. Tables, `prepare` and columns come from the model's record. Those given in this job override them
    /// by name.
    #[serde(default)]
    pub model: Option<String>,
    /// The user's Python code and packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<Box<PythonSection>>,
    /// SQL functions that are written in Python, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub functions: BTreeMap<String, PythonCall>,
    /// The models that the SQL calls, which are pinned when the job is accepted. A job file cannot set them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sql_models: SqlModels,
    /// The settings for the names of the catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catalog: Option<Box<catalog::CatalogSettings>>,
    /// Tables available to SQL, in the order of the job file.
    #[serde(default)]
    pub tables: Vec<TableSpec>,
    /// SQL query that produces the *prepared rows*, which all later phases read. Defaults to all rows of the last
    /// table.
    #[serde(default)]
    pub prepare: Option<String>,
    /// Roles of prepared columns.
    #[serde(default)]
    pub columns: ColumnRoles,
    /// Forecasting. The prepared rows are then the examples that it derives from the result of `prepare`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Box<forecast::ForecastSpec>>,
    /// Data quality checks on the prepared rows and on tables.
    #[serde(default)]
    pub checks: Vec<CheckSpec>,
    /// Assignment of rows to the train, validation and test splits. If `None`, all rows are training rows.
    #[serde(default)]
    pub split: Option<SplitSpec>,
    /// Feature steps, in order.
    #[serde(default)]
    pub features: Vec<FeatureStep>,
    /// The learner and its parameters, or `None` for a job that only checks or transforms data. In a hyperparameter
    /// search this is the first candidate, and in a model's record it is the winner.
    #[serde(default)]
    pub train: Option<TrainSpec>,
    /// The user's own training script, in place of `train`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<Box<script::ScriptSpec>>,
    /// Hyperparameter search and model selection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tune: Option<Box<TuneSpec>>,
    /// Evaluation metrics and their thresholds.
    #[serde(default)]
    pub evaluate: EvaluateSpec,
    /// Drift monitoring in production. A job that has `monitor` and `model` but no `predict` runs one monitoring pass
    /// over its rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor: Option<Box<MonitorSpec>>,
    /// Registry name and alias of the model. If `None`, the model is stored under the job ID.
    #[serde(default)]
    pub publish: Option<PublishSpec>,
    /// Whether the job only replaces the tables that its existing model carries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
    /// Batch prediction, which runs after all other phases have succeeded.
    #[serde(default)]
    pub predict: Option<PredictSection>,
    /// Output directories for intermediate results.
    #[serde(default)]
    pub write: WriteSpec,
    /// Rows per shard, the fixed range of prepared rows that is scheduled as a unit. This undocumented setting is part
    /// of the data fingerprint.
    #[serde(default)]
    pub shard_rows: Option<u32>,
    /// Set if the rows are prepared for a trained model. A job file cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scoring: Option<Box<ScoringInput>>,
}

/// A feature step and its ID. Serialized as `{"id": …, "kind": {NAME: ARGUMENTS}}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "SerializedStep", into = "SerializedStep")]
pub struct FeatureStep {
    /// ID that is unique within the job. Defaults to the step name, then `name_2` and so on.
    pub id: String,
    /// Name of an entry in [`features::STEPS`].
    pub name: String,
    /// Arguments, which are deserialized into the step's argument type.
    pub args: Value,
}

/// The serialized form of a [`FeatureStep`]. `kind` has one entry, from the step name to its arguments.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SerializedStep {
    id: String,
    kind: BTreeMap<String, Value>,
}

impl From<FeatureStep> for SerializedStep {
    fn from(step: FeatureStep) -> Self {
        Self { id: step.id, kind: BTreeMap::from([(step.name, step.args)]) }
    }
}

impl TryFrom<SerializedStep> for FeatureStep {
    type Error = String;

    fn try_from(serialized: SerializedStep) -> Result<Self, String> {
        let mut kinds = serialized.kind.into_iter();
        match (kinds.next(), kinds.next()) {
            (Some((name, args)), None) => Ok(Self { id: serialized.id, name, args }),
            _ => Err(format!("step `{}` must have exactly one kind", serialized.id)),
        }
    }
}

/// A data quality check, as configured in a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckSpec {
    /// Name shown in the report. The parser supplies a default.
    pub name: String,
    /// Effect of a failure on the job.
    #[serde(default)]
    pub severity: CheckSeverity,
    /// Row-wise SQL predicate that selects the rows to check.
    #[serde(default, rename = "where")]
    pub filter: Option<String>,
    /// The table to check. Defaults to the prepared rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// The kind of check and its arguments.
    pub rule: CheckRule,
}

/// The effect of a failed check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckSeverity {
    /// The job fails.
    #[default]
    Fail,
    /// The failure is reported as a warning.
    Warn,
}

/// The kind and arguments of a check. Serialized as `{KIND: ARGUMENTS}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>", into = "BTreeMap<String, Value>")]
pub struct CheckRule {
    /// Name of an entry in [`checks::KINDS`].
    pub kind: String,
    /// Arguments, which are deserialized into the check's argument type.
    pub args: Value,
}

impl From<CheckRule> for BTreeMap<String, Value> {
    fn from(rule: CheckRule) -> Self {
        Self::from([(rule.kind, rule.args)])
    }
}

impl TryFrom<BTreeMap<String, Value>> for CheckRule {
    type Error = &'static str;

    fn try_from(serialized: BTreeMap<String, Value>) -> Result<Self, Self::Error> {
        let mut kinds = serialized.into_iter();
        match (kinds.next(), kinds.next()) {
            (Some((kind, args)), None) => Ok(Self { kind, args }),
            _ => Err("a check must have exactly one kind"),
        }
    }
}

/// The `train` section: a learner and its hyperparameters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrainSpec {
    /// Name in the registry of algorithms.
    pub algorithm: String,
    /// Hyperparameters, which the algorithm validates.
    #[serde(default)]
    pub params: BTreeMap<String, Value>,
    /// The feature steps of this learner alone, which follow those of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub features: Option<LearnerSteps>,
}

/// The `features` of one learner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LearnerSteps {
    /// The steps, in order.
    pub steps: Vec<FeatureStep>,
    /// The same as YAML, from which the winner of a search is written as a job file.
    pub written: String,
}

/// The `publish` section, which registers and exports the model.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PublishSpec {
    /// Registered model name. Defaults to the job name.
    pub model: Option<String>,
    /// Alias that points to the new version.
    pub alias: Option<String>,
    /// Additional formats to export the model to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub export: Vec<ExportFormat>,
    /// The table whose rows a request gives. The model carries what its query reads besides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_table: Option<String>,
}

/// A third-party model format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportFormat {
    /// Open Neural Network Exchange (ONNX).
    Onnx,
}

impl ExportFormat {
    /// All export formats.
    pub const ALL: [ExportFormat; 1] = [ExportFormat::Onnx];

    /// Returns the name used in job files, which is also the file extension.
    pub fn name(self) -> &'static str {
        match self {
            ExportFormat::Onnx => "onnx",
        }
    }
}

/// The `predict` section: the input and output of batch prediction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PredictSection {
    /// The table or view to score. Defaults to the result of `prepare`.
    #[serde(default)]
    pub from: Option<String>,
    /// Tables that replace those of the same name.
    #[serde(default)]
    pub tables: Vec<TableSpec>,
    /// Row-wise SQL predicate that selects the rows to score.
    #[serde(default, rename = "where")]
    pub filter: Option<String>,
    /// Columns to write in addition to the key and the prediction.
    #[serde(default)]
    pub keep: Vec<String>,
    /// Output directory, either local or in an object store.
    pub to: String,
    /// Handling of rows that already exist in the output directory.
    #[serde(default, skip_serializing_if = "WriteMode::is_default")]
    pub mode: WriteMode,
    /// Format of a newly created output directory. Defaults to Parquet files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<TableFormat>,
    /// The columns by which the predictions are partitioned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partition_by: Vec<String>,
    /// Partial overwrite and schema evolution.
    #[serde(default, skip_serializing_if = "WriteOptions::is_default")]
    pub options: WriteOptions,
    /// Additional outputs, such as feature contributions.
    #[serde(default)]
    pub details: PredictionDetails,
}

/// The `write` section: output directories for intermediate results. Rows are written in their global order, which does
/// not depend on the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WriteSpec {
    /// Output directory for the prepared rows.
    pub prepared: Option<String>,
    /// Output directory for the feature matrix, including the key and other role columns.
    pub features: Option<String>,
    /// Handling of rows that already exist in the output directories.
    #[serde(skip_serializing_if = "WriteMode::is_default")]
    pub mode: WriteMode,
    /// Format of newly created output directories. Defaults to Parquet files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<TableFormat>,
    /// Whether the prepared rows are written in the order of the ORDER BY of `prepare`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ordered: bool,
    /// The columns by which the prepared rows are partitioned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partition_by: Vec<String>,
    /// If set, the prepared rows are written as lines of text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<TextOutput>,
    /// Partial overwrite and schema evolution.
    #[serde(skip_serializing_if = "WriteOptions::is_default")]
    pub options: WriteOptions,
}

impl Job {
    /// Deserializes a stored job without validating it. Other crates call this instead of compiling the deserializer again.
    #[inline(never)]
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }

    /// Creates an empty job with the given name.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            refresh: false,
            version: 1,
            name: name.into(),
            seed: 0,
            pool: None,
            params: BTreeMap::new(),
            model: None,
            python: None,
            functions: BTreeMap::new(),
            sql_models: BTreeMap::new(),
            catalog: None,
            tables: Vec::new(),
            prepare: None,
            columns: ColumnRoles::default(),
            forecast: None,
            checks: Vec::new(),
            split: None,
            features: Vec::new(),
            train: None,
            script: None,
            tune: None,
            evaluate: EvaluateSpec::default(),
            monitor: None,
            publish: None,
            predict: None,
            write: WriteSpec::default(),
            shard_rows: None,
            scoring: None,
        }
    }

    /// Returns the `catalog` section, or its defaults.
    pub fn catalog_settings(&self) -> catalog::CatalogSettings {
        self.catalog.as_deref().cloned().unwrap_or_default()
    }

    /// Returns the parts of the job that query planning reads.
    pub fn sql(&self) -> JobSql<'_> {
        JobSql {
            tables: &self.tables,
            prepare: self.prepare.as_deref(),
            params: &self.params,
            functions: &self.functions,
            sql_models: &self.sql_models,
            columns: &self.columns,
            scoring: self.scoring.as_deref(),
        }
    }

    /// Returns the job's feature steps, followed by those of its learner.
    pub fn all_steps(&self) -> impl Iterator<Item = &FeatureStep> {
        self.features.iter().chain(self.train.iter().flat_map(|train| &train.features).flat_map(|features| &features.steps))
    }

    /// Returns the number of cross-validation folds, if any.
    pub fn folds(&self) -> Option<u32> {
        match &self.split {
            Some(
                SplitSpec::Random { folds, .. } | SplitSpec::Column { folds, .. } | SplitSpec::Time(TimeSplit { folds, .. }),
            ) => *folds,
            _ => None,
        }
    }

    /// Returns the reference to the model that training is warm-started from, if any.
    pub fn warm_start(&self) -> Option<&str> {
        self.train.as_ref()?.params.get(warm_start::NAME)?.as_str()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn old_job_json_without_views_or_predict_deserializes() {
        let old = r#"{"version": 1, "name": "old", "tables": [{"name": "rows", "path": "/data", "format": "csv",
            "csv": {"delimiter": ";", "header": true, "null": null}, "schema": {}}], "prepare": null, "publish": null}"#;
        let job: Job = serde_json::from_str(old).unwrap();
        assert_eq!(job.tables[0].sql, None);
        assert_eq!((job.model, job.predict, job.write), (None, None, WriteSpec::default()));
    }
}
