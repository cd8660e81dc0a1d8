//! Case-insensitive column names in a job: gives each name the spelling that the data has.
//!
//! The job is changed once, when it is accepted, so that its phases and its model only see exact names. SQL, feature steps and
//! checks match their own names when they are planned.

use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use serde_json::Value;
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_job_spec::{Job, SplitSpec, TimeSplit};
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::column_names::respell;
use sheaf_table_spec::{ColumnRoles, TableSpec};

use super::plan;

/// The learners' parameters whose keys or strings are columns.
const COLUMN_PARAMETERS: [&str; 7] =
    ["monotone", "interactions", "text_columns", "binary_columns", "integer_columns", "float_columns", "target_columns"];

/// Respells the names in `job`, and leaves those that match nothing to its validation. `complete` is the job with what it
/// inherits from a model, if it has one.
#[inline(never)]
pub fn respell_columns<'a>(
    job: &'a mut Job,
    complete: Option<&'a Job>,
    execution: &'a ExecutionContext,
    now_ns: i64,
) -> BoxFuture<'a, Result<(), DataError>> {
    Box::pin(async move {
        for table in
            job.tables.iter_mut().filter(|table| table.sql.is_none() && (!table.schema.is_empty() || table.time.is_some()))
        {
            let undeclared = TableSpec { schema: Default::default(), time: None, ..table.clone() };
            let probe = Job { tables: vec![undeclared], params: job.params.clone(), ..Job::named("columns") };
            let Some(schema) = plan_schema(&probe, execution, now_ns).await? else { continue };
            if let Some(time) = &mut table.time {
                respell(time, list_names(&schema), &format!("tables.{}.time", table.name))?;
            }
            for (mut name, kind) in table.schema.clone() {
                let written = name.clone();
                respell(&mut name, list_names(&schema), &format!("tables.{}.schema", table.name))?;
                if !table.schema.contains_key(&name) {
                    table.schema.remove(&written);
                    table.schema.insert(name, kind);
                }
            }
        }

        // The roles that planning checks may be the ones to respell.
        let source = complete.unwrap_or(&*job);
        let source = source.series_job().unwrap_or_else(|| source.clone());
        let columns = ColumnRoles {
            target: source.columns.target.clone(),
            ignore: source.columns.ignore.clone(),
            ..ColumnRoles::default()
        };
        let Some(schema) = plan_schema(&Job { columns, split: None, ..source }, execution, now_ns).await? else { return Ok(()) };
        for (path, name) in list_prepared_names(job) {
            respell(name, list_names(&schema), path)?;
        }

        // These may also name the outputs of feature steps.
        let features =
            crate::roles::plan(&Job { train: None, ..job.clone() }, &schema).map(|plan| plan.schema.cols).unwrap_or_default();
        let names: Vec<&str> = list_names(&schema).chain(features.iter().map(|column| column.name.as_str())).collect();
        Ok(respell_feature_names(job, &names)?)
    })
}

/// Returns the schema of a job's rows, or `None` if the job has an error.
async fn plan_schema(job: &Job, execution: &ExecutionContext, now_ns: i64) -> Result<Option<SchemaRef>, DataError> {
    match plan(job, execution, now_ns).await {
        Ok(planned) => Ok(Some(planned.schema)),
        Err(DataError::Job(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

fn list_names(schema: &SchemaRef) -> impl Iterator<Item = &str> {
    schema.fields().iter().map(|field| field.name().as_str())
}

/// Returns the names of prepared columns in a job, each with its path in the job file.
fn list_prepared_names(job: &mut Job) -> Vec<(&'static str, &mut String)> {
    let ColumnRoles {
        target,
        key,
        time,
        group,
        query,
        user,
        item,
        items,
        source,
        destination,
        event,
        weight,
        offset,
        categorical,
        ignore,
        target_transform: _,
        positive: _,
    } = &mut job.columns;
    let single_roles = [target, time, group, query, user, item, items, source, destination, event, weight, offset];
    let roles = single_roles.into_iter().flatten().chain(key).chain(categorical).chain(ignore);
    let mut sections: Vec<(&'static str, Vec<&mut String>)> = vec![("columns", roles.collect())];

    let split_column = match &mut job.split {
        Some(SplitSpec::Column { column, .. }) => Some(column),
        Some(SplitSpec::Time(TimeSplit { column, .. })) => column.as_mut(),
        Some(SplitSpec::Random { strata: Some(strata), .. }) => strata.column.as_mut(),
        _ => None,
    };
    sections.push(("split.column", split_column.into_iter().collect()));
    if let Some(forecast) = job.forecast.as_deref_mut() {
        let names = [&mut forecast.time, &mut forecast.target].into_iter().chain(&mut forecast.series).chain(&mut forecast.known);
        sections.push(("forecast", names.collect()));
    }

    let evaluate = &mut job.evaluate;
    let fairness = evaluate.fairness.iter_mut().flat_map(|fairness| &mut fairness.columns);
    let limits = evaluate.metric_thresholds.iter_mut().map(|threshold| &mut threshold.slice);
    sections.push(("evaluate", evaluate.slices.iter_mut().chain(fairness).chain(limits).flatten().collect()));
    sections.extend(job.monitor.iter_mut().map(|monitor| ("monitor.slices", monitor.slices.iter_mut().collect())));
    sections.extend(
        job.predict.iter_mut().map(|section| ("predict", section.keep.iter_mut().chain(&mut section.partition_by).collect())),
    );
    sections.push(("write.partition_by", job.write.partition_by.iter_mut().collect()));
    sections.into_iter().flat_map(|(path, names)| names.into_iter().map(move |name| (path, name))).collect()
}

fn respell_feature_names(job: &mut Job, columns: &[&str]) -> Result<(), JobError> {
    for name in job.evaluate.explain.iter_mut().flat_map(|explain| &mut explain.dependence) {
        respell(name, columns.iter().copied(), "evaluate.explain")?;
    }
    if let Some(monitor) = job.monitor.as_deref_mut() {
        for limit in [&mut monitor.drift, &mut monitor.fairness, &mut monitor.quality].into_iter().flatten() {
            for name in limit.columns.iter_mut().chain(&mut limit.except) {
                respell(name, columns.iter().copied(), "monitor")?;
            }
        }
    }
    for train in job.train.iter_mut().chain(job.tune.iter_mut().flat_map(|tune| &mut tune.learners)) {
        for (name, value) in train.params.iter_mut().filter(|(name, _)| COLUMN_PARAMETERS.contains(&name.as_str())) {
            respell_parameter(value, columns, &format!("train.{name}"))?;
        }
    }
    Ok(())
}

fn respell_parameter(value: &mut Value, columns: &[&str], path: &str) -> Result<(), JobError> {
    match value {
        Value::String(name) => respell(name, columns.iter().copied(), path).map(drop),
        Value::Array(items) => items.iter_mut().try_for_each(|item| respell_parameter(item, columns, path)),
        Value::Object(entries) => {
            for (mut name, entry) in std::mem::take(entries) {
                respell(&mut name, columns.iter().copied(), path)?;
                if entries.insert(name.clone(), entry).is_some() {
                    return Err(JobError::at(path, format!("column `{name}` is listed twice")).hint("remove one spelling"));
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}
