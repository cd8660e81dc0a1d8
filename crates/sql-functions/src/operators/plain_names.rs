//! The default dialect's versions of functions that the translator expands to operators.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::{is_not_null, is_null};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::Result;

use super::arithmetic::{ArithmeticOperation, apply_to_floats};
use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, scalar};

#[rustfmt::skip]
pub(crate) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("isnull(x)", 1..=1, |_| Ok(DataType::Boolean), |args, _| Ok(Arc::new(is_null(&args[0])?)), "Short for x IS NULL."),
    scalar("isnotnull(x)", 1..=1, |_| Ok(DataType::Boolean), |args, _| Ok(Arc::new(is_not_null(&args[0])?)),
        "Short for x IS NOT NULL."),
    scalar("try_divide(a, b)", 2..=2, resolve_doubles, try_divide, "The quotient as a double, or null if b is zero."),
];

fn resolve_doubles(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(0, DataType::Float64)?;
    call.coerce(1, DataType::Float64)?;
    Ok(DataType::Float64)
}

fn try_divide(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let pairs = args[0].as_primitive::<Float64Type>().iter().zip(args[1].as_primitive::<Float64Type>());
    let quotients = pairs.map(|(a, b)| Some(apply_to_floats(ArithmeticOperation::Divide, a?, b.filter(|b| *b != 0.0)?)));
    Ok(Arc::new(quotients.collect::<Float64Array>()))
}
