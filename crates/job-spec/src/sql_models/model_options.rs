//! Translation of the options of `CREATE MODEL` into a job file, which the ordinary parser then validates.

use arrow_schema::Schema;
use serde_json::{Map, Value, json};
use sheaf_errors::JobError;
use sheaf_learn::registry::{self, LearnerLookup, ParameterLookup, RegistryEntry};
use sheaf_model_spec::task::PredictionTask;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_table_spec::column_names::match_column;
use sheaf_table_spec::feature_type::FeatureType;

use super::evaluate::list_metric_columns;
use crate::Job;
use crate::file::{self, JobOverrides, JobSource};

/// BigQuery ML's options, and the hyperparameters that they can stand for. The first one that the learner has is used.
const PARAMETER_NAMES: &[(&str, &[&str])] = &[
    ("l1_reg", &["l1"]),
    ("l2_reg", &["l2"]),
    ("learn_rate", &["learning_rate"]),
    ("max_iterations", &["max_iterations", "epochs", "trees"]),
    ("max_tree_depth", &["max_depth"]),
    ("min_tree_child_weight", &["min_child_weight"]),
    ("min_split_loss", &["min_split_gain"]),
    ("hidden_units", &["hidden"]),
    ("activation_fn", &["activation"]),
    ("num_factors", &["rank"]),
];

/// The options that name a column, and its role.
const ROLE_OPTIONS: [(&str, &str); 5] = [
    ("input_label_cols", "target"),
    ("rating_col", "target"),
    ("user_col", "user"),
    ("item_col", "item"),
    ("instance_weight_col", "weight"),
];

/// The sections of the job that the options determine.
pub(super) struct ModelOptions {
    learner: &'static RegistryEntry,
    /// Whether the number of classes decides between binary and multiclass classification.
    needs_classes: bool,
    train: Map<String, Value>,
    columns: Map<String, Value>,
    split: Option<Value>,
    interval_level: Option<Value>,
    seed: Value,
    standardizes: bool,
}

fn option_error(message: impl Into<String>, hint: impl Into<String>) -> JobError {
    JobError::at(STATEMENT_PATH, message).hint(hint)
}

fn take_keyword(options: &mut Map<String, Value>, key: &str) -> Option<String> {
    options.remove(key).map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_lowercase))
}

fn take_flag(options: &mut Map<String, Value>, key: &str, default: bool) -> Result<bool, JobError> {
    let value = options.remove(key).unwrap_or(Value::Bool(default));
    value.as_bool().ok_or_else(|| option_error(format!("`{key}` is {value}"), "write TRUE or FALSE"))
}

fn has_parameter(learner: &RegistryEntry, name: &str) -> bool {
    matches!(learner.lookup_parameter(name), ParameterLookup::Param(_) | ParameterLookup::Alias(_))
}

