//! Job specification: the typed form of a job file, and its parser ([`file`]).
//!
//! This crate is pure: it does not access data, files or clocks. The coordinator validates the job against the data. A
//! job is sent and stored as the canonical JSON of [`Job`], with sorted keys and defaults filled in.

pub mod automl;
pub mod checks;
pub mod csv;
mod duration;
mod evaluate;
mod excel;
pub mod features;
pub mod file;
mod format;
pub mod history;
mod job_sql;
mod monitor;
mod prediction_details;
pub mod python;
mod python_pinning;
pub mod read_rules;
mod recommender_query;
pub mod reference;
mod scoring;
mod split;
mod sql_dialect;
pub mod sql_models;
mod sql_tokens;
mod time_split;
mod tune;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::recommender::MatrixSide;
use sheaf_learn::target_transform::TargetTransform;

pub use csv::{CsvOptions, DateOrder};
pub use evaluate::{
    BaselineModel, ConfidenceSpec, EvaluateSpec, ExplanationSpec, FOLDS, FairnessSpec, MetricThreshold, PromotionRule,
};
pub use excel::ExcelOptions;
pub use format::TableFormat;
pub use job_sql::JobSql;
pub use monitor::{LABEL_FREE_FAIRNESS_METRICS, MonitorSpec, MonitorThreshold};
pub use prediction_details::{
    ContributionOutput, MAX_CONTRIBUTIONS, MAX_LIST_ENTRIES, PredictionDetailError, PredictionDetails, requires_tree_model,
};
pub use recommender_query::{RecommenderOperation, RecommenderQuery};
pub use scoring::{LabelUse, ScoringInput, TrainingTable};
pub use split::{GroupFolds, SplitSpec, Stratification};
pub use sql_dialect::SqlDialect;
pub use time_split::{PeriodStart, TimeSplit, TimeSplitBounds, format_time};
pub use tune::{MAX_TRIALS, TuneSpec};

use python::{PythonCall, PythonSection, PythonTable};
use python_pinning::PINNED_KEYS;
use read_rules::ReadRules;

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
    pub sql_models: sql_models::SqlModels,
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

/// The value of a job parameter, with the type inferred from the job file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobParam {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// Any other number.
    Float(f64),
    /// An ISO date `YYYY-MM-DD`.
    Date(String),
    /// An ISO date and time, interpreted as UTC.
    Timestamp(String),
    /// Any other string.
    Text(String),
}

/// A named input table: either files or a SQL view over previously declared tables.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableSpec {
    /// Name in SQL.
    pub name: String,
    /// File, directory or glob pattern, as an absolute path or URL. The client resolves paths that are relative to the
    /// job file. Empty for a view.
    #[serde(default)]
    pub path: String,
    /// SQL definition of a view. It cannot be combined with the file options. It may contain `$name` placeholders,
    /// which are bound during planning.
    #[serde(default)]
    pub sql: Option<String>,
    /// The Python function that is applied to the rows of `sql`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<Box<PythonTable>>,
    /// File format. Inferred from the file extension if `None`.
    #[serde(default)]
    pub format: Option<TableFormat>,
    /// Options for CSV.
    #[serde(default)]
    pub csv: CsvOptions,
    /// Options for Excel workbooks.
    #[serde(default, skip_serializing_if = "ExcelOptions::is_default")]
    pub excel: ExcelOptions,
    /// The column that holds the time at which each row became known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Declared column types (Arrow-like lower-case names: int64, float64, utf8, bool, date, timestamp) by column.
    #[serde(default)]
    pub schema: BTreeMap<String, String>,
    /// Columns that the `point_in_time` section generates. Set only on that section's view. The serialized key `made`
    /// is kept for compatibility.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "made")]
    pub generated_columns: Vec<String>,
    /// If set, this table shadows the earlier table of the same name for all tables declared after it. A job file
    /// cannot set it.
    #[serde(skip)]
    pub replaces_existing: bool,
    /// The column names that the job ignores, drops or excludes. The planner sets them; a job file cannot.
    #[serde(skip)]
    pub removed_columns: Vec<String>,
    /// Version of the rules for reading the files. A job file cannot set it.
    #[serde(default = "ReadRules::first", skip_serializing_if = "ReadRules::is_first")]
    pub rules: ReadRules,
    /// Column types that were inferred when the model was trained. A CSV column is read as this type if its values
    /// allow it. A job file cannot set them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub types: BTreeMap<String, String>,
}

