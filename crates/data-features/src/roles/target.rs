//! Target encoding and validation for regression, binary and multiclass tasks.
//!
//! The classes are determined from all rows before anything is fitted, so a job with an unusable target fails early.

use std::collections::HashMap;

use arrow::array::ArrayRef;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::JobError;
use sheaf_job_spec::features::schema::FeatureSchema;
use sheaf_job_spec::features::statistics::DistinctValueCounts;
use sheaf_job_spec::{Job, TrainSpec};
use sheaf_learn::registry::{self, ALGORITHMS};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::target_transform::TargetTransform;

use crate::features::canonical_string::canonical_float;
use crate::features::column_types::to_f64;
use crate::features::distinct::map_strings;
use crate::features::{FeatureType, FitError};

/// Maximum number of classes in a target.
pub const MAX_CLASSES: u64 = 1_000;
/// Maximum number of classes listed in a message.
const MAX_LISTED_CLASSES: usize = 5;

/// The target column and its numeric encoding.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TargetSpec {
    /// The prepared column.
    pub column: String,
    /// The column's type.
    pub data_type: FeatureType,
    /// The encoding of the values.
    pub kind: TargetKind,
}

/// The numeric encoding of target values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetKind {
    /// The value itself; booleans are 0 and 1.
    Number,
    /// A time of at least 0, which is negated if the row is censored.
    Censored {
        /// The column that is 1 for an event and 0 for a censored row. Without it, no row is censored.
        event: Option<String>,
    },
    /// 1 for the positive class and 0 for the negative one. Classes are identified by their canonical strings.
    Binary {
        /// The class that is 0.
        negative: String,
        /// The class that is 1.
        positive: String,
    },
    /// The zero-based class index. Classes are identified by their canonical strings.
    Multiclass {
        /// The classes, with numbers in ascending order and strings in byte order.
        values: Vec<String>,
    },
}

impl TargetSpec {
    /// Returns the column that marks events.
    pub fn event_column(&self) -> Option<&str> {
        if let TargetKind::Censored { event } = &self.kind { event.as_deref() } else { None }
    }

    /// Checks survival times, and negates those of the censored rows. Other targets are unchanged.
    pub(crate) fn apply_censoring(&self, values: &mut [f64], events: Option<&[f64]>) -> Result<(), FitError> {
        let TargetKind::Censored { event } = &self.kind else { return Ok(()) };
        for (row, time) in values.iter_mut().enumerate() {
            *time = match events.map_or(1.0, |events| events[row]) {
                _ if *time < 0.0 => {
                    return Err(FitError::Data(format!(
                        "target `{}` has the negative time {time}; correct or remove these rows in `prepare`",
                        self.column
                    )));
                }
                1.0 => time.abs(),
                0.0 => -time.abs(),
                other => {
                    return Err(FitError::Data(format!(
                        "event `{}` has the value {other}, but it must be 1 for an event or 0 for a censored row; recode it in `prepare`",
                        event.as_deref().unwrap_or_default()
                    )));
                }
            };
        }
        Ok(())
    }

    /// Returns the class names in index order, or an empty list for a numeric target.
    pub fn classes(&self) -> Vec<String> {
        match &self.kind {
            TargetKind::Number | TargetKind::Censored { .. } => Vec::new(),
            TargetKind::Binary { negative, positive } => vec![negative.clone(), positive.clone()],
            TargetKind::Multiclass { values } => values.clone(),
        }
    }

    /// Encodes target values as numbers. `array` must have the type `data_type`. A null or an unknown class is an
    /// error.
    pub(crate) fn encode(&self, array: &ArrayRef) -> Result<Vec<f64>, FitError> {
        let encoded = match &self.kind {
            TargetKind::Number | TargetKind::Censored { .. } => to_f64(array, self.data_type),
            TargetKind::Binary { negative, positive } => self.classify(
                array,
                |text| (text == positive).then_some(1.0).or_else(|| (text == negative).then_some(0.0)),
                || format!("neither `{negative}` nor `{positive}`"),
            )?,
            TargetKind::Multiclass { values } => {
                let indices: HashMap<&str, f64> = values.iter().enumerate().map(|(i, v)| (v.as_str(), i as f64)).collect();
                self.classify(
                    array,
                    |text| indices.get(text).copied(),
                    || format!("not one of the model's classes: {}", abbreviate_values(values)),
                )?
            }
        };
        match encoded.iter().filter(|v| v.is_nan()).count() {
            0 => Ok(encoded),
            nulls => Err(null_error(&self.column, nulls as u64, encoded.len() as u64)),
        }
    }

