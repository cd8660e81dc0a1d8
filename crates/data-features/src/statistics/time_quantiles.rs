//! Quantiles of a date or timestamp column, for splits by time and look-ahead checks.

use arrow::datatypes::Schema;
use serde_json::{Value, json};
use sheaf_job_spec::features::statistics;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_statistics::counts::CountsOutput;
use sheaf_learn_statistics::quantiles::QuantilesOutput;

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowPredicate};
use crate::features::{FeatureType, FitError};
use crate::pipeline::FitRequest;
use crate::roles;

const NS_PER_DAY: i64 = 86_400_000_000_000;

/// Returns the request that computes the given quantiles of a date or timestamp column.
pub fn quantiles_request(column: &str, prepared: &Schema, probabilities: &[f64]) -> FitRequest {
    let outputs = vec![EncodedOutput { name: column.to_owned(), source: OutputSource::Number(column.to_owned()) }];
    let encoding = EncodingSpec { outputs, ..EncodingSpec::new(roles::to_feature_schema(prepared).inputs()) };
    let program =
        ProgramSpec { name: "quantiles".into(), params: json!({"probabilities": probabilities}), schema: encoding.schema() };
    FitRequest { label: format!("compute the time quantiles of {column}"), encoding, program }
}

/// Returns the request that counts the rows of a [`quantiles_request`] from the time `start` on, which is in nanoseconds.
pub fn later_rows_request(quantiles: &FitRequest, column: &str, start: i64) -> FitRequest {
    let is_date = quantiles.encoding.columns.iter().any(|(name, ty)| name == column && *ty == FeatureType::Date);
    let last_earlier = if is_date { start.saturating_sub(1).div_euclid(NS_PER_DAY) as f64 } else { (start as f64).next_down() };
    let test = RowPredicate::OutOfRange { column: column.to_owned(), min: None, max: Some(last_earlier) };
    let outputs = vec![EncodedOutput { name: column.to_owned(), source: OutputSource::Flag { test, filter: None } }];
    let encoding = EncodingSpec { outputs, ..quantiles.encoding.clone() };
    let program = ProgramSpec { name: "counts".into(), params: json!({}), schema: encoding.schema() };
    FitRequest { label: format!("count the latest rows by {column}"), encoding, program }
}

/// Returns the fraction of all rows that [`later_rows_request`] counted.
///
/// # Errors
/// Returns an error if the result is malformed.
pub fn read_later_fraction(request: &FitRequest, result: Value) -> Result<f64, FitError> {
    let CountsOutput { overall, .. } = statistics::decode_result(&request.label, result)?;
    Ok(overall.columns.first().map_or(0.0, |column| column.count as f64 / overall.rows as f64))
}

/// Extracts the quantiles from the result of [`quantiles_request`], in nanoseconds since the Unix epoch.
///
/// # Errors
/// Returns an error if the result is malformed or the column has nulls.
pub fn read_quantiles(request: &FitRequest, result: Value) -> Result<Vec<i64>, FitError> {
    let output: QuantilesOutput = statistics::decode_result(&request.label, result)?;
    let mut times = Vec::new();
    for column in &output.columns {
        if column.missing > 0 {
            let rows = column.values + column.missing;
            return Err(FitError::Data(format!(
                "`{}` is null in {} of {rows} rows: every row needs a time",
                column.name, column.missing
            )));
        }
        let is_date = request.encoding.columns.iter().any(|(name, ty)| *name == column.name && *ty == FeatureType::Date);
        let nanos_per_unit = if is_date { NS_PER_DAY } else { 1 };
        times.extend(column.quantiles.iter().map(|quantile| (quantile.upper as i64).saturating_mul(nanos_per_unit)));
    }
    Ok(times)
}
