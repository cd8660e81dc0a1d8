//! Higher-order functions, which take lambdas such as `x -> x + 1`.
//!
//! A lambda is evaluated for the elements of many rows at once. Its parameters are always nullable and have canonical types,
//! because DataFusion requires their fields to be identical in the logical plan, the physical plan and every batch.

mod kernels;

use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, Documentation, HigherOrderFunctionArgs, HigherOrderReturnFieldArgs, HigherOrderSignature, HigherOrderUDFImpl,
    LambdaArgument, LambdaParametersProgress, ValueOrLambda, Volatility,
};

use crate::polymorphic::{CallTypes, FunctionEntry, NamedFunction, ResolveTypes};
use crate::values::cast::cast_array;
use crate::values::lists::{estimate_bytes, take_positions};
use crate::values::sort_keys::check_comparable;
use crate::values::types::{common_type, list_of, map_of, type_name};

/// The size to which captured columns may grow when they are repeated for each element.
const CAPTURE_BYTES: usize = 8 << 20;

/// The values that a function takes before its lambdas, which determine the parameters of the lambdas.
#[derive(Debug, Clone, Copy)]
enum CallShape {
    /// An array, and `(element, index)`.
    Elements,
    /// An array, and `(element, element)`.
    Comparator,
    /// An array and an initial state, then `(state, element)` and `(state)`.
    Fold,
    /// Two arrays, and `(left, right)`.
    TwoArrays,
    /// A map, and `(key, value)`.
    Entries,
    /// Two maps, and `(key, left, right)`.
    TwoMaps,
}

