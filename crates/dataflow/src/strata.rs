//! Stratified splits: computes the cut points that divide each class in the same proportions.

use arrow::datatypes::Schema;
use serde_json::{Value, json};
use sheaf_job::features::facts;
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::statistics::strata::StrataOutput;

use crate::features::FitError;
use crate::pipeline::FitRequest;
use crate::roles;
use crate::view::{Output, RowIds, Source, View};

/// Maximum number of classes.
const MOST: u64 = 1_000;

/// A class's canonical string, and the hash cells at which its rows are divided.
pub type Cuts = (String, Vec<u32>);

/// Returns the request that computes each class's cut points for the ascending cumulative fractions `shares`.
pub fn look(column: &str, prepared: &Schema, seed: u64, shares: &[f64]) -> FitRequest {
    let outputs = vec![Output { name: column.to_owned(), source: Source::Text(column.to_owned()) }];
    let view = View { outputs, row_ids: RowIds::OfRows, ..View::of(roles::columns(prepared).inputs()) };
    let params = json!({"seed": seed, "shares": shares, "limit": MOST});
    let program = ProgramSpec { name: "strata".into(), params, schema: view.schema() };
    FitRequest { label: format!("look for classes of {column}"), view, program }
}

/// Extracts the cut points from the result of [`cuts_request`].
///
/// # Errors
/// Returns an error if the result is malformed, a row has no class, or a numeric column has a non-integer value.
pub fn found(request: &FitRequest, result: Value) -> Result<Vec<Cuts>, FitError> {
    let found: StrataOutput = facts::read(&request.label, result)?;
    let column = request.view.outputs.first().map_or("", |output| output.name.as_str());
    if found.nulls > 0 {
        let rows = found.nulls + found.classes.iter().map(|class| class.rows).sum::<u64>();
        return Err(FitError::Data(format!(
            "`{column}` is null in {} of {rows} rows: a stratified split needs a class for every row",
            found.nulls
        )));
    }
    let cuts: Vec<Cuts> =
        found.classes.into_iter().map(|class| (String::from_utf8_lossy(&class.value.0).into_owned(), class.cuts)).collect();
    // Floats may hold class labels, as in Spark. The canonical text of an integer value has no decimal point.
    let numeric = request.view.columns.iter().any(|(name, ty)| name == column && ty.is_number());
    match cuts.iter().find(|(value, _)| numeric && value.parse::<i128>().is_err()) {
        None => Ok(cuts),
        Some((value, _)) => Err(FitError::Data(format!(
            "`{column}` has the value {value}, but a stratified split needs class labels; name a column of integers or text in `split.column`, or use `by: random`"
        ))),
    }
}
