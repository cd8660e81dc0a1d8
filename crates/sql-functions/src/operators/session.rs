//! Casts and integer arithmetic for a session with ANSI mode off, or in another time zone than UTC.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Datum};
use arrow::compute::kernels::numeric::{add_wrapping, mul_wrapping};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use datafusion::common::{Result, exec_err};

use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, VARIADIC, scalar};
use crate::values::cast::{CastMode, CastRules, convert_array};
use crate::values::time_zones::ZoneRules;
use crate::values::types::parse_type;

type ArithmeticKernel = fn(&dyn Datum, &dyn Datum) -> Result<ArrayRef, ArrowError>;

pub(crate) const OPERATORS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("op_cast(x, type, zone)", 3..=3, resolve_cast, |args, to| cast(args, to, CastMode::Ansi), ""),
    scalar("op_try_cast(x, type, zone)", 3..=3, resolve_cast, |args, to| cast(args, to, CastMode::Try), ""),
    scalar("op_legacy_cast(x, type, zone)", 3..=3, resolve_cast, |args, to| cast(args, to, CastMode::Legacy), ""),
    scalar("op_wrapping_add(a, b, …)", 2..=VARIADIC, resolve_integers, |args, _| fold(args, add_wrapping), ""),
    scalar("op_wrapping_multiply(a, b, …)", 2..=VARIADIC, resolve_integers, |args, _| fold(args, mul_wrapping), ""),
];

fn resolve_cast(call: &mut CallTypes<'_>) -> Result<DataType> {
    let to = parse_type(call.string_literal(1)?)?;
    call.string_literal(2)?;
    if to.is_temporal() {
        call.check_date_literal(0)?;
    }
    Ok(to)
}

fn cast(args: &[ArrayRef], to: &DataType, mode: CastMode) -> Result<ArrayRef> {
    let name = args[2].as_string::<i32>().value(0);
    let Some(zone) = ZoneRules::parse(name) else { return exec_err!("unknown time zone '{name}'") };
    convert_array(&args[0], to, CastRules { mode, zone })
}

fn resolve_integers(call: &mut CallTypes<'_>) -> Result<DataType> {
    let common = call.unify(0, 1)?;
    if common.is_integer() { Ok(common) } else { call.reject(0, "an integer") }
}

fn fold(args: &[ArrayRef], kernel: ArithmeticKernel) -> Result<ArrayRef> {
    Ok(args[1..].iter().try_fold(Arc::clone(&args[0]), |result, operand| kernel(&result, operand))?)
}
