//! Adjustments of the keys and results of the default dialect's aggregations.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Decimal128Type};
use datafusion::common::Result;
use sheaf_errors::ErrorCode;

use crate::polymorphic::{FunctionEntry, ScalarKernel, scalar};
use crate::values::sort_keys::normalize_floats;
use crate::values::types::type_name;

pub(crate) const ADJUSTMENTS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("op_grouping_key(x)", 1..=1, |call| Ok(call.types[0].clone()), |args, _| normalize_floats(&args[0]), ""),
    scalar("op_checked_sum(x)", 1..=1, |call| Ok(call.types[0].clone()), check_sum, ""),
];

/// Rejects a sum of decimals that fits 128 bits, but not 38 digits.
fn check_sum(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    if args[0].as_primitive_opt::<Decimal128Type>().is_some_and(|sums| sums.validate_decimal_precision(38).is_err()) {
        return Err(ErrorCode::ArithmeticError.to_error(format!(
            "arithmetic overflow: a sum does not fit the type {}; cast the values to DOUBLE",
            type_name(result)
        )));
    }
    Ok(Arc::clone(&args[0]))
}
