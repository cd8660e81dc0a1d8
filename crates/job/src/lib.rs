//! A job: what a job file says once it has been read, and its reader ([`file`]). Pure: it knows no data, files or clocks;
//! the coordinator checks the job against the data.
//!
//! The job travels and is stored as the canonical JSON of [`Job`] (sorted keys, no defaults left out).

pub mod checks;
pub mod csv;
mod details;
mod evaluate;
pub mod features;
pub mod file;
mod format;
pub mod history;
mod length;
mod monitor;
pub mod reading;
pub mod reference;
mod scoring;
mod split;
mod time_split;
mod tune;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::target_transform::TargetTransform;

pub use csv::{CsvOptions, DateOrder};
pub use details::{Details, Explain, MOST_CONTRIBUTIONS, MOST_ENTRIES, Refusal, not_of_trees};
pub use evaluate::{Baseline, Confidence, Contest, Evaluate, Explanation, FOLDS, Fairness, Limit};
pub use format::Format;
pub use monitor::{Bound, Monitor, WITHOUT_LABELS};
pub use scoring::{LabelUse, ScoringInput, TrainingTable};
pub use split::{GroupFolds, Split, Strata};
pub use time_split::{Bounds, Since, TimeSplit, written as written_time};
pub use tune::{MOST_TRIALS, Tune};

use reading::Rules;

/// A whole job, parameters already substituted in paths; SQL still holds `$name`, bound when planned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    /// Version of the grammar; 1.
    pub version: u32,
    /// The experiment; also the registry name unless `publish.model` says another.
    pub name: String,
    /// The one seed for split, features and training.
    #[serde(default)]
    pub seed: u64,
    /// Parameters by name, typed by value. `$now` is added when the job is accepted.
    #[serde(default)]
    pub params: BTreeMap<String, Param>,
    /// An existing model (`name@version`, `name@alias`, `name@latest` or a job's id) that stands in for features and
    /// training. Tables, prepare and columns come from its record; those given here override by name.
    #[serde(default)]
    pub model: Option<String>,
    /// Tables that SQL can see, in the order of the file.
    #[serde(default)]
    pub tables: Vec<Table>,
    /// SQL that makes the prepared rows; absent: the last table as it is.
    #[serde(default)]
    pub prepare: Option<String>,
    /// Roles of prepared columns.
    #[serde(default)]
    pub columns: Roles,
    /// Expectations on the prepared rows and on tables.
    #[serde(default)]
    pub checks: Vec<Check>,
    /// How rows get their segment; absent: every row trains.
    #[serde(default)]
    pub split: Option<Split>,
    /// Feature steps, in order.
    #[serde(default)]
    pub features: Vec<FeatureStep>,
    /// What is trained; absent: a check or transform job. Of a search the first learner, and in a model's record the winner.
    #[serde(default)]
    pub train: Option<Train>,
    /// The search for the best learner and settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tune: Option<Box<Tune>>,
    /// Metrics and limits.
    #[serde(default)]
    pub evaluate: Evaluate,
    /// How the model is watched at work. Beside `model` and without `predict` the job is one look at its rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor: Option<Box<Monitor>>,
    /// Where the model goes in the registry; absent: kept under the job's id.
    #[serde(default)]
    pub publish: Option<Publish>,
    /// Rows that the model scores when all else has succeeded.
    #[serde(default)]
    pub predict: Option<PredictSection>,
    /// Stages that are written to folders.
    #[serde(default)]
    pub write: Write,
    /// Hidden: rows per canonical shard. It enters the fingerprint.
    #[serde(default)]
    pub shard_rows: Option<u32>,
    /// Set if the rows are prepared for a trained model. A job file cannot set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scoring: Option<Box<ScoringInput>>,
}

/// One feature step with its id; as JSON `{"id": …, "kind": {NAME: ARGUMENTS}}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "StepForm", into = "StepForm")]
pub struct FeatureStep {
    /// Unique in the job; the reader fills in the name or `name_2` ….
    pub id: String,
    /// Which of [`features::STEPS`].
    pub name: String,
    /// What it takes, as the step's own type reads it.
    pub args: Value,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StepForm {
    id: String,
    kind: BTreeMap<String, Value>,
}

impl From<FeatureStep> for StepForm {
    fn from(step: FeatureStep) -> Self {
        Self { id: step.id, kind: BTreeMap::from([(step.name, step.args)]) }
    }
}

impl TryFrom<StepForm> for FeatureStep {
    type Error = String;