impl TableSpec {
    /// Creates a table that reads the files at `path`.
    pub fn from_path(name: impl Into<String>, path: impl Into<String>) -> Self {
        Self { name: name.into(), path: path.into(), ..Self::default() }
    }

    /// Creates a SQL view.
    pub fn view(name: impl Into<String>, sql: impl Into<String>) -> Self {
        Self { name: name.into(), sql: Some(sql.into()), ..Self::default() }
    }

    /// Returns this table as overridden by `other`.
    ///
    /// If `other` gives only a path, the format and options of this table are retained. Otherwise `other` replaces it.
    /// When both tables read files, the read rules and inferred types are always retained.
    #[must_use]
    pub fn replaced_by(&self, other: &TableSpec) -> TableSpec {
        let only_path_given = *other == TableSpec { rules: other.rules, ..TableSpec::from_path(&other.name, &other.path) };
        match (&self.sql, &other.sql) {
            (None, None) if only_path_given => TableSpec { path: other.path.clone(), ..self.clone() },
            (None, None) => TableSpec { rules: self.rules, types: self.types.clone(), ..other.clone() },
            _ => other.clone(),
        }
    }
}

/// Roles of prepared columns. A role column is never a feature.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ColumnRoles {
    /// The label column.
    pub target: Option<String>,
    /// The function that a regression applies to the target before training, and inverts in every prediction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_transform: Option<TargetTransform>,
    /// The target value of the positive class, for binary targets other than 0/1 and booleans.
    pub positive: Option<Value>,
    /// Columns that identify a row. Several columns form a composite key.
    pub key: Vec<String>,
    /// Event time.
    pub time: Option<String>,
    /// Group column. All rows of a group are assigned to the same split.
    pub group: Option<String>,
    /// Query ID for learning to rank. All rows of a query are in the same shard and the same split.
    pub query: Option<String>,
    /// The user of a rating, for a recommender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The item of a rating, for a recommender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// The transaction or sequence, for pattern mining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<String>,
    /// The first vertex of an edge, for graph clustering.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The second vertex of an edge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
    /// For survival analysis, 1 if the event occurred at the target time, and 0 if the row is censored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// Non-negative row weight.
    pub weight: Option<String>,
    /// Added to the linear predictor.
    pub offset: Option<String>,
    /// Integer columns that hold category codes.
    pub categorical: Vec<String>,
    /// Columns that are retained but never used as features.
    pub ignore: Vec<String>,
}