impl ModelOptions {
    pub fn new(mut options: Map<String, Value>) -> Result<Self, JobError> {
        let hint =
            "use a type such as 'linear_reg', 'logistic_reg' or 'boosted_tree_classifier', or a name from `sheaf algorithms`";
        let model_type = take_keyword(&mut options, "model_type").ok_or_else(|| option_error("`model_type` is missing", hint))?;
        let (classifier, regressor) = (model_type.strip_suffix("_classifier"), model_type.strip_suffix("_regressor"));
        let family = classifier.or(regressor).unwrap_or(&model_type);
        let unsupported = || option_error(format!("the model type `{model_type}` is not supported"), hint);
        let learner = match registry::lookup_learner(if family == "boosted_tree" { "boosted_trees" } else { family }) {
            LearnerLookup::Learner(learner) | LearnerLookup::Alias(learner) if !learner.runs_user_code => learner,
            _ => return Err(unsupported()),
        };
        let [can_classify, can_regress] =
            [PredictionTask::Binary, PredictionTask::Regression].map(|task| learner.tasks.contains(&task));
        if (classifier.is_some() && !can_classify) || (regressor.is_some() && !can_regress) {
            return Err(unsupported());
        }
        let needs_classes = (classifier.is_some() || (can_classify && !can_regress)) && !options.contains_key("task");
        let (columns, split) = (take_roles(&mut options, learner)?, take_split(&mut options, learner)?);
        let interval_level = options.remove("prediction_intervals").filter(|level| level.as_bool() != Some(false));
        let split = if interval_level.is_some() { Some(add_calibration_rows(split)) } else { split };
        let seed = options.remove("seed").unwrap_or_else(|| json!(0));
        let needs_scaling = learner.tasks.contains(&PredictionTask::Cluster) || learner.needs_shuffled_rows;
        let standardizes = take_flag(&mut options, "standardize_features", needs_scaling)?;
        // ML.GLOBAL_EXPLAIN needs nothing from training.
        take_flag(&mut options, "enable_global_explain", false)?;
        let mut train = Map::new();
        train.insert("algorithm".to_owned(), json!(learner.name));
        if regressor.is_some() && has_parameter(learner, "task") {
            train.insert("task".to_owned(), json!("regression"));
        }
        if take_flag(&mut options, "auto_class_weights", false)? {
            train.insert("class_weight".to_owned(), json!("balanced"));
        }
        for (key, mut value) in options {
            let mut names =
                PARAMETER_NAMES.iter().filter(|(option, _)| *option == key).flat_map(|(_, names)| names.iter().copied());
            let name = names.find(|name| has_parameter(learner, name)).unwrap_or(&key);
            if let ("activation" | "optimizer", Value::String(keyword)) = (name, &mut value) {
                keyword.make_ascii_lowercase();
            }
            if train.insert(name.to_owned(), value).is_some() {
                return Err(option_error(format!("two options set `{name}`"), format!("remove `{key}`")));
            }
        }
        Ok(Self { learner, needs_classes, train, columns, split, interval_level, seed, standardizes })
    }

    pub fn class_column(&self) -> Option<&str> {
        self.columns.get("target").filter(|_| self.needs_classes)?.as_str()
    }

    /// Returns the job without its tables and query.
    pub fn build_job(&self, name: &str, schema: &Schema, classes: &[Value]) -> Result<Job, JobError> {
        let mut document = json!({
            "version": 1, "name": name, "seed": self.seed, "tables": {"rows": "rows.parquet"},
            "columns": self.columns, "train": self.train, "publish": {"model": name},
        });
        if self.needs_classes && has_parameter(self.learner, "task") {
            document["train"]["task"] = Value::from(if classes.len() > 2 { "multiclass" } else { "binary" });
        }
        if let [_, larger] = classes {
            document["columns"]["positive"] = larger.clone();
        }
        if let Some(split) = &self.split {
            document["split"] = split.clone();
        }
        if let Some(level) = &self.interval_level {
            document["evaluate"] = json!({"prediction_intervals": level});
        }
        // A job file would read `$name` as a parameter.
        let source = JobSource { name: name.to_owned(), text: format!("{document:#}").replace('$', "$$") };
        let parsed = file::read(&source, &JobOverrides::default()).map_err(|diagnostics| {
            let messages: Vec<&str> = diagnostics.iter().map(|diagnostic| diagnostic.message.as_str()).collect();
            let hint = diagnostics.iter().find_map(|diagnostic| diagnostic.hint.clone());
            JobError { hint, ..JobError::at(STATEMENT_PATH, messages.join("; ")) }
        });
        let (mut job, steps) = (parsed?.job, self.list_steps(schema));
        if !steps.is_empty() {
            job.features = file::parse_learner_steps(&steps)?.steps;
        }
        // AutoML would select its model by the first of these metrics.
        let train = job.train.as_ref().filter(|train| !train.is_auto());
        if let Some(task) = train.and_then(|train| registry::task(&train.algorithm, &train.params))
            && (job.columns.target.is_some() || task == PredictionTask::Cluster)
        {
            job.evaluate.metrics = list_metric_columns(task).into_iter().map(|(_, metric)| metric.to_owned()).collect();
        }
        Ok(job)
    }