    fn try_from(form: StepForm) -> Result<Self, String> {
        let mut kinds = form.kind.into_iter();
        match (kinds.next(), kinds.next()) {
            (Some((name, args)), None) => Ok(Self { id: form.id, name, args }),
            _ => Err(format!("step `{}` has one kind", form.id)),
        }
    }
}

/// A parameter's value, typed as it was written.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Param {
    /// true or false.
    Bool(bool),
    /// A whole number.
    Int(i64),
    /// Any other number.
    Float(f64),
    /// An ISO date `YYYY-MM-DD`.
    Date(String),
    /// An ISO date and time, taken as UTC.
    Timestamp(String),
    /// Any other text.
    Text(String),
}

/// A named input: files, or a view over tables that stand before it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    /// Name in SQL.
    pub name: String,
    /// File, folder or glob; absolute path or URL (the client resolves paths relative to the file). Empty for a view.
    #[serde(default)]
    pub path: String,
    /// SQL of a view; then nothing else is said. It may hold `$name`, bound when planned.
    #[serde(default)]
    pub sql: Option<String>,
    /// Format; absent: by the file's ending.
    #[serde(default)]
    pub format: Option<Format>,
    /// Options for CSV.
    #[serde(default)]
    pub csv: CsvOptions,
    /// The column that says when a row was known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Declared column types (Arrow-like lower-case names: int64, float64, utf8, bool, date, timestamp) by column.
    #[serde(default)]
    pub schema: BTreeMap<String, String>,
    /// Columns that the section `history` makes, of its view.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub made: Vec<String>,
    /// It takes the place of the table of the same name for all that stand behind it. Nobody can say so in a job.
    #[serde(skip)]
    pub again: bool,
    /// The column names that the job ignores, drops or excludes. The planner sets them; a job file cannot.
    #[serde(skip)]
    pub removed: Vec<String>,
    /// By which rules the files are read; nobody writes it in a job file.
    #[serde(default = "Rules::first", skip_serializing_if = "Rules::is_first")]
    pub rules: Rules,
    /// Types that the training of a model found, by column: a column of delimited text that can be read so is. Nobody
    /// writes them in a job file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub types: BTreeMap<String, String>,
}

impl Table {
    /// A table of files.
    pub fn at(name: impl Into<String>, path: impl Into<String>) -> Self {
        Self { name: name.into(), path: path.into(), ..Self::default() }
    }

    /// A view.
    pub fn view(name: impl Into<String>, sql: impl Into<String>) -> Self {
        Self { name: name.into(), sql: Some(sql.into()), ..Self::default() }
    }

    /// This table as another one says: a path alone keeps how the files are written, anything else stands as it is. Files
    /// for files are read by the same rules, with the same types.
    #[must_use]
    pub fn replaced_by(&self, other: &Table) -> Table {
        let path_alone = *other == Table { rules: other.rules, ..Table::at(&other.name, &other.path) };
        match (&self.sql, &other.sql) {
            (None, None) if path_alone => Table { path: other.path.clone(), ..self.clone() },
            (None, None) => Table { rules: self.rules, types: self.types.clone(), ..other.clone() },
            _ => other.clone(),
        }
    }
}

/// Roles of prepared columns. A role column is never a feature.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Roles {
    /// What is learnt.
    pub target: Option<String>,
    /// The function that a regression applies to the target before training, and inverts in every prediction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_transform: Option<TargetTransform>,
    /// The value of the target that counts as positive (binary targets other than 0/1 and booleans).
    pub positive: Option<Value>,
    /// Row identity; several columns make a compound key.
    pub key: Vec<String>,
    /// Event time.
    pub time: Option<String>,
    /// Entity that must not stand on both sides of a split.
    pub group: Option<String>,
    /// What rows are ranked within; rows of a query stay together in a shard and in a segment.
    pub query: Option<String>,
    /// Non-negative row weight.
    pub weight: Option<String>,
    /// Added to the linear predictor.
    pub offset: Option<String>,
    /// Integer columns that are codes.
    pub categorical: Vec<String>,
    /// Kept, never features.
    pub ignore: Vec<String>,
}