    /// Returns each row's class index, with NaN for nulls. `describe_expected` completes the error message for an
    /// unknown value.
    fn classify(
        &self,
        array: &ArrayRef,
        class_of: impl Fn(&str) -> Option<f64>,
        describe_expected: impl FnOnce() -> String,
    ) -> Result<Vec<f64>, FitError> {
        let mut first_unknown = None;
        let indices = map_strings(array, self.data_type, f64::NAN, |text| {
            let class = class_of(text);
            if class.is_none() && first_unknown.is_none() {
                first_unknown = Some(text.to_owned());
            }
            class.unwrap_or(0.0)
        });
        match first_unknown {
            None => Ok(indices),
            Some(value) => {
                Err(FitError::Data(format!("target `{}` has the value `{value}`, which is {}", self.column, describe_expected())))
            }
        }
    }
}

/// Formats the first few values, followed by the number of remaining ones.
fn abbreviate_values(values: &[String]) -> String {
    let listed_values = values.iter().take(MAX_LISTED_CLASSES).map(|v| format!("`{v}`")).collect::<Vec<_>>().join(", ");
    if values.len() > MAX_LISTED_CLASSES {
        format!("{listed_values} and {} more", values.len() - MAX_LISTED_CLASSES)
    } else {
        listed_values
    }
}

/// Returns the task of the model that `train` produces.
fn task(train: &TrainSpec) -> Option<PredictionTask> {
    registry::task(&train.algorithm, &train.params)
}

/// Returns the encoding of a target that has no classes.
pub(crate) fn choose_numeric_kind(job: &Job) -> TargetKind {
    match job.train.as_ref().and_then(task) {
        Some(PredictionTask::Survival) => TargetKind::Censored { event: job.columns.event.clone() },
        _ => TargetKind::Number,
    }
}

/// Returns an error if the event column does not suit the learner, or has the wrong type.
fn check_event(job: &Job, train: &TrainSpec, feature_schema: &FeatureSchema) -> Option<JobError> {
    let column = feature_schema.get(job.columns.event.as_ref()?)?;
    if task(train) != Some(PredictionTask::Survival) {
        let error = JobError::at("columns.event", format!("{} does not model censored times", train.algorithm));
        return Some(error.hint("remove `event`, or use a survival learner: aft or cox"));
    }
    let message = format!("column `{}` is {}; the event must be bool or numeric", column.name, column.kind.name());
    let error = JobError::at("columns.event", message).hint("compute it in `prepare`, as in `status = 'dead' AS died`");
    (!column.ty().is_some_and(FeatureType::is_numeric_feature)).then_some(error)
}

/// Returns whether `train` is multiclass classification.
pub(crate) fn is_multiclass(train: &TrainSpec) -> bool {
    task(train) == Some(PredictionTask::Multiclass)
}

/// Returns whether `train` is binary or multiclass classification.
pub(crate) fn is_classifier(train: &TrainSpec) -> bool {
    task(train).is_some_and(PredictionTask::predicts_class)
}

/// Returns whether the target holds class labels, or `None` if no target is used for training or evaluation.
pub(crate) fn has_class_labels(job: &Job) -> Option<bool> {
    let train = job.train.as_ref()?;
    match task(train)? {
        // Anomaly detection is unsupervised, but a target provides labels for its evaluation.
        PredictionTask::Anomaly => job.columns.target.as_ref().map(|_| true),
        task if !task.info().is_supervised => None,
        _ => Some(is_classifier(train)),
    }
}

/// Returns whether `train` is unsupervised.
pub(crate) fn is_unsupervised(train: &TrainSpec) -> bool {
    task(train).is_some_and(|task| !task.info().is_supervised)
}

/// Rejects the weight and offset roles where an unsupervised learner cannot use them.
fn reject_supervised_roles(job: &Job, train: &TrainSpec, errors: &mut Vec<JobError>) {
    let weight = job.columns.weight.as_ref().filter(|_| task(train) == Some(PredictionTask::Anomaly));
    let offset = job.columns.offset.as_ref();
    let roles = [("weight", weight, "samples all rows uniformly"), ("offset", offset, "has no linear predictor")];
    for (role, _, reason) in roles.into_iter().filter(|(_, column, _)| column.is_some()) {
        let error = JobError::at(format!("columns.{role}"), format!("{} {reason}, so it takes no {role}", train.algorithm));
        errors.push(
            error.hint(format!(
                "remove `columns.{role}`, and list the column in `columns.ignore` to exclude it from the features"
            )),
        );
    }
}

