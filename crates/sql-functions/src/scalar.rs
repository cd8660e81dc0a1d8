//! Spark's scalar functions of numbers, strings, binary values and times.
//!
//! A function is one entry in the table of its topic, and needs a case in `tests/python/spark_cases`.

mod bits;
mod date_fields;
mod dates;
mod encodings;
mod entry;
mod formatting;
mod hashes;
pub mod ieee_math;
mod in_session;
mod mathematics;
mod number_formats;
mod patterns;
mod regular_expressions;
mod rounding;
mod row;
mod strings;
mod substrings;
mod timestamps;
mod urls;

use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::ScalarUDF;

static TABLES: [&[entry::ScalarEntry]; 14] = [
    bits::FUNCTIONS,
    date_fields::FUNCTIONS,
    dates::FUNCTIONS,
    encodings::FUNCTIONS,
    formatting::FUNCTIONS,
    hashes::FUNCTIONS,
    mathematics::FUNCTIONS,
    number_formats::FUNCTIONS,
    regular_expressions::FUNCTIONS,
    rounding::FUNCTIONS,
    strings::FUNCTIONS,
    substrings::FUNCTIONS,
    timestamps::FUNCTIONS,
    urls::FUNCTIONS,
];

/// Returns every function under its `spark_` names, and the described ones under their plain name unless it `is_taken`.
pub(crate) fn scalar_functions(is_taken: &dyn Fn(&str) -> bool) -> Vec<ScalarUDF> {
    let mut functions = Vec::new();
    for entry in TABLES.into_iter().flatten() {
        functions.extend(entry.instantiate(is_taken));
        functions.extend(entry.kernel.aliases.iter().map(|alias| entry.with_name(format!("spark_{alias}"))));
    }
    functions.into_iter().map(ScalarUDF::from).chain([ScalarUDF::from(in_session::InSessionFunc)]).collect()
}

fn find_entry(name: &str) -> Option<&'static entry::ScalarEntry> {
    let mut entries = TABLES.into_iter().chain([dates::SESSION_OPERATORS, timestamps::SESSION_OPERATORS]).flatten();
    entries.find(|entry| entry.name() == name || entry.kernel.aliases.contains(&name))
}

/// Returns the types to which a function casts its arguments. They are unchanged if the function is not in these tables.
pub(crate) fn find_argument_types(name: &str, types: &[DataType], constants: &[Option<&ScalarValue>]) -> Result<Vec<DataType>> {
    match find_entry(name) {
        Some(entry) => Ok(entry.bind(types, constants)?.0),
        None => Ok(types.to_vec()),
    }
}