/// One expectation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// Name in the report; the reader fills in a default.
    pub name: String,
    /// What happens when it is broken.
    #[serde(default)]
    pub severity: Severity,
    /// Row-wise SQL condition: only these rows are looked at.
    #[serde(default, rename = "where")]
    pub filter: Option<String>,
    /// The table that it is about; absent: the prepared rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// What is expected.
    pub rule: Rule,
}

/// What a broken expectation does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Ends the job.
    #[default]
    Fail,
    /// Is reported.
    Warn,
}

/// What is expected; as JSON `{KIND: ARGUMENTS}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>", into = "BTreeMap<String, Value>")]
pub struct Rule {
    /// Which of [`checks::KINDS`].
    pub kind: String,
    /// What it takes, as the kind's own type reads it.
    pub args: Value,
}

impl From<Rule> for BTreeMap<String, Value> {
    fn from(rule: Rule) -> Self {
        Self::from([(rule.kind, rule.args)])
    }
}

impl TryFrom<BTreeMap<String, Value>> for Rule {
    type Error = &'static str;

    fn try_from(form: BTreeMap<String, Value>) -> Result<Self, Self::Error> {
        let mut kinds = form.into_iter();
        match (kinds.next(), kinds.next()) {
            (Some((kind, args)), None) => Ok(Self { kind, args }),
            _ => Err("a check has one kind"),
        }
    }
}

/// What is trained.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Train {
    /// Name in the registry of algorithms.
    pub algorithm: String,
    /// Its own parameters, checked by the algorithm.
    #[serde(default)]
    pub params: BTreeMap<String, Value>,
}

/// Where the model goes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Publish {
    /// Registry name; absent: the job's name.
    pub model: Option<String>,
    /// Alias that points to the new version.
    pub alias: Option<String>,
    /// Formats of others that the model is written in as well.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub export: Vec<ExportFormat>,
}

/// A format of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportFormat {
    /// Open neural network exchange.
    Onnx,
}

impl ExportFormat {
    /// All of them.
    pub const ALL: [ExportFormat; 1] = [ExportFormat::Onnx];

    /// Name in job files, and the ending of files.
    pub fn name(self) -> &'static str {
        match self {
            ExportFormat::Onnx => "onnx",
        }
    }
}

/// Which rows the job's model scores, and where the predictions go.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PredictSection {
    /// Table or view whose rows are scored; absent: what `prepare` gives.
    #[serde(default)]
    pub from: Option<String>,
    /// Tables that replace those of the same name.
    #[serde(default)]
    pub tables: Vec<Table>,
    /// Row-wise SQL condition: only these rows are scored.
    #[serde(default, rename = "where")]
    pub filter: Option<String>,
    /// Columns written beside the key and the prediction.
    #[serde(default)]
    pub keep: Vec<String>,
    /// Folder to write, here or in an object store.
    pub to: String,
    /// What becomes of rows that are there.
    #[serde(default, skip_serializing_if = "Mode::is_default")]
    pub mode: Mode,
    /// What the folder becomes that is not there yet; absent: one of Parquet files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<Format>,
    /// What is written beside the predictions.
    #[serde(default)]
    pub details: Details,
}

/// What becomes of the rows that are in a folder when more are written to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// No mode was given. They are replaced if the same job wrote all of them; otherwise the job is rejected.
    #[default]
    ReplaceOwn,
    /// As the default, except that the rows of a Delta table are replaced whoever wrote them: they stay in its history.
    Overwrite,
    /// They stay, and the new rows stand in files beside theirs.
    Append,
}

