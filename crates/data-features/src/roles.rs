//! Column roles (target, weight, key, ...): assigns them to the prepared columns and validates them against each other
//! and the column types.

mod keys;
pub(crate) mod ranking_checks;
pub mod target;

use std::collections::HashSet;

use arrow::datatypes::{FieldRef, Schema};
use sheaf_errors::JobError;
use sheaf_job_spec::features::FeaturePlan;
use sheaf_job_spec::features::schema::{FeatureColumn, FeatureColumnKind, FeatureSchema};
use sheaf_job_spec::forecast::COLUMN_PREFIX;
use sheaf_job_spec::{Job, SplitSpec, Stratification, TimeSplit};

use crate::features::column_types::type_name;
use crate::features::{FeatureType, expression};

/// Returns the prepared columns with their roles assigned, and appends any validation errors to `errors`.
pub(crate) fn assign_roles(job: &Job, prepared: &Schema, errors: &mut Vec<JobError>) -> FeatureSchema {
    let mut feature_schema = to_feature_schema(prepared);
    let mut names = HashSet::new();
    for field in prepared.fields() {
        if !names.insert(field.name()) {
            let error = JobError::at("prepare", format!("duplicate column name `{}`", field.name()));
            errors.push(error.hint("rename one of them with AS"));
        }
    }
    for (path, role, name) in declared_roles(job) {
        // As in feature steps, the name of a column is no pattern.
        match name.strip_suffix('*').filter(|_| role == "ignore" && feature_schema.get(&name).is_none()) {
            Some(prefix) => ignore_prefix(job, &mut feature_schema, &path, prefix, errors),
            None => assign_role(&mut feature_schema, &path, role, &name, errors),
        }
    }
    for col in feature_schema.cols.iter_mut().filter(|col| col.role.is_none() && is_pandas_index(&col.name)) {
        (col.role, col.feature) = (Some(PANDAS_INDEX_ROLE.to_owned()), false);
    }
    keys::apply(job, &mut feature_schema, errors);
    mark_categorical(job, &mut feature_schema, errors);
    validate_role_types(job, &feature_schema, errors);
    validate_split_fractions(job, errors);
    feature_schema
}

/// Role of a pandas index column. It is excluded from the features, because it leaks the target if the rows were sorted
/// by it.
pub(crate) const PANDAS_INDEX_ROLE: &str = "row label";

/// Returns whether `name` is an index column written by pandas, such as `__index_level_0__`.
fn is_pandas_index(name: &str) -> bool {
    let level = name.strip_prefix("__index_level_").and_then(|rest| rest.strip_suffix("__"));
    level.is_some_and(|level| !level.is_empty() && level.bytes().all(|b| b.is_ascii_digit()))
}

/// Returns the prepared columns without roles.
pub(crate) fn to_feature_schema(prepared: &Schema) -> FeatureSchema {
    let column = |field: &FieldRef| match FeatureType::from_arrow(field.data_type()) {
        Some(ty) => FeatureColumn::plain(field.name(), ty),
        // `Bool` is a placeholder, because `kind` is overridden.
        None => FeatureColumn {
            kind: FeatureColumnKind::Unsupported(type_name(field.data_type())),
            ..FeatureColumn::plain(field.name(), FeatureType::Bool)
        },
    };
    prepared.fields().iter().map(column).collect()
}

/// Returns the `(path, role, column)` of every role in the job, with the exclusive roles first.
fn declared_roles(job: &Job) -> Vec<(String, &'static str, String)> {
    let roles = &job.columns;
    let mut declared = Vec::new();
    let single_column_roles = [
        ("target", &roles.target),
        ("weight", &roles.weight),
        ("offset", &roles.offset),
        ("event", &roles.event),
        ("time", &roles.time),
        ("group", &roles.group),
        ("query", &roles.query),
    ];
    for (role, name) in single_column_roles.into_iter().chain(roles.learner_key_roles()) {
        declared.extend(name.iter().map(|n| (format!("columns.{role}"), role, n.clone())));
    }
    if let Some(SplitSpec::Column { column, .. }) = &job.split {
        declared.push(("split.column".into(), "split", column.clone()));
    }
    if let Some(SplitSpec::Time(TimeSplit { column: Some(column), .. })) = &job.split {
        declared.push(("split.column".into(), "split", column.clone()));
    }
    if let Some(SplitSpec::Random { strata: Some(Stratification { column: Some(column), .. }), .. }) = &job.split {
        declared.push(("split.column".into(), "split", column.clone()));
    }
    for (role, names) in [("key", &roles.key), ("ignore", &roles.ignore)] {
        let path = |i: usize| if names.len() == 1 { format!("columns.{role}") } else { format!("columns.{role}[{i}]") };
        declared.extend(names.iter().enumerate().map(|(i, n)| (path(i), role, n.clone())));
    }
    declared
}

/// Assigns `role` to the column `name`. Target, weight and offset are exclusive. Key, time, group, query, split and
/// ignore may share a column.
fn assign_role(feature_schema: &mut FeatureSchema, path: &str, role: &str, name: &str, errors: &mut Vec<JobError>) {
    let Some(col) = feature_schema.get_mut(name) else {
        errors.push(feature_schema.unknown_column_error(path, name));
        return;
    };
    // A column with several roles lists them separated by commas. `ignore` is not added to another role.
    match &mut col.role {
        None => col.role = Some(role.to_string()),
        Some(existing_role)
            if ["target", "weight", "offset"].contains(&existing_role.as_str()) || ["weight", "offset"].contains(&role) =>
        {
            let message = format!("column `{name}` cannot be both {role} and {existing_role}");
            errors.push(JobError::at(path, message).hint(format!("name another column, or remove columns.{existing_role}")));
        }
        Some(existing_role) if existing_role != role && role != "ignore" => *existing_role = format!("{existing_role}, {role}"),
        Some(_) => {}
    }
    col.feature = false;
}

