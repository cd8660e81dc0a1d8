//! Array, map and struct functions, and the casts and subscripts that the translator writes as calls.

mod access;
mod arrays;
mod maps;
mod sequence;
mod sets;
mod vectors;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::Int64Type;

use crate::polymorphic::{FunctionEntry, ScalarKernel};
pub(crate) use maps::{build_map, wrap_entries};
use sets::find_first;
pub(crate) use sets::{deduplicate, sort_lists};

pub(crate) static TABLES: [&[FunctionEntry<ScalarKernel>]; 6] =
    [access::FUNCTIONS, arrays::FUNCTIONS, maps::FUNCTIONS, sequence::FUNCTIONS, sets::FUNCTIONS, vectors::FUNCTIONS];

fn integer_at(array: &ArrayRef, row: usize) -> Option<i64> {
    array.is_valid(row).then(|| array.as_primitive::<Int64Type>().value(row))
}

fn string_at(array: &ArrayRef, row: usize) -> Option<&str> {
    array.is_valid(row).then(|| array.as_string::<i32>().value(row))
}
