//! Repeatable TABLESAMPLE.
//!
//! Each row gets a uniform number from the seed and its values, so the sample does not depend on files or row order.
//! Equal rows are numbered first, which takes a shuffle. Otherwise they would all be kept or all be dropped.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast, ident, lit};
use datafusion::sql::sqlparser::ast::{self, TableSampleKind, TableSampleUnit};
use sheaf_data_formats::types;
use sheaf_sql_core::rejection::reject;

use super::builder::{append, call, columns, filter, number_duplicates, project};

const HINT: &str = "write TABLESAMPLE (10 PERCENT) or TABLESAMPLE (100 ROWS), optionally followed by REPEATABLE (7)";
const ROW_HASH: &str = "__sample_hash";
const DUPLICATE: &str = "__sample_duplicate";
const UNIFORM: &str = "__sample_uniform";
/// The prefix of the string with which scoring numbers a predicate or the size of a sample.
pub(crate) const PREDICATE_MARKER: &str = "sheaf predicate ";

pub(super) fn plan(input: LogicalPlan, clause: TableSampleKind, context: &dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let (TableSampleKind::BeforeTableAlias(clause) | TableSampleKind::AfterTableAlias(clause)) = clause;
    let (Some(quantity), None) = (&clause.quantity, &clause.offset) else {
        return reject("TABLESAMPLE with BUCKET or OFFSET is not supported", HINT);
    };
    let seed_text = clause.seed.as_ref().map_or_else(|| "0".to_owned(), |seed| seed.value.to_string());
    let Ok(seed) = seed_text.parse::<i64>() else {
        return reject(format!("the seed of TABLESAMPLE must be an integer, got {seed_text}"), HINT);
    };
    let output = columns(&input);
    let hashed = append_row_hash(input, seed, context)?;
    if let Some(marker) = scoring_marker(&quantity.value) {
        // This plan is only analyzed, so a marked filter that reads all columns stands in for the sample.
        return project(filter(hashed, stand_in_predicate().or(lit(marker).is_null()))?, output);
    }
    let rows = append_uniform(hashed, seed, context)?;
    let size = number_text(&quantity.value);
    let sample = match (&quantity.unit, &clause.name) {
        (Some(TableSampleUnit::Rows), _) => {
            let Ok(count) = size.parse::<u32>() else {
                return reject(format!("the rows of TABLESAMPLE must be an integer from 0 to {}, got {size}", u32::MAX), HINT);
            };
            LogicalPlanBuilder::from(rows).sort([ident(UNIFORM).sort(true, false)])?.limit(0, Some(count as usize))?.build()?
        }
        // Systems disagree on the unit of a bare number. After a method, the SQL standard makes it a percentage.
        (None, None) => return reject(format!("the size {size} of TABLESAMPLE has no unit"), HINT),
        _ => {
            let Some(percent) = size.parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent)) else {
                return reject(format!("the percentage of TABLESAMPLE must be a number from 0 to 100, got {size}"), HINT);
            };
            filter(rows, ident(UNIFORM).lt(lit(percent / 100.0)))?
        }
    };
    project(sample, output)
}

/// Returns the predicate that represents a sample in the plan that scoring analyzes.
pub(crate) fn stand_in_predicate() -> Expr {
    ident(ROW_HASH).is_not_null()
}

/// Returns the marker of a size that scoring has rewritten to `((size) OR 'marker' IS NULL)`.
fn scoring_marker(size: &ast::Expr) -> Option<String> {
    let ast::Expr::Nested(marked) = size else { return None };
    let ast::Expr::BinaryOp { right, .. } = marked.as_ref() else { return None };
    let ast::Expr::IsNull(marker) = right.as_ref() else { return None };
    let ast::Expr::Value(literal) = marker.as_ref() else { return None };
    literal.value.clone().into_string().filter(|text| text.starts_with(PREDICATE_MARKER))
}

/// Returns the digits of a literal, or of a parameter, which is bound as a cast of a string.
fn number_text(expr: &ast::Expr) -> String {
    match expr {
        ast::Expr::Nested(inner) => number_text(inner),
        ast::Expr::Cast { expr: inner, .. } if inner.to_string().starts_with('\'') => inner.to_string().replace('\'', ""),
        other => other.to_string(),
    }
}

fn append_row_hash(input: LogicalPlan, seed: i64, context: &dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let mut arguments = vec![lit(seed)];
    for (value, field) in columns(&input).into_iter().zip(input.schema().fields()) {
        arguments.push(if types::prepared_type(field.data_type()).is_some() { value } else { cast(value, DataType::Utf8) });
    }
    append(input, vec![call("hash_random", arguments, context)?.alias(ROW_HASH)])
}

/// Appends an independent number in [0, 1) to each row.
fn append_uniform(hashed: LogicalPlan, seed: i64, context: &dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let numbered = number_duplicates(hashed, vec![ident(ROW_HASH)], DUPLICATE)?;
    let uniform = call("hash_random", vec![lit(seed), ident(ROW_HASH), cast(ident(DUPLICATE), DataType::Int64)], context)?;
    append(numbered, vec![uniform.alias(UNIFORM)])
}