/// Returns an error if the job has a target transform but trains no regression model.
fn check_transform(job: &Job) -> Option<JobError> {
    let name = job.columns.target_transform?.name();
    let task = task(job.train.as_ref()?).filter(|task| *task != PredictionTask::Regression)?;
    let message = format!("the target transform `{name}` needs a regression, but the task is {}", task.name());
    Some(JobError::at("columns.target_transform", message).hint("remove `target_transform`, or train a regression model"))
}

/// Transforms one target value.
///
/// # Errors
/// Returns an error if the value is outside the domain of the transform.
pub(crate) fn transform_value(column: &str, transform: TargetTransform, value: f64) -> Result<f64, FitError> {
    let transformed = transform.apply(value);
    if transformed.is_finite() {
        return Ok(transformed);
    }
    let log1p_hint = if value == 0.0 { "use `log1p`, or " } else { "" };
    Err(FitError::Data(format!(
        "target `{column}` has the value {value}, but `target_transform: {}` needs values that are {}; {log1p_hint}remove \
         these rows in `prepare`",
        transform.name(),
        transform.domain(),
    )))
}

/// Checks the target's role against the algorithm, before any row is read.
pub(crate) fn validate(job: &Job, feature_schema: &FeatureSchema, errors: &mut Vec<JobError>) {
    let path = "columns.target";
    errors.extend(check_transform(job));
    let Some(train) = &job.train else { return };
    if let Err(error) = registry::learner(&train.algorithm) {
        errors.push(JobError::at("train.algorithm", error.to_string()));
        return;
    }
    errors.extend(check_event(job, train, feature_schema));
    let lacks_supervision = is_unsupervised(train);
    if lacks_supervision {
        reject_supervised_roles(job, train, errors);
    }
    let Some(name) = &job.columns.target else {
        if lacks_supervision {
            return;
        }
        let error = JobError::at(path, format!("{} needs a target", train.algorithm));
        errors.push(error.hint("name the column to predict"));
        return;
    };
    if task(train) == Some(PredictionTask::Custom) {
        let error = JobError::at(path, "the task `custom` does not read `columns.target`");
        errors.push(error.hint(format!("write `target_columns: {name}` in `train` instead")));
    }
    if lacks_supervision && task(train) != Some(PredictionTask::Anomaly) {
        return;
    }
    // The only unsupervised task left is anomaly detection, whose target holds class labels.
    let has_classes = lacks_supervision || is_classifier(train);
    let is_ranking = registry::task(&train.algorithm, &train.params) == Some(PredictionTask::Ranking);
    if is_ranking && job.columns.query.is_none() {
        let error =
            JobError::at("columns.query", format!("{} ranks rows within queries and needs a query ID column", train.algorithm));
        errors.push(error.hint("name the column that groups rows into queries"));
    }
    if job.columns.positive.is_some() && (!has_classes || is_multiclass(train)) {
        let (target_description, hint) = match has_classes {
            true => ("a multiclass target here, which has no positive class", "remove it, or use `task: binary`"),
            false => (
                "a numeric target here, which has no positive class",
                "remove it, or use a classification algorithm or objective",
            ),
        };
        errors.push(JobError::at("columns.positive", format!("{} learns {target_description}", train.algorithm)).hint(hint));
    }
    let rejects_offset =
        registry::learner(&train.algorithm).is_ok_and(|learner| !learner.accepts_offset && !learner.is_recommender());
    if job.columns.offset.is_some() && rejects_offset && !lacks_supervision {
        errors.push(JobError::at("columns.offset", format!("{} does not support an offset", train.algorithm)).hint("remove it"));
    } else if job.columns.offset.is_some() && is_multiclass(train) {
        let error =
            JobError::at("columns.offset", format!("{} does not support an offset for multiclass targets", train.algorithm));
        errors.push(error.hint("remove it"));
    }
    let Some(col) = feature_schema.get(name) else { return };
    let is_valid_type = |ty: FeatureType| ty.is_numeric_feature() || (has_classes && ty == FeatureType::Text);
    if !col.ty().is_some_and(is_valid_type) {
        let expected_types = if has_classes { "text, bool or numeric" } else { "numeric" };
        let message =
            format!("column `{name}` is {}; the target of {} must be {expected_types}", col.kind.name(), train.algorithm);
        errors.push(JobError::at(path, message).hint("cast it in `prepare`, or name another column"));
    }
}