    /// Returns the preprocessing that the learner needs, written as in a job file.
    fn list_steps(&self, schema: &Schema) -> Vec<String> {
        let split_column = self.split.as_ref().and_then(|split| split.get("column"));
        // The job's validation reports a name that matches no column, or several.
        let find =
            |name: &Value| match_column(name.as_str()?, schema.fields().iter().map(|field| field.name().as_str()), "").ok()?;
        let role_columns: Vec<&str> = self.columns.values().chain(split_column).filter_map(find).collect();
        let has_role = |name: &str| role_columns.contains(&name);
        let (mut numbers, mut categories) = (Vec::new(), Vec::new());
        for field in schema.fields().iter().filter(|field| !has_role(field.name()) && self.learner.key_roles().is_empty()) {
            let name = field.name().replace('$', "$$");
            match FeatureType::from_arrow(field.data_type()) {
                Some(ty) if ty.is_number() => numbers.push(name),
                Some(FeatureType::Text) if !self.learner.accepts_categories => categories.push(name),
                Some(FeatureType::Bool) if !self.learner.accepts_missing => categories.push(name),
                _ => {}
            }
        }
        let steps = [
            (!numbers.is_empty() && !self.learner.accepts_missing).then(|| format!("impute: {}", json!(numbers))),
            (!numbers.is_empty() && self.standardizes).then(|| format!("standardize: {}", json!(numbers))),
            (!categories.is_empty()).then(|| format!("one_hot: {}", json!(categories))),
        ];
        steps.into_iter().flatten().collect()
    }
}

fn take_roles(options: &mut Map<String, Value>, learner: &RegistryEntry) -> Result<Map<String, Value>, JobError> {
    let defaults: &[(&str, &str)] = match (learner.is_recommender(), learner.needs_target()) {
        (true, _) => &[("target", "rating"), ("user", "user"), ("item", "item")],
        (false, true) => &[("target", "label")],
        (false, false) => &[],
    };
    let mut columns: Map<String, Value> = defaults.iter().map(|(role, column)| ((*role).to_owned(), json!(column))).collect();
    for (key, role) in ROLE_OPTIONS {
        let Some(value) = options.remove(key) else { continue };
        let [Value::String(column)] = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice) else {
            return Err(option_error(format!("`{key}` is {value}"), "name exactly one column"));
        };
        columns.insert(role.to_owned(), json!(column));
    }
    Ok(columns)
}

/// Adds held-out rows for prediction intervals to a split. Folds provide them if the statement fixes the training rows.
fn add_calibration_rows(split: Option<Value>) -> Value {
    let Some(mut split) = split else { return json!({"by": "random", "test": 0, "folds": 5}) };
    if split["by"] == "column" {
        split["folds"] = json!(5);
    } else {
        split["validation"] = json!(0.2);
    }
    split
}

fn take_split(options: &mut Map<String, Value>, learner: &RegistryEntry) -> Result<Option<Value>, JobError> {
    let method = take_keyword(options, "data_split_method").unwrap_or_else(|| "auto_split".to_owned());
    let (column, fraction) = (options.remove("data_split_col"), options.remove("data_split_eval_fraction"));
    let test = fraction.clone().unwrap_or_else(|| json!(0.2));
    match (method.as_str(), column, fraction) {
        ("no_split", None, None) => Ok(None),
        ("auto_split", None, None) if !learner.needs_target() => Ok(None),
        ("auto_split" | "random", None, _) => Ok(Some(json!({"by": "random", "test": test}))),
        ("seq", Some(column), _) => Ok(Some(json!({"by": "time", "column": column, "test": test}))),
        ("custom", Some(column), None) => Ok(Some(json!({"by": "column", "column": column}))),
        _ => Err(option_error(
            format!("the split method `{method}` is unknown or does not match the other data_split options"),
            "use 'no_split', 'random', or 'seq' or 'custom' with data_split_col; only 'random' and 'seq' take a fraction",
        )),
    }
}
