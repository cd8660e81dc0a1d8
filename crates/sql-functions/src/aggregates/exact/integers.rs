//! Overflow-checked integer sums.
//!
//! DataFusion's integer `sum` wraps around on overflow. These accumulators add in `Decimal128` instead, and return an
//! error if the total does not fit the result type.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Int64Type};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{Accumulator, AggregateUDF, EmitTo, GroupsAccumulator};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_errors::ErrorCode;

/// The decimal type that inputs are cast to. It holds every signed and unsigned 64-bit integer.
const INPUT_TYPE: DataType = DataType::Decimal128(20, 0);
/// The decimal type in which the sum is accumulated.
const SUM_TYPE: DataType = DataType::Decimal128(38, 0);

/// Returns whether all arguments are integers.
pub(super) fn all_integers(arguments: &[FieldRef]) -> bool {
    arguments.iter().all(|argument| argument.data_type().is_integer())
}

fn to_decimal_fields(arguments: &[FieldRef]) -> Vec<FieldRef> {
    arguments.iter().map(|argument| Arc::new(argument.as_ref().clone().with_data_type(INPUT_TYPE))).collect()
}

/// Calls `make` with the argument and return types changed to decimals. Returns its result and the original return
/// type.
fn with_decimal_types<T>(args: AccumulatorArgs, make: impl FnOnce(AccumulatorArgs) -> Result<T>) -> Result<(T, DataType)> {
    let (result_type, fields) = (args.return_field.data_type().clone(), to_decimal_fields(args.expr_fields));
    let return_field = Arc::new(Field::new(args.return_field.name(), SUM_TYPE, true));
    Ok((make(AccumulatorArgs { return_field, expr_fields: &fields, ..args })?, result_type))
}

/// Returns an overflow-checked accumulator that wraps the decimal accumulator created by `make`.
pub(super) fn accumulator(
    args: AccumulatorArgs,
    make: impl FnOnce(AccumulatorArgs) -> Result<Box<dyn Accumulator>>,
) -> Result<Box<dyn Accumulator>> {
    let (sums, result_type) = with_decimal_types(args, make)?;
    Ok(Box::new(CheckedIntegerSum { decimal_accumulator: sums, result_type }))
}

/// Returns an overflow-checked `GroupsAccumulator`. See [`accumulator`].
pub(super) fn groups_accumulator(builtin: &AggregateUDF, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
    let (sums, result_type) = with_decimal_types(args, |args| builtin.create_groups_accumulator(args))?;
    Ok(Box::new(CheckedIntegerSum { decimal_accumulator: sums, result_type }))
}

/// Returns the fields of the partial state.
pub(super) fn state_fields(builtin: &AggregateUDF, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
    let fields = to_decimal_fields(args.input_fields);
    builtin.state_fields(StateFieldsArgs {
        return_field: Arc::new(Field::new(args.return_field.name(), SUM_TYPE, true)),
        input_fields: &fields,
        ..args
    })
}

/// Wraps a decimal accumulator. It casts the inputs to decimals, and the sums back to the integer result type.
#[derive(Debug)]
struct CheckedIntegerSum<S> {
    decimal_accumulator: S,
    /// The integer type of the result.
    result_type: DataType,
}

impl<S> CheckedIntegerSum<S> {
    fn cast_to_result_type(&self, sums: &ArrayRef) -> Result<ArrayRef> {
        cast_strict(sums, &self.result_type).map_err(|_| overflow_error(&self.result_type))
    }
}

pub(super) fn overflow_error(result_type: &DataType) -> DataFusionError {
    ErrorCode::ArithmeticError
        .to_error(format!("overflow: the sum is out of range for type {result_type}; use sum(CAST(… AS DECIMAL(38, 0)))"))
}

fn cast_to_decimals(values: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
    // Arrow's cast would scale and check every value.
    let widen = |values: &ArrayRef| match values.as_primitive_opt::<Int64Type>() {
        Some(integers) => Ok(Arc::new(integers.unary::<_, Decimal128Type>(i128::from).with_data_type(INPUT_TYPE)) as ArrayRef),
        None => cast_strict(values, &INPUT_TYPE),
    };
    values.iter().map(widen).collect()
}

impl Accumulator for CheckedIntegerSum<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.decimal_accumulator.update_batch(&cast_to_decimals(values)?)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.decimal_accumulator.retract_batch(&cast_to_decimals(values)?)
    }

    fn supports_retract_batch(&self) -> bool {
        self.decimal_accumulator.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let sum = self.decimal_accumulator.evaluate()?.to_array()?;
        ScalarValue::try_from_array(&self.cast_to_result_type(&sum)?, 0)
    }

    fn size(&self) -> usize {
        self.decimal_accumulator.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.decimal_accumulator.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.decimal_accumulator.merge_batch(states)
    }
}

impl GroupsAccumulator for CheckedIntegerSum<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.decimal_accumulator.update_batch(&cast_to_decimals(values)?, group_indices, filter, total_num_groups)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let sums = self.decimal_accumulator.evaluate(emit_to)?;
        self.cast_to_result_type(&sums)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.decimal_accumulator.state(emit_to)
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.decimal_accumulator.merge_batch(values, group_indices, total_num_groups)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.decimal_accumulator.convert_to_state(&cast_to_decimals(values)?, filter)
    }

    fn size(&self) -> usize {
        self.decimal_accumulator.size()
    }
}
