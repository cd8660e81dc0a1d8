//! Spark's aggregate functions, with results that do not depend on the order of the rows.
//!
//! Every input row is encoded as a byte string and added to a mergeable state. Where Spark's result depends on the order of
//! arrival, the order of the values decides instead.

mod accumulator;
mod call;
mod moments;
mod multiset;
mod rewrite;
mod sketch;
mod state;

use std::ops::RangeInclusive;
use std::sync::Arc;

use AggregateKind as Kind;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, GroupsAccumulator, Signature};

use crate::polymorphic::{ANY_ARGUMENTS, CallTypes, FunctionEntry, NamedFunction, ResolveTypes, VARIADIC};
use crate::values::datum::{Datum, build_array};
use crate::values::sort_keys::check_comparable;
use crate::values::types::list_of;
use accumulator::GroupStates;
pub use accumulator::SingleGroup;
pub use call::{AggregateCall, ItemSelection};
pub use rewrite::{inline_aggregate_order, inline_window_options};
pub use state::read_item;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AggregateKind {
    CountIf,
    DistinctEstimate,
    Skewness,
    Kurtosis,
    Mode,
    /// A percentile that interpolates between two values.
    ContinuousPercentile,
    /// A percentile that is one of the values.
    DiscretePercentile,
    MaxBy,
    MinBy,
    AnyValue,
    List,
    Set,
    Concatenation,
}

const fn entry(
    usage: &'static str,
    arity: RangeInclusive<usize>,
    resolve: ResolveTypes,
    kernel: Kind,
    description: &'static str,
) -> FunctionEntry<Kind> {
    FunctionEntry { usage, description, arity, resolve, kernel }
}

#[rustfmt::skip]
pub(crate) const FUNCTIONS: &[FunctionEntry<Kind>] = &[
    entry("count_if(condition)", 1..=1, |call| call.coerce(0, DataType::Boolean).map(|()| DataType::Int64), Kind::CountIf,
        "The number of rows that satisfy a condition."),
    entry("approx_count_distinct(x [, relative_error])", 1..=2, resolve_estimate, Kind::DistinctEstimate,
        "A HyperLogLog estimate of the number of distinct values; the default standard error is 0.05."),
    entry("skewness(x)", 1..=1, resolve_double, Kind::Skewness, "The population skewness, without bias correction."),
    entry("kurtosis(x)", 1..=1, resolve_double, Kind::Kurtosis, "The population excess kurtosis, without bias correction."),
    entry("mode(x)", 1..=2, resolve_with_flag, Kind::Mode, "The most frequent value; the lowest one if several tie."),
    entry("any_value(x [, ignore_nulls])", 1..=2, resolve_with_flag, Kind::AnyValue, ""),
    entry("max_by(x, key)", 2..=2, resolve_by_key, Kind::MaxBy, "The value in the row with the highest key; the lowest value if rows tie."),
    entry("min_by(x, key)", 2..=2, resolve_by_key, Kind::MinBy, "The value in the row with the lowest key; the lowest value if rows tie."),
    entry("median(x)", 1..=1, resolve_double, Kind::ContinuousPercentile, ""),
    entry("percentile(x, fraction [, frequency])", 2..=3, resolve_exact_percentile,
        Kind::ContinuousPercentile, "The exact, interpolated percentile; an array of fractions gives an array."),
    entry("percentile_cont(x, fraction [, descending])", 2..=3, resolve_ordered_set, Kind::ContinuousPercentile, ""),
    entry("percentile_disc(x, fraction [, descending])", 2..=3, resolve_ordered_set, Kind::DiscretePercentile, ""),
    entry("percentile_approx(x, fraction [, accuracy])", 2..=3, |call| resolve_percentile(call, DataType::Int64),
        Kind::DiscretePercentile, "The lowest value that at least this fraction of the values do not exceed, computed exactly."),
    entry("approx_percentile(x, fraction [, accuracy])", 2..=3, |call| resolve_percentile(call, DataType::Int64),
        Kind::DiscretePercentile, "The same as percentile_approx."),
    entry("collect_list(x [ORDER BY key])", 1..=1, resolve_list, Kind::List, "An array of the values that are not null."),
    entry("array_agg(x)", 1..=1, resolve_list, Kind::List, ""),
    entry("collect_set(x)", 1..=1, |call| check_comparable(&call.types[0]).and_then(|()| resolve_list(call)), Kind::Set,
        "A sorted array of the distinct values that are not null."),
    entry("listagg(x [, delimiter])", 1..=2, resolve_concatenation, Kind::Concatenation, ""),
    entry("string_agg(x [, delimiter])", 1..=2, resolve_concatenation, Kind::Concatenation, ""),
    // The `rewrite` module inserts these two.
    entry("ordered_list(x, directions, key, …)", 3..=VARIADIC, resolve_list, Kind::List, ""),
    entry("ordered_listagg(x, delimiter, directions, key, …)", 4..=VARIADIC, resolve_concatenation, Kind::Concatenation, ""),
];

