//! Functions for approximate similarity joins with locality-sensitive hashing (LSH), and the matching exact distances.
//!
//! A bucket function returns one bucket for each of several hash tables. Similar rows are likely to share a bucket, so
//! an equi-join on the unnested buckets finds candidate pairs, which a distance function then filters. Every result
//! depends only on the arguments in its own row.

mod buckets;
mod sets;
mod vectors;

use arrow::datatypes::DataType;
use datafusion::common::{Result, plan_err};

use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, scalar};

/// All similarity functions.
#[rustfmt::skip]
pub(super) const SIMILARITY_FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("euclidean_distance(a, b)", 2..=2, resolve_euclidean, |args, _| vectors::euclidean_distance(&args[0], &args[1]),
        "The Euclidean distance between two lists of numbers of the same length."),
    scalar("jaccard_distance(a, b)", 2..=2, resolve_jaccard, |args, _| sets::jaccard_distance(&args[0], &args[1]),
        "One minus the Jaccard similarity of two lists, which are read as sets."),
    scalar("minhash_buckets(list, tables [, hashes_per_table [, seed]])",
        2..=4, resolve_minhash, |args, _| sets::minhash_buckets(&args[0], &args[1..]),
        "One LSH bucket per hash table, for similarity joins by Jaccard distance."),
    scalar("random_projection_buckets(vector, bucket_length, tables [, hashes_per_table [, seed]])",
        3..=5, resolve_projection, |args, _| vectors::random_projection_buckets(&args[0], &args[1], &args[2..]),
        "One LSH bucket per hash table, for similarity joins by Euclidean distance."),
];

fn resolve_euclidean(call: &mut CallTypes<'_>) -> Result<DataType> {
    if are_lists_of(&call.types, is_number) {
        return Ok(DataType::Float64);
    }
    reject(call, "two lists of numbers, as in euclidean_distance([x, y], [0, 1])")
}

fn resolve_jaccard(call: &mut CallTypes<'_>) -> Result<DataType> {
    if are_sets(&call.types) {
        return Ok(DataType::Float64);
    }
    reject(call, "two lists of strings or two lists of integers, as in jaccard_distance(tokenize(a), tokenize(b))")
}

fn resolve_minhash(call: &mut CallTypes<'_>) -> Result<DataType> {
    if are_sets(&call.types[..1]) && call.types[1..].iter().all(is_integer) {
        return Ok(DataType::new_list(DataType::Int64, true));
    }
    reject(
        call,
        "a list of strings or integers and one to three integers (tables, hashes_per_table, seed), as in \
         minhash_buckets(tokenize(text), 20, 4)",
    )
}

fn resolve_projection(call: &mut CallTypes<'_>) -> Result<DataType> {
    if are_lists_of(&call.types[..1], is_number) && is_number(&call.types[1]) && call.types[2..].iter().all(is_integer) {
        return Ok(DataType::new_list(DataType::Int64, true));
    }
    reject(
        call,
        "a list of numbers, a bucket length and one to three integers (tables, hashes_per_table, seed), as in \
         random_projection_buckets([x, y], 2.0, 10, 4)",
    )
}

fn reject(call: &CallTypes<'_>, expected: &str) -> Result<DataType> {
    let types: Vec<String> = call.types.iter().map(DataType::to_string).collect();
    plan_err!("{} expects {expected}, but got ({})", call.name(), types.join(", "))
}

fn is_number(data_type: &DataType) -> bool {
    data_type.is_numeric() || data_type.is_null()
}

fn is_integer(data_type: &DataType) -> bool {
    data_type.is_integer() || data_type.is_null()
}

fn are_sets(types: &[DataType]) -> bool {
    are_lists_of(types, is_integer) || are_lists_of(types, |element| element.is_string() || element.is_null())
}

fn are_lists_of(types: &[DataType], accepts: fn(&DataType) -> bool) -> bool {
    types.iter().all(|list| element_type(list).is_some_and(accepts))
}

/// Returns the element type of a list type, or `None` for other types. An untyped null counts as a list of nulls.
fn element_type(list_type: &DataType) -> Option<&DataType> {
    match list_type {
        DataType::List(field) | DataType::LargeList(field) | DataType::FixedSizeList(field, _) => match field.data_type() {
            DataType::Dictionary(_, values) => Some(values.as_ref()),
            other => Some(other),
        },
        DataType::Null => Some(list_type),
        _ => None,
    }
}