impl ColumnRoles {
    /// Returns the roles whose columns a learner reads as keys instead of features, each with its column.
    pub fn learner_key_roles(&self) -> [(&'static str, &Option<String>); 5] {
        [
            ("user", &self.user),
            ("item", &self.item),
            ("items", &self.items),
            ("source", &self.source),
            ("destination", &self.destination),
        ]
    }

    /// Returns the columns that have one of these roles.
    pub fn learner_keys(&self) -> impl Iterator<Item = &String> {
        self.learner_key_roles().into_iter().flat_map(|(_, column)| column)
    }

    /// Returns the user or the item column.
    pub fn recommender_column(&self, side: MatrixSide) -> Option<&String> {
        [&self.user, &self.item][side as usize].as_ref()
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
    /// Additional outputs, such as feature contributions.
    #[serde(default)]
    pub details: PredictionDetails,
}

/// Specifies what happens to existing rows in an output directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteMode {
    /// No mode was given. Existing rows are replaced if the same job wrote all of them. Otherwise the job is rejected.
    #[default]
    ReplaceOwn,
    /// Like the default, except that the rows of a Delta table are replaced regardless of who wrote them. They remain
    /// in the table's history.
    Overwrite,
    /// Existing rows are retained, and the new rows are added as new files.
    Append,
}

impl WriteMode {
    /// The modes that a job file can name.
    pub const ALL: [(&'static str, WriteMode); 2] = [("overwrite", WriteMode::Overwrite), ("append", WriteMode::Append)];

    /// Returns whether this is the default, which is omitted from the serialized job.
    pub fn is_default(&self) -> bool {
        *self == Self::ReplaceOwn
    }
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
}

impl Job {
    /// Creates an empty job with the given name.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            version: 1,
            name: name.into(),
            seed: 0,
            params: BTreeMap::new(),
            model: None,
            python: None,
            functions: BTreeMap::new(),
            sql_models: BTreeMap::new(),
            tables: Vec::new(),
            prepare: None,
            columns: ColumnRoles::default(),
            checks: Vec::new(),
            split: None,
            features: Vec::new(),
            train: None,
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

/// A validation error in a job, with its location as a key path such as `features[1].impute.columns`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{path}{}{message}{}", if path.is_empty() { "" } else { ": " }, hint.as_ref().map(|h| format!("\n  hint: {h}")).unwrap_or_default())]
pub struct JobError {
    /// Key path in the job file. Empty if the error concerns the whole job.
    pub path: String,
    /// Description of the problem, in lower case and without a final period.
    pub message: String,
    /// Suggested fix.
    pub hint: Option<String>,
    /// Machine-readable category. Code should match on this instead of the message.
    #[serde(default, skip_serializing_if = "ErrorKind::is_other")]
    pub kind: ErrorKind,
}

/// Categories of job errors that callers need to distinguish.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// SQL refers to a column that does not exist. Holds the unqualified column name.
    UnknownColumn(String),
    /// Any other error.
    #[default]
    Other,
}

impl ErrorKind {
    fn is_other(&self) -> bool {
        *self == Self::Other
    }
}

impl JobError {
    /// Converts a learner's error about its parameters or the data.
    pub fn from_learn_error(error: sheaf_learn::algorithm::LearnError) -> Self {
        use sheaf_learn::algorithm::LearnError;
        match error {
            LearnError::Param { name, message, hint } => Self { hint, ..Self::at(format!("train.{name}"), message) },
            other => Self::at("train", other.to_string()),
        }
    }

    /// Creates an error at the given key path.
    pub fn at(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into(), hint: None, kind: ErrorKind::Other }
    }

    /// Sets the error's category.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Adds a suggested fix.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn job_level_error_has_no_path_prefix() {
        assert_eq!(JobError::at("", "wrong").to_string(), "wrong");
        assert_eq!(JobError::at("a", "wrong").hint("mend it").to_string(), "a: wrong\n  hint: mend it");
        assert_eq!(serde_json::to_string(&JobError::at("a", "b")).unwrap(), r#"{"path":"a","message":"b","hint":null}"#);
    }

    #[test]
    fn old_job_json_without_views_or_predict_deserializes() {
        let old = r#"{"version": 1, "name": "old", "tables": [{"name": "rows", "path": "/data", "format": "csv",
            "csv": {"delimiter": ";", "header": true, "null": null}, "schema": {}}], "prepare": null, "publish": null}"#;
        let job: Job = serde_json::from_str(old).unwrap();
        assert_eq!(job.tables[0].sql, None);
        assert_eq!((job.model, job.predict, job.write), (None, None, WriteSpec::default()));
    }

    #[test]
    fn path_only_override_retains_format_options() {
        let csv = CsvOptions { delimiter: Some(';'), ..CsvOptions::default() };
        let table = TableSpec { csv: csv.clone(), format: Some(TableFormat::Csv), ..TableSpec::from_path("rows", "/old") };
        let replaced = table.replaced_by(&TableSpec::from_path("rows", "/new"));
        assert_eq!((replaced.path.as_str(), &replaced.csv), ("/new", &csv));
        let full_override = TableSpec { format: Some(TableFormat::Parquet), ..TableSpec::from_path("rows", "/new") };
        assert_eq!(table.replaced_by(&full_override), full_override);
        let view = TableSpec::view("rows", "SELECT 1");
        assert_eq!(table.replaced_by(&view), view);
        assert_eq!(view.replaced_by(&TableSpec::from_path("rows", "/new")), TableSpec::from_path("rows", "/new"));
    }
}