/// The hint for a target with more than `MAX_CLASSES` classes.
pub(crate) const TOO_MANY_CLASSES_HINT: &str = "that is the maximum number of classes; group rare classes in `prepare`, or choose a regression `task`, `objective` \
     or algorithm";

/// Determines the target's classes from its value counts over all rows. There must be exactly two, or at least two if
/// `is_multiclass_task` is set. `positive` is the job's `columns.positive`.
pub(crate) fn determine_classes(
    ty: FeatureType,
    counts: &DistinctValueCounts,
    positive: Option<&Value>,
    is_multiclass_task: bool,
) -> Result<TargetKind, FitError> {
    let name = &counts.name;
    if counts.nulls > 0 {
        return Err(null_error(name, counts.nulls, counts.rows));
    }
    let values: Vec<&str> = counts.values.iter().map(|(v, _)| v.as_str()).collect();
    if let [single_class] = values[..] {
        let message = format!(
            "target `{name}` has the single class `{single_class}` in all {} rows; training needs at least two classes",
            counts.rows
        );
        return Err(FitError::Data(message));
    }
    if is_multiclass_task {
        return sort_classes(ty, name, &values).map(|values| TargetKind::Multiclass { values });
    }
    let [first, second] = values[..] else {
        let learners = ALGORITHMS.iter().filter(|e| e.tasks.contains(&PredictionTask::Multiclass)).map(|e| e.name);
        let learners = learners.collect::<Vec<_>>().join(", ");
        let advice = format!("set `task: multiclass` (supported by {learners}), or make it binary in `prepare`");
        return Err(FitError::Data(format!(
            "target `{name}` has {} values, but binary classification needs two; {advice}",
            values.len()
        )));
    };
    let binary = |negative: &str, positive: &str| TargetKind::Binary { negative: negative.into(), positive: positive.into() };
    match positive.map(canonical_string) {
        Some(p) if p == first => Ok(binary(second, first)),
        Some(p) if p == second => Ok(binary(first, second)),
        Some(p) => Err(JobError::at("columns.positive", format!("target `{name}` has no value `{p}`"))
            .hint(format!("its values are `{first}` and `{second}`"))
            .into()),
        // Booleans and 0/1 labels have an obvious positive class, which sorts second.
        None if ty == FeatureType::Bool || (ty.is_number() && (first, second) == ("0", "1")) => Ok(binary(first, second)),
        None => Err(JobError::at("columns.positive", format!("target `{name}` has the values `{first}` and `{second}`"))
            .hint(format!("specify the positive class, for example positive: {second}"))
            .into()),
    }
}

/// Sorts the classes into index order, which depends only on their values.
fn sort_classes(ty: FeatureType, name: &str, values: &[&str]) -> Result<Vec<String>, FitError> {
    if !ty.is_number() {
        // The vocabulary is already sorted. Sort again anyway, because class indices are stored in models.
        let mut values = values.to_vec();
        values.sort_unstable();
        return Ok(values.into_iter().map(str::to_owned).collect());
    }
    let parse_integer = |value: &&str| match value.parse::<i128>() {
        Ok(number) => Ok((number, (*value).to_owned())),
        Err(_) => Err(FitError::Data(format!(
            "target `{name}` has the value `{value}`; class labels must be strings, booleans or integers: cast it in \
             `prepare`, or train a regression model"
        ))),
    };
    let mut numbers = values.iter().map(parse_integer).collect::<Result<Vec<_>, _>>()?;
    numbers.sort_unstable();
    Ok(numbers.into_iter().map(|(_, value)| value).collect())
}

/// Returns the canonical string of a class label from the job file, so that `2.0` matches the class `2`.
fn canonical_string(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) if number.is_f64() => canonical_float(number.as_f64().unwrap_or(f64::NAN)),
        other => other.to_string(),
    }
}