/// Ignores the columns that start with `prefix`, except for those that have a role or that a forecast generates.
fn ignore_prefix(job: &Job, feature_schema: &mut FeatureSchema, path: &str, prefix: &str, errors: &mut Vec<JobError>) {
    let is_generated = |name: &str| job.forecast.is_some() && name.starts_with(COLUMN_PREFIX);
    let mut has_match = false;
    for col in feature_schema.cols.iter_mut().filter(|col| col.name.starts_with(prefix) && !is_generated(&col.name)) {
        has_match = true;
        col.role.get_or_insert_with(|| "ignore".to_owned());
        col.feature = false;
    }
    if !has_match {
        errors.push(JobError::at(path, format!("`{prefix}*` matches no column")).hint("correct or remove the pattern"));
    }
}

/// Marks the integer columns in `columns.categorical` as categorical, and reports those of unsupported types.
fn mark_categorical(job: &Job, feature_schema: &mut FeatureSchema, errors: &mut Vec<JobError>) {
    for (i, name) in job.columns.categorical.iter().enumerate() {
        let path = format!("columns.categorical[{i}]");
        match feature_schema.get_mut(name) {
            None => errors.push(feature_schema.unknown_column_error(&path, name)),
            Some(col) if col.ty().is_some_and(FeatureType::is_integer) => col.categorical = true,
            // Strings and booleans are always categorical.
            Some(col) if matches!(col.ty(), Some(FeatureType::Text | FeatureType::Bool)) => {}
            Some(col) => {
                let message =
                    format!("column `{name}` is {}; only integer columns can be marked as categorical", col.kind.name());
                errors.push(JobError::at(path, message).hint("cast it in `prepare`, or remove it from the list"));
            }
        }
    }
}

/// Checks that the weight, offset, split and target columns have types that suit their roles.
fn validate_role_types(job: &Job, feature_schema: &FeatureSchema, errors: &mut Vec<JobError>) {
    for (role, name) in [("weight", &job.columns.weight), ("offset", &job.columns.offset)] {
        let Some(col) = name.as_deref().and_then(|n| feature_schema.get(n)) else { continue };
        if !col.ty().is_some_and(FeatureType::is_number) {
            let message = format!("column `{}` is {}; the {role} must be numeric", col.name, col.kind.name());
            errors.push(JobError::at(format!("columns.{role}"), message).hint("cast it in `prepare`"));
        }
    }
    if let Some(SplitSpec::Column { column, .. }) = &job.split
        && let Some(col) = feature_schema.get(column)
        && col.ty() != Some(FeatureType::Text)
    {
        let message =
            format!("column `{column}` is {}; the split column must be text with the name of each row's split", col.kind.name());
        errors.push(
            JobError::at("split.column", message).hint("create one in `prepare`: CASE WHEN … THEN 'test' ELSE 'train' END"),
        );
    }
    if let Some(SplitSpec::Time(split)) = &job.split
        && let Some(col) = split.column.as_ref().or(job.columns.time.as_ref()).and_then(|name| feature_schema.get(name))
        && !matches!(col.ty(), Some(FeatureType::Date | FeatureType::Timestamp))
    {
        let message = format!("column `{}` is {}; a split by time needs a date or timestamp column", col.name, col.kind.name());
        errors.push(JobError::at("split", message).hint("create one in `prepare`: CAST(… AS TIMESTAMP)"));
    }
    if let Some(SplitSpec::Random { strata: Some(strata), .. }) = &job.split
        && let Some(col) = strata.column.as_ref().or(job.columns.target.as_ref()).and_then(|name| feature_schema.get(name))
        && !col.ty().is_some_and(|ty| ty.is_category() || ty.is_number())
    {
        let message =
            format!("column `{}` is {}; a stratified split needs a categorical or numeric column", col.name, col.kind.name());
        errors.push(JobError::at("split", message).hint("set `column: …` to a column of class labels, or use `by: random`"));
    }
    target::validate(job, feature_schema, errors);
}

fn validate_split_fractions(job: &Job, errors: &mut Vec<JobError>) {
    let Some(SplitSpec::Random { test, validation, .. }) = &job.split else { return };
    let is_fraction = |f: f64| (0.0..1.0).contains(&f);
    if !is_fraction(*test) || !is_fraction(*validation) || test + validation >= 1.0 {
        let message = format!("test {test} and validation {validation} are not valid fractions or leave no training rows");
        errors.push(JobError::at("split", message).hint("each must be at least 0, and their sum less than 1"));
    }
}

/// Validates roles and steps against the prepared columns.
pub(crate) fn plan(job: &Job, prepared: &Schema) -> Result<FeaturePlan, Vec<JobError>> {
    let mut errors = Vec::new();
    let feature_schema = assign_roles(job, prepared, &mut errors);
    sheaf_job_spec::features::plan_features(job, feature_schema, errors, &expression::ExpressionPlanner)
}