impl Mode {
    /// The modes that a job file can name.
    pub const ALL: [(&'static str, Mode); 2] = [("overwrite", Mode::Overwrite), ("append", Mode::Append)];

    /// Returns whether this is the default, which documents omit.
    pub fn is_default(&self) -> bool {
        *self == Self::ReplaceOwn
    }
}

/// Folders that stages are written to, as Parquet files in canonical order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Write {
    /// Prepared rows.
    pub prepared: Option<String>,
    /// The feature matrix, with key and roles beside it.
    pub features: Option<String>,
    /// What becomes of rows that are there.
    #[serde(skip_serializing_if = "Mode::is_default")]
    pub mode: Mode,
    /// What folders become that are not there yet; absent: ones of Parquet files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<Format>,
}

impl Job {
    /// A job that says no more than its name.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            version: 1,
            name: name.into(),
            seed: 0,
            params: BTreeMap::new(),
            model: None,
            tables: Vec::new(),
            prepare: None,
            columns: Roles::default(),
            checks: Vec::new(),
            split: None,
            features: Vec::new(),
            train: None,
            tune: None,
            evaluate: Evaluate::default(),
            monitor: None,
            publish: None,
            predict: None,
            write: Write::default(),
            shard_rows: None,
            scoring: None,
        }
    }

    /// Into how many folds training rows are drawn, if they are.
    pub fn folds(&self) -> Option<u32> {
        match &self.split {
            Some(Split::Random { folds, .. } | Split::Column { folds, .. } | Split::Time(TimeSplit { folds, .. })) => *folds,
            _ => None,
        }
    }

    /// The model that training goes on from, as the job names it.
    pub fn warm_start(&self) -> Option<&str> {
        self.train.as_ref()?.params.get(warm_start::NAME)?.as_str()
    }
}

/// Something in the job that is wrong, and where. `path` is written as in the file (`features[1].impute.columns`).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{path}{}{message}{}", if path.is_empty() { "" } else { ": " }, hint.as_ref().map(|h| format!("\n  hint: {h}")).unwrap_or_default())]
pub struct JobError {
    /// Place in the job file; empty for the whole job.
    pub path: String,
    /// What is wrong, lower case, no full stop.
    pub message: String,
    /// What to do about it.
    pub hint: Option<String>,
    /// What code may ask about it; the wording is for people.
    #[serde(default, skip_serializing_if = "ErrorKind::is_other")]
    pub kind: ErrorKind,
}

/// Errors of a job that some caller tells apart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// SQL names a column that is not there: its name, without that of a table.
    UnknownColumn(String),
    /// Any other.
    #[default]
    Other,
}

impl ErrorKind {
    fn is_other(&self) -> bool {
        *self == Self::Other
    }
}

impl JobError {
    /// What a learner says against its parameters, or against the data.
    pub fn of_learner(error: sheaf_learn::algorithm::LearnError) -> Self {
        use sheaf_learn::algorithm::LearnError;
        match error {
            LearnError::Param { name, message, hint } => Self { hint, ..Self::at(format!("train.{name}"), message) },
            other => Self::at("train", other.to_string()),
        }
    }

    /// An error at a place.
    pub fn at(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into(), hint: None, kind: ErrorKind::Other }
    }

    /// Says which kind it is.
    #[must_use]
    pub fn of_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Adds the remedy.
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
    fn an_error_of_the_whole_job_names_no_place() {
        assert_eq!(JobError::at("", "wrong").to_string(), "wrong");
        assert_eq!(JobError::at("a", "wrong").hint("mend it").to_string(), "a: wrong\n  hint: mend it");
        assert_eq!(serde_json::to_string(&JobError::at("a", "b")).unwrap(), r#"{"path":"a","message":"b","hint":null}"#);
    }

    #[test]
    fn documents_from_before_views_and_predictions_still_read() {
        let old = r#"{"version": 1, "name": "old", "tables": [{"name": "rows", "path": "/data", "format": "csv",
            "csv": {"delimiter": ";", "header": true, "null": null}, "schema": {}}], "prepare": null, "publish": null}"#;
        let job: Job = serde_json::from_str(old).unwrap();
        assert_eq!(job.tables[0].sql, None);
        assert_eq!((job.model, job.predict, job.write), (None, None, Write::default()));
    }

    #[test]
    fn a_path_alone_keeps_how_files_are_written() {
        let csv = CsvOptions { delimiter: Some(';'), ..CsvOptions::default() };
        let table = Table { csv: csv.clone(), format: Some(Format::Csv), ..Table::at("rows", "/old") };
        let replaced = table.replaced_by(&Table::at("rows", "/new"));
        assert_eq!((replaced.path.as_str(), &replaced.csv), ("/new", &csv));
        let whole = Table { format: Some(Format::Parquet), ..Table::at("rows", "/new") };
        assert_eq!(table.replaced_by(&whole), whole);
        let view = Table::view("rows", "SELECT 1");
        assert_eq!(table.replaced_by(&view), view);
        assert_eq!(view.replaced_by(&Table::at("rows", "/new")), Table::at("rows", "/new"));
    }
}