/// Returns the error for a target with nulls.
pub(crate) fn null_error(column: &str, nulls: u64, rows: u64) -> FitError {
    FitError::Data(format!("target `{column}` has {nulls} nulls in {rows} rows; remove these rows in `prepare`"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Checks the `(negative, positive)` classes of a binary target, or a fragment of the error.
    fn check(ty: FeatureType, values: &[&str], positive: Option<Value>, expected: Result<(&str, &str), &str>) {
        let values = values.iter().map(|v| (v.to_string(), 5)).collect();
        let counts = DistinctValueCounts { name: "y".into(), rows: 10, nulls: 0, values };
        let found = determine_classes(ty, &counts, positive.as_ref(), /* is_multiclass_task */ false);
        match expected {
            Ok((negative, positive)) => {
                let expected = TargetKind::Binary { negative: negative.into(), positive: positive.into() };
                assert_eq!(found.unwrap(), expected);
            }
            Err(part) => {
                let text = found.unwrap_err().to_string();
                assert!(text.contains(part), "{text}");
            }
        }
    }

    #[test]
    fn two_values_make_classes() {
        check(FeatureType::Int(64), &["0", "1"], None, Ok(("0", "1")));
        check(FeatureType::Float64, &["0", "1"], None, Ok(("0", "1")));
        check(FeatureType::Bool, &["false", "true"], None, Ok(("false", "true")));
        check(FeatureType::Bool, &["false", "true"], Some(false.into()), Ok(("true", "false")));
        check(FeatureType::Text, &["no", "yes"], Some("yes".into()), Ok(("no", "yes")));
        check(FeatureType::Int(64), &["1", "2"], Some(1.into()), Ok(("2", "1")));
        check(FeatureType::Float64, &["1", "2"], Some(serde_json::json!(2.0)), Ok(("1", "2")));
    }

    #[test]
    fn invalid_binary_targets_are_rejected() {
        check(FeatureType::Text, &["0", "1"], None, Err("specify the positive class"));
        check(FeatureType::Int(64), &["1", "2"], None, Err("has the values `1` and `2`"));
        check(FeatureType::Int(64), &["1"], None, Err("single class `1` in all 10 rows"));
        check(
            FeatureType::Int(64),
            &["0", "1", "2"],
            None,
            Err("has 3 values, but binary classification needs two; set `task: multiclass`"),
        );
        check(FeatureType::Text, &["no", "yes"], Some("maybe".into()), Err("has no value `maybe`"));
    }

    fn check_multiclass(ty: FeatureType, values: &[&str], expected: Result<&[&str], &str>) {
        let values = values.iter().map(|v| (v.to_string(), 5)).collect();
        let found = determine_classes(
            ty,
            &DistinctValueCounts { name: "y".into(), rows: 10, nulls: 0, values },
            None,
            /* is_multiclass_task */ true,
        );
        match expected {
            Ok(values) => {
                let values = values.iter().map(|v| (*v).to_owned()).collect();
                assert_eq!(found.unwrap(), TargetKind::Multiclass { values });
            }
            Err(part) => {
                let text = found.unwrap_err().to_string();
                assert!(text.contains(part), "{text}");
            }
        }
    }

    #[test]
    fn multiclass_labels_have_a_canonical_order() {
        check_multiclass(FeatureType::Int(64), &["-1", "10", "2"], Ok(&["-1", "2", "10"]));
        check_multiclass(FeatureType::UInt(64), &["0", "18446744073709551615", "7"], Ok(&["0", "7", "18446744073709551615"]));
        check_multiclass(FeatureType::Float64, &["0", "10", "3"], Ok(&["0", "3", "10"]));
        check_multiclass(FeatureType::Text, &["10", "9", "Zürich", "a"], Ok(&["10", "9", "Zürich", "a"]));
        check_multiclass(FeatureType::Bool, &["false", "true"], Ok(&["false", "true"]));
        check_multiclass(FeatureType::Text, &["a"], Err("single class `a`"));
        check_multiclass(
            FeatureType::Float64,
            &["0.5", "1"],
            Err("has the value `0.5`; class labels must be strings, booleans or integers"),
        );
        check_multiclass(FeatureType::Float64, &["0", "inf"], Err("has the value `inf`"));
    }

    #[test]
    fn classes_are_encoded_by_index() {
        let values = ["a", "b", "c", "d", "e", "f", "g"].map(str::to_owned).to_vec();
        let spec = TargetSpec { column: "y".into(), data_type: FeatureType::Text, kind: TargetKind::Multiclass { values } };
        let read = |rows: Vec<Option<&str>>| {
            let array: ArrayRef = std::sync::Arc::new(arrow::array::StringArray::from(rows));
            spec.encode(&array).map_err(|e| e.to_string())
        };
        assert_eq!(read(vec![Some("g"), Some("a"), Some("c")]), Ok(vec![6.0, 0.0, 2.0]));
        let unknown = "target `y` has the value `z`, which is not one of the model's classes: `a`, `b`, `c`, `d`, `e` and 2 more";
        assert_eq!(read(vec![Some("a"), Some("z"), Some("y")]), Err(unknown.into()));
        assert!(read(vec![Some("a"), None]).is_err_and(|e| e.contains("target `y` has 1 nulls in 2 rows")));
    }
}