type EvaluateCall = fn(&[ArrayRef], &[BoundLambda<'_>]) -> Result<ArrayRef>;

#[derive(Debug)]
pub(crate) struct LambdaKernel {
    shape: CallShape,
    evaluate: EvaluateCall,
}

/// Makes a table entry. For `resolve`, the type of a lambda is the type of its body.
const fn entry(
    usage: &'static str,
    arity: RangeInclusive<usize>,
    shape: CallShape,
    resolve: ResolveTypes,
    evaluate: EvaluateCall,
    description: &'static str,
) -> FunctionEntry<LambdaKernel> {
    FunctionEntry { usage, description, arity, resolve, kernel: LambdaKernel { shape, evaluate } }
}

#[rustfmt::skip]
pub(crate) const FUNCTIONS: &[FunctionEntry<LambdaKernel>] = &[
    entry("transform(array, (x [, index]) -> value)", 2..=2, CallShape::Elements, |call| Ok(list_of(call.types[1].clone())),
        kernels::transform, "Applies a lambda to each element; the index counts from 0."),
    entry("filter(array, (x [, index]) -> condition)", 2..=2, CallShape::Elements, resolve_filter,
        kernels::filter, "The elements that satisfy a condition; the index counts from 0."),
    entry("exists(array, x -> condition)", 2..=2, CallShape::Elements, |call| resolve_filter(call).map(|_| DataType::Boolean),
        |values, lambdas| kernels::quantify(values, lambdas, true), "Whether any element satisfies a condition."),
    entry("forall(array, x -> condition)", 2..=2, CallShape::Elements, |call| resolve_filter(call).map(|_| DataType::Boolean),
        |values, lambdas| kernels::quantify(values, lambdas, false), "Whether all elements satisfy a condition."),
    entry("aggregate(array, initial, (state, x) -> state [, state -> result])", 3..=4, CallShape::Fold, resolve_fold,
        kernels::fold, "Folds the elements from first to last."),
    entry("reduce(array, initial, (state, x) -> state [, state -> result])", 3..=4, CallShape::Fold, resolve_fold,
        kernels::fold, "Folds the elements from first to last, like aggregate."),
    entry("zip_with(a, b, (x, y) -> value)", 3..=3, CallShape::TwoArrays, |call| Ok(list_of(call.types[2].clone())),
        kernels::zip_with, "Combines two arrays element by element, and pads the shorter one with nulls."),
    entry("array_sort(array [, (x, y) -> sign])", 1..=2, CallShape::Comparator, resolve_sort, kernels::sort, ""),
    entry("map_filter(map, (key, value) -> condition)", 2..=2, CallShape::Entries, resolve_filter,
        kernels::map_filter, "The entries that satisfy a condition."),
    entry("transform_keys(map, (key, value) -> key)", 2..=2, CallShape::Entries, resolve_transform_keys,
        kernels::transform_keys, "Replaces the keys of a map."),
    entry("transform_values(map, (key, value) -> value)", 2..=2, CallShape::Entries,
        |call| Ok(map_of(call.entry(0)?.0, call.types[1].clone())), kernels::transform_values, "Replaces the values of a map."),
    entry("map_zip_with(a, b, (key, x, y) -> value)", 3..=3, CallShape::TwoMaps,
        |call| Ok(map_of(call.entry(0)?.0, call.types[2].clone())), kernels::map_zip_with, "Combines the values of two maps by key."),
];

fn resolve_filter(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(1, DataType::Boolean)?;
    Ok(call.types[0].clone())
}

fn resolve_fold(call: &mut CallTypes<'_>) -> Result<DataType> {
    let state = call.types[1].clone();
    if common_type(&state, &call.types[2]).as_ref() != Some(&state) {
        let (state, next) = (type_name(&state), type_name(&call.types[2]));
        return plan_err!(
            "the initial state has the type {state}, but the lambda returns {next}; cast one to the type of the other"
        );
    }
    call.types[2] = state.clone();
    Ok(call.types.get(3).cloned().unwrap_or(state))
}

fn resolve_sort(call: &mut CallTypes<'_>) -> Result<DataType> {
    match call.types.get(1) {
        None => check_comparable(&call.types[0])?,
        Some(sign) if sign.is_integer() => call.types[1] = DataType::Int64,
        Some(_) => return call.reject(1, "a lambda that returns an integer"),
    }
    Ok(call.types[0].clone())
}

fn resolve_transform_keys(call: &mut CallTypes<'_>) -> Result<DataType> {
    check_comparable(&call.types[1])?;
    Ok(map_of(call.types[1].clone(), call.entry(0)?.1))
}

impl CallShape {
    fn value_count(self) -> usize {
        if matches!(self, Self::Fold | Self::TwoArrays | Self::TwoMaps) { 2 } else { 1 }
    }

    /// Resolves the types of the values, and returns the parameter types of each lambda that the function can take.
    fn resolve_parameters(self, call: &mut CallTypes<'_>) -> Result<Vec<Vec<DataType>>> {
        Ok(vec![match self {
            Self::Elements => vec![call.element(0)?, DataType::Int32],
            Self::Comparator => vec![call.element(0)?; 2],
            Self::Fold => return Ok(vec![vec![call.types[1].clone(), call.element(0)?], vec![call.types[1].clone()]]),
            Self::TwoArrays => vec![call.element(0)?, call.element(1)?],
            Self::Entries => call.entry(0).map(|(key, value)| vec![key, value])?,
            Self::TwoMaps => {
                let (left, right) = (call.entry(0)?, call.entry(1)?);
                let Some(key) = common_type(&left.0, &right.0) else { return call.reject(1, "a map with compatible keys") };
                call.types[0] = map_of(key.clone(), left.1.clone());
                call.types[1] = map_of(key.clone(), right.1.clone());
                vec![key, left.1, right.1]
            }
        }])
    }
}

impl NamedFunction<LambdaKernel> {
    /// Returns the types to which the values and the results of the lambdas are cast, and the result type.
    fn resolve_fields(&self, fields: &[ValueOrLambda<FieldRef, FieldRef>]) -> Result<(Vec<DataType>, DataType)> {
        let types: Vec<DataType> =
            fields.iter().map(|(ValueOrLambda::Value(f) | ValueOrLambda::Lambda(f))| f.data_type().clone()).collect();
        let mut call = self.entry.start_call(&types, &[])?;
        self.entry.kernel.shape.resolve_parameters(&mut call)?;
        let result = (self.entry.resolve)(&mut call)?;
        Ok((call.types, result))
    }
}

fn nullable_field(data_type: DataType) -> FieldRef {
    Arc::new(Field::new("", data_type, true))
}

impl HigherOrderUDFImpl for NamedFunction<LambdaKernel> {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &HigherOrderSignature {
        static ANY: LazyLock<HigherOrderSignature> = LazyLock::new(|| HigherOrderSignature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn lambda_parameters(
        &self,
        _step: usize,
        fields: &[ValueOrLambda<FieldRef, Option<FieldRef>>],
    ) -> Result<LambdaParametersProgress> {
        let shape = self.entry.kernel.shape;
        let types = fields.iter().enumerate().map(|(index, field)| match (field, index < shape.value_count()) {
            (ValueOrLambda::Value(field), true) => Ok(field.data_type().clone()),
            (ValueOrLambda::Lambda(_), false) => Ok(DataType::Null),
            (_, true) => plan_err!("argument {} of {} cannot be a lambda", index + 1, self.entry.usage),
            (_, false) => plan_err!("argument {} of {} must be a lambda", index + 1, self.entry.usage),
        });
        let mut call = self.entry.start_call(&types.collect::<Result<Vec<_>>>()?, &[])?;
        let lambdas = shape.resolve_parameters(&mut call)?.into_iter().take(fields.len() - shape.value_count());
        Ok(LambdaParametersProgress::Complete(lambdas.map(|types| types.into_iter().map(nullable_field).collect()).collect()))
    }

    fn return_field_from_args(&self, args: HigherOrderReturnFieldArgs) -> Result<FieldRef> {
        Ok(nullable_field(self.resolve_fields(args.arg_fields)?.1))
    }

    /// `ListColumn` removes the values under null rows, also for maps.
    fn clear_null_values(&self) -> bool {
        false
    }

    /// Keeps the optimizer from moving parts of a lambda to where they would also run for empty arrays.
    fn short_circuits(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, call: HigherOrderFunctionArgs) -> Result<ColumnarValue> {
        let (mut values, mut lambdas) = (Vec::new(), Vec::new());
        for (argument, data_type) in call.args.iter().zip(self.resolve_fields(&call.arg_fields)?.0) {
            match argument {
                ValueOrLambda::Value(value) => values.push(cast_array(&value.to_array(call.number_rows)?, &data_type)?),
                ValueOrLambda::Lambda(lambda) => lambdas.push(BoundLambda { lambda, result_type: data_type }),
            }
        }
        (self.entry.kernel.evaluate)(&values, &lambdas).map(ColumnarValue::Array)
    }

    fn documentation(&self) -> Option<&Documentation> {
        Some(&self.documentation)
    }
}

/// A lambda with the columns that it captures from one batch.
struct BoundLambda<'a> {
    lambda: &'a LambdaArgument,
    result_type: DataType,
}

impl BoundLambda<'_> {
    /// Evaluates the lambda once per value of the parameters. `rows` has the row of the batch that each value belongs to.
    ///
    /// Repeating a captured array for each of its own elements takes quadratic memory, so the values are processed in chunks.
    /// DataFusion reveals the captured columns only during an evaluation, so the first chunk is a single value.
    fn apply(&self, parameters: &[ArrayRef], rows: &[usize]) -> Result<ArrayRef> {
        let mut results = vec![new_empty_array(&self.result_type)];
        let (mut start, mut length, mut captures) = (0, 1, Vec::new());
        while start < rows.len() {
            let slices: Vec<_> =
                parameters.iter().map(|values| move || -> Result<ArrayRef> { Ok(values.slice(start, length)) }).collect();
            let slices: Vec<_> = slices.iter().map(|slice| slice as &dyn Fn() -> Result<ArrayRef>).collect();
            let result = self.lambda.evaluate(&slices, |columns| {
                captures = columns.to_vec();
                columns.iter().map(|column| take_positions(column, &rows[start..start + length])).collect()
            })?;
            results.push(cast_array(&result.into_array(length)?, &self.result_type)?);
            start += length;
            length = count_fitting(&captures, &rows[start..]);
        }
        Ok(concat(&results.iter().map(|result| result.as_ref()).collect::<Vec<_>>())?)
    }
}

/// Returns how many of the first `rows` make up the next chunk.
fn count_fitting(captures: &[ArrayRef], rows: &[usize]) -> usize {
    let mut bytes = 0;
    let last = rows.iter().position(|&row| {
        bytes += captures.iter().map(|column| estimate_bytes(column, row..row + 1)).sum::<usize>();
        bytes > CAPTURE_BYTES
    });
    last.map_or(rows.len(), |last| last + 1)
}