/// Returns whether `name` is one of these functions, all of which are deterministic.
pub fn is_spark_aggregate(name: &str) -> bool {
    find_entry(name).is_some()
}

/// Returns one of these functions by name.
pub fn find_spark_aggregate(name: &str) -> Option<AggregateUDF> {
    find_entry(name).map(|entry| AggregateUDF::from(entry.with_name(name.to_owned())))
}

fn find_entry(name: &str) -> Option<&'static FunctionEntry<Kind>> {
    FUNCTIONS.iter().find(|entry| match name.strip_prefix("spark_") {
        Some(name) => entry.name() == name,
        None => entry.name() == name && !entry.description.is_empty(),
    })
}

fn resolve_double(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(0, DataType::Float64).map(|()| DataType::Float64)
}

fn resolve_estimate(call: &mut CallTypes<'_>) -> Result<DataType> {
    check_comparable(&call.types[0])?;
    call.coerce(1, DataType::Float64).map(|()| DataType::Int64)
}

fn resolve_with_flag(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(1, DataType::Boolean).map(|()| call.types[0].clone())
}

fn resolve_by_key(call: &mut CallTypes<'_>) -> Result<DataType> {
    check_comparable(&call.types[1]).map(|()| call.types[0].clone())
}

fn resolve_list(call: &mut CallTypes<'_>) -> Result<DataType> {
    Ok(list_of(call.types[0].clone()))
}

fn resolve_concatenation(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types[0] == DataType::Binary {
        return call.reject(0, "a string");
    }
    (0..2).try_for_each(|index| call.coerce(index, DataType::Utf8)).map(|()| DataType::Utf8)
}

fn resolve_ordered_set(call: &mut CallTypes<'_>) -> Result<DataType> {
    resolve_double(call)?;
    resolve_percentile(call, DataType::Boolean)
}

fn resolve_percentile(call: &mut CallTypes<'_>, third_argument: DataType) -> Result<DataType> {
    if !call.types[0].is_numeric() && !call.types[0].is_temporal() {
        resolve_double(call)?;
    }
    call.coerce(2, third_argument)?;
    if matches!(call.types[1], DataType::List(_)) {
        call.types[1] = list_of(DataType::Float64);
        return resolve_list(call);
    }
    call.coerce(1, DataType::Float64).map(|()| call.types[0].clone())
}

fn resolve_exact_percentile(call: &mut CallTypes<'_>) -> Result<DataType> {
    resolve_double(call)?;
    // A cast to an integer would silently truncate a fractional frequency, so the accumulator checks its values.
    let may_be_fractional = call.types.get(2).is_some_and(|frequency| frequency.is_numeric() && !frequency.is_integer());
    resolve_percentile(call, if may_be_fractional { DataType::Float64 } else { DataType::Int64 })
}

impl AggregateUDFImpl for NamedFunction<Kind> {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &ANY_ARGUMENTS
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(self.entry.resolve_types(types, &[])?.1)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format_state_name(args.name, "state"), DataType::LargeBinary, true))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(GroupStates::new(self.entry, &args, /* retracts */ false)?.into_single_group()))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(GroupStates::new(self.entry, &args, /* retracts */ true)?.into_single_group()))
    }

    fn groups_accumulator_supported(&self, _args: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(GroupStates::new(self.entry, &args, /* retracts */ false)?))
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn default_value(&self, data_type: &DataType) -> Result<ScalarValue> {
        match self.entry.kernel {
            Kind::CountIf | Kind::DistinctEstimate => Ok(ScalarValue::Int64(Some(0))),
            Kind::List | Kind::Set => ScalarValue::try_from_array(&build_array(vec![Datum::Nested(Vec::new())], data_type)?, 0),
            _ => ScalarValue::try_from(data_type),
        }
    }

    fn documentation(&self) -> Option<&Documentation> {
        Some(&self.documentation)
    }
}
