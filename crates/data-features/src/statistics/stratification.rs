//! Stratified splits: computes the cut points that divide each class in the same proportions.
//!
//! Row IDs are hashed into buckets. A cut point is the bucket at which one split or fold of a class ends.

use arrow::datatypes::Schema;
use serde_json::{Value, json};
use sheaf_job_spec::features::statistics;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_statistics::strata::StrataOutput;

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowIds};
use crate::features::FitError;
use crate::pipeline::FitRequest;
use crate::roles;

/// Maximum number of classes.
const MAX_CLASSES: u64 = 1_000;

/// A class's canonical string, and its cut points.
pub type ClassCuts = (String, Vec<u32>);

/// Returns the request that computes each class's cut points for the ascending cumulative `fractions`.
pub fn cuts_request(column: &str, prepared: &Schema, seed: u64, fractions: &[f64]) -> FitRequest {
    let outputs = vec![EncodedOutput { name: column.to_owned(), source: OutputSource::Text(column.to_owned()) }];
    let encoding =
        EncodingSpec { outputs, row_ids: RowIds::OfRows, ..EncodingSpec::new(roles::to_feature_schema(prepared).inputs()) };
    // The algorithm's parameter for the fractions is called `shares`.
    let params = json!({"seed": seed, "shares": fractions, "limit": MAX_CLASSES});
    let program = ProgramSpec { name: "strata".into(), params, schema: encoding.schema() };
    FitRequest { label: format!("count the classes of {column}"), encoding, program }
}

/// Extracts the cut points from the result of [`cuts_request`].
///
/// # Errors
/// Returns an error if the result is malformed, a row has no class, or a numeric column has a non-integer value.
pub fn read_cuts(request: &FitRequest, result: Value) -> Result<Vec<ClassCuts>, FitError> {
    let strata: StrataOutput = statistics::decode_result(&request.label, result)?;
    let column = request.encoding.outputs.first().map_or("", |output| output.name.as_str());
    if strata.nulls > 0 {
        let rows = strata.nulls + strata.classes.iter().map(|class| class.rows).sum::<u64>();
        return Err(FitError::Data(format!(
            "`{column}` is null in {} of {rows} rows: a stratified split needs a class for every row",
            strata.nulls
        )));
    }
    let cuts: Vec<ClassCuts> =
        strata.classes.into_iter().map(|class| (String::from_utf8_lossy(&class.value.0).into_owned(), class.cuts)).collect();
    // Floats may hold class labels, as in Spark. The canonical text of an integer value has no decimal point.
    let is_numeric = request.encoding.columns.iter().any(|(name, ty)| name == column && ty.is_number());
    match cuts.iter().find(|(value, _)| is_numeric && value.parse::<i128>().is_err()) {
        None => Ok(cuts),
        Some((value, _)) => Err(FitError::Data(format!(
            "`{column}` has the value {value}, but a stratified split needs class labels; name a column of integers or \
             text in `split.column`, or use `by: random`"
        ))),
    }
}
