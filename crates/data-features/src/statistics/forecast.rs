//! Forecast inputs: validates the columns of the series, and reads a few values of a dataset for the driver.

use arrow::datatypes::Schema;
use serde_json::json;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_job_spec::checks::no_look_ahead;
use sheaf_job_spec::forecast::{COLUMN_PREFIX, ForecastSpec};
use sheaf_learn_core::program::ProgramSpec;
use sheaf_sql_planner::frontend::PlannedQuery;
use sheaf_sql_planner::frontend::scoring::target_leakage::{TargetReach, trace_target_reach};

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowPredicate};
use crate::features::FeatureType;
use crate::pipeline::FitRequest;
use crate::roles::to_feature_schema;

/// Checks that the series have the columns of a forecast, so that no error points into the generated SQL.
pub(crate) fn check_series_columns(forecast: &ForecastSpec, series: &Schema) -> Result<(), JobError> {
    let schema = to_feature_schema(series);
    let find = |path: &str, name: &str| schema.get(name).ok_or_else(|| schema.unknown_column_error(path, name));
    for (path, names) in [("columns.group", &forecast.series), ("forecast.known", &forecast.known)] {
        names.iter().try_for_each(|name| find(path, name).map(|_| ()))?;
    }
    let time = find("columns.time", &forecast.time)?;
    if !matches!(time.ty(), Some(FeatureType::Date | FeatureType::Timestamp)) {
        let message = format!("column `{}` is {}; a forecast needs dates or timestamps", time.name, time.kind.name());
        return Err(JobError::at("columns.time", message).hint("convert it in `prepare`, with CAST(… AS DATE) or make_date"));
    }
    let target = find("columns.target", &forecast.target)?;
    if !target.ty().is_some_and(FeatureType::is_number) {
        let message = format!("column `{}` is {}; a forecast needs a numeric target", target.name, target.kind.name());
        return Err(JobError::at("columns.target", message).hint("cast it in `prepare`"));
    }
    if let Some(column) = schema.cols.iter().find(|column| column.name.starts_with(COLUMN_PREFIX)) {
        let message = format!("column `{}` starts with `{COLUMN_PREFIX}`, which is reserved for generated columns", column.name);
        return Err(JobError::at("forecast", message).hint("rename it in `prepare`"));
    }
    Ok(())
}

/// Rejects known columns that the query computes from the target after the origin. Returns warnings about other columns
/// that may read those values.
pub(crate) fn check_target_leakage(forecast: &ForecastSpec, job: &Job, query: &PlannedQuery) -> Result<Vec<String>, JobError> {
    let target = &forecast.target;
    let horizon = forecast.examples.horizon;
    // The look-ahead check compares values, so it also knows which branch of a CASE a parameter selects.
    let is_checked = job.checks.iter().any(|check| check.rule.kind == no_look_ahead::NAME);
    let mut warnings = Vec::new();
    for (name, reach) in trace_target_reach(&query.plan, target, &forecast.time, &forecast.series, horizon as u64) {
        match (forecast.known.contains(&name), reach) {
            (true, TargetReach::Recent | TargetReach::Future) => {
                let message = format!("`{name}` is computed from the target `{target}`, so it is not known in advance");
                let hint =
                    format!("remove it from `known` to use its value at the origin, or use a lag of at least {horizon} rows");
                return Err(JobError::at("forecast.known", message).hint(hint));
            }
            (true, TargetReach::Unknown) => warnings.push(format!(
                "forecast.known: `{name}` is computed from the same table columns as the target `{target}`; unless it reads only \
                 targets that are at least {horizon} periods older than its row, the backtests are too optimistic"
            )),
            (false, TargetReach::Future) if !is_checked && !job.columns.ignores(&name) => warnings.push(format!(
                "forecast: `{name}` is computed from later values of the target `{target}`, so the backtests are too optimistic; \
                 end its window at the current row, or list it in `columns.ignore`"
            )),
            _ => {}
        }
    }
    Ok(warnings)
}

/// Returns the request for some columns of the first `limit` rows that satisfy an SQL predicate, as strings.
pub fn first_values_request(schema: &Schema, columns: &[&str], filter: Option<String>, limit: usize) -> FitRequest {
    let flag = EncodedOutput { name: String::new(), source: OutputSource::Flag { test: RowPredicate::AllRows, filter } };
    let values = columns.iter().map(|&name| EncodedOutput { name: name.to_owned(), source: OutputSource::Text(name.to_owned()) });
    let outputs = std::iter::once(flag).chain(values).collect();
    let encoding = EncodingSpec { outputs, ..EncodingSpec::new(to_feature_schema(schema).inputs()) };
    let program = ProgramSpec { name: "examples".into(), params: json!({"most": limit, "flags": 1}), schema: encoding.schema() };
    FitRequest { label: format!("read {}", columns.join(", ")), encoding, program }
}
