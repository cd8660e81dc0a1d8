//! The shared scan as a registered program: its parameters name the member programs, which are looked up in the
//! registry. `program/shared_scan.rs` runs the members in the same passes over the shards, and returns a list of their
//! results.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::shared_scan::{ScanMember, SharedScan};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_numeric::simd::SimdLevel;

/// The name of the shared scan in the registry, which is kept for compatibility.
pub const NAME: &str = "together";

/// Builds the parameters of a shared scan from the name, parameters and column count of each program. The programs read
/// consecutive ranges of columns.
pub fn params<'a>(members: impl Iterator<Item = ((&'a str, Value), usize)>) -> Value {
    let member_json = |((name, params), columns)| json!({"name": name, "params": params, "columns": columns});
    json!({"parts": members.map(member_json).collect::<Vec<Value>>()})
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SharedScanParams {
    /// The member programs. The JSON key is `parts`.
    #[serde(rename = "parts")]
    members: Vec<MemberParams>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberParams {
    name: String,
    params: Value,
    /// The number of columns that the program reads; `None` means all.
    columns: Option<usize>,
}

/// Builds a shared scan.
///
/// # Errors
/// Returns an error if a program is unknown, its parameters are invalid, or the column counts exceed the schema.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let SharedScanParams { members: member_specs } = sheaf_learn_statistics::parse_params(spec)?;
    let (mut members, mut first_column) = (Vec::new(), 0);
    for member_params in member_specs {
        let columns = member_params.columns.map_or(0..spec.schema.features.len(), |columns| first_column..first_column + columns);
        let features = spec.schema.features.get(columns.clone());
        let features = features.ok_or_else(|| LearnError::param(NAME, "the programs need more columns than the shards have"))?;
        let schema = EncodedSchema { features: features.to_vec(), classes: spec.schema.classes.clone() };
        let program =
            super::build_with_simd(&ProgramSpec { name: member_params.name, params: member_params.params, schema }, simd)?;
        first_column = columns.end;
        members.push(ScanMember::new(program, columns));
    }
    Ok(Box::new(SharedScan(members)))
}
