//! `OPTIMIZE … ZORDER BY`: sorts rows along a Z-order curve, so that each file has a narrow range of every listed column.
//!
//! A sample divides each column into quantiles. The position of a row on the curve interleaves the bits of their numbers. Each
//! column contributes through a binary search in SQL, whose results already have their bits in place.

use arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use arrow::compute::{filter, is_not_null, sort};
use arrow::datatypes::{DataType, Fields};
use arrow::error::ArrowError;
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_data_formats::lake::delta::features::ChangeFeatures;
use sheaf_data_formats::types;
use sheaf_errors::JobError;
use sheaf_errors::suggest::suggest_name;
use sheaf_table_spec::{quote_identifier, quote_literal};

use super::assignments::{cast, find_field};

/// The approximate number of rows in the sample.
pub(super) const SAMPLE_ROWS: u64 = 16_384;
/// The number of bits of all columns together, and of one.
const MAX_BITS: usize = 32;
const MAX_COLUMN_BITS: usize = 8;
const MAX_COLUMNS: usize = 16;
/// The number of characters at which the bound of a quantile is cut.
const MAX_BOUND_CHARS: usize = 64;

/// Returns the columns of `ZORDER BY` as the table spells them.
pub(super) fn resolve_columns(names: &[String], table: &Fields, features: &ChangeFeatures) -> Result<Vec<String>, JobError> {
    let refuse = |message: String, hint: &str| Err(JobError::at("prepare", message).hint(hint));
    if features.is_clustered && !names.is_empty() {
        return refuse("this Delta table uses the feature `clustering`, which rules out ZORDER BY".to_owned(), "remove it");
    } else if names.len() > MAX_COLUMNS {
        return refuse(format!("ZORDER BY takes at most {MAX_COLUMNS} columns"), "list those that queries filter by");
    }
    let resolve = |name: &String| match find_field(table, name) {
        None => {
            let hint = suggest_name(name, table.iter().map(|field| field.name().as_str()), "it has");
            Err(JobError::at("prepare", format!("the table has no column `{name}`")).hint(hint))
        }
        Some(field) if features.layout.partition_columns().contains(field.name()) => {
            Err(JobError::at("prepare", format!("`{name}` is a partition column")).hint("remove it from ZORDER BY"))
        }
        Some(field) if field.data_type().is_nested() || *field.data_type() == DataType::Binary => {
            let message = format!("`{name}` is {}, for which files have no bounds", types::name(field.data_type()));
            Err(JobError::at("prepare", message).hint("remove it from ZORDER BY"))
        }
        Some(field) => Ok(field.name().clone()),
    };
    names.iter().map(resolve).collect()
}

/// Returns the SQL of a row's position on the curve through the columns of a sample.
pub(super) fn build_sort_key(sample: &RecordBatch) -> Result<String, ArrowError> {
    let column_count = sample.num_columns();
    let bits = (MAX_BITS / column_count).min(MAX_COLUMN_BITS);
    let mut terms = Vec::new();
    for (index, (field, values)) in sample.schema_ref().fields().iter().zip(sample.columns()).enumerate() {
        // The first column gets the most significant bit of each group.
        let spread =
            |quantile: usize| (0..bits).map(|bit| (quantile >> bit & 1) << (bit * column_count + column_count - 1 - index)).sum();
        let bounds = find_quantiles(values, 1 << bits)?.into_iter();
        let steps: Vec<_> =
            bounds.map(|(quantile, text)| (cast(&quote_literal(&text), field.data_type()), spread(quantile))).collect();
        terms.push(search(&quote_identifier(field.name()), &steps, 0));
    }
    Ok(terms.join(" + "))
}

/// Returns the number and the lower bound of each quantile but the first, without those that repeat a bound.
fn find_quantiles(values: &ArrayRef, count: usize) -> Result<Vec<(usize, String)>, ArrowError> {
    let sorted = sort(&filter(values, &is_not_null(values)?)?, None)?;
    let texts = cast_strict(&sorted, &DataType::Utf8)?;
    let texts = texts.as_string::<i32>();
    let find_bound = |quantile: usize| {
        let text = texts.value(quantile * sorted.len() / count);
        (quantile, text.chars().take_while(|c| *c != '\0').take(MAX_BOUND_CHARS).collect::<String>())
    };
    let mut bounds: Vec<_> = (0..count).filter(|_| !sorted.is_empty()).map(find_bound).collect();
    bounds.dedup_by(|later, earlier| later.1 == earlier.1);
    Ok(bounds.into_iter().skip(1).collect())
}

/// Returns the SQL of the result of the last step whose bound a column reaches. Smaller values and nulls get `otherwise`.
fn search(column: &str, steps: &[(String, usize)], otherwise: usize) -> String {
    let (lower, [(bound, result), upper @ ..]) = steps.split_at(steps.len() / 2) else { return otherwise.to_string() };
    format!(
        "(CASE WHEN {column} >= {bound} THEN {} ELSE {} END)",
        search(column, upper, *result),
        search(column, lower, otherwise)
    )
}
