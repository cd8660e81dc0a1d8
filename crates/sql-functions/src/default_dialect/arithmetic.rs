//! Checked arithmetic as a scalar function: `calculate('+*', a, b, c)` computes `(a + b) * c`.
//!
//! The SQL rewrite rules replace arithmetic operators with this function, which is serialized to workers unchanged. It
//! differs from DataFusion's operators in three ways:
//!
//! * Integer overflow is an error instead of wrapping around.
//! * NaN results always have a positive sign, which otherwise depends on the processor.
//! * A chain of operators becomes one call, so a long expression does not need a deep stack.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Datum, Float32Array, Float64Array, PrimitiveArray, Scalar};
use arrow::compute::kernels::numeric;
use arrow::datatypes::{ArrowPrimitiveType, DataType, Field, FieldRef, Float32Type, Float64Type};
use arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::binary::BinaryTypeCoercer;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_errors::ErrorCode;

/// An Arrow kernel for a binary arithmetic operation.
type Kernel = fn(&dyn Datum, &dyn Datum) -> Result<ArrayRef, ArrowError>;

/// The symbol, operator and overflow-checking Arrow kernel of each supported operation.
const OPERATORS: [(char, Operator, Kernel); 5] = [
    ('+', Operator::Plus, numeric::add),
    ('-', Operator::Minus, numeric::sub),
    ('*', Operator::Multiply, numeric::mul),
    ('/', Operator::Divide, numeric::div),
    ('%', Operator::Modulo, numeric::rem),
];

/// The `calculate` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct CalculateFunc;

/// Returns a `calculate` call that replaces `left operator right`, or `None` if DataFusion's operator is already
/// correct for these types.
pub fn calculate(
    operator: Operator,
    (left, left_type): (&Expr, &DataType),
    (right, right_type): (&Expr, &DataType),
) -> Option<Expr> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(CalculateFunc)));
    let (symbol, _, _) = OPERATORS.iter().find(|(_, candidate, _)| *candidate == operator)?;
    let both_numeric = [left_type, right_type].into_iter().all(|data_type| data_type.is_integer() || data_type.is_floating());
    let both_integers = left_type.is_integer() && right_type.is_integer();
    // DataFusion's integer division and modulo already report errors.
    if !both_numeric || (both_integers && matches!(operator, Operator::Divide | Operator::Modulo)) {
        return None;
    }
    // If the left operand is itself a `calculate` call, extend that call instead of nesting it.
    let chain = match left {
        Expr::ScalarFunction(ScalarFunction { func, args }) if func.inner().is::<CalculateFunc>() => Some(args),
        _ => None,
    };
    let symbols = chain.and_then(|args| match args.first() {
        Some(Expr::Literal(ScalarValue::Utf8(Some(symbols)), _)) => Some((format!("{symbols}{symbol}"), &args[1..])),
        _ => None,
    });
    let (symbols, left_operands) = symbols.unwrap_or_else(|| (symbol.to_string(), std::slice::from_ref(left)));
    Some(FUNCTION.call([lit(symbols)].into_iter().chain(left_operands.iter().cloned()).chain([right.clone()]).collect()))
}

/// Parses the operator string of a call, which must have one symbol for each value after the first.
fn parse_operators(argument: Option<&ScalarValue>, operand_count: usize) -> Result<Vec<&'static (char, Operator, Kernel)>> {
    let Some(ScalarValue::Utf8(Some(symbols))) = argument else {
        return plan_err!("calculate expects a string of operators, such as '+', followed by numbers");
    };
    let operators: Option<Vec<_>> =
        symbols.chars().map(|requested_symbol| OPERATORS.iter().find(|(symbol, _, _)| *symbol == requested_symbol)).collect();
    match operators {
        Some(operators) if operators.len() + 1 == operand_count => Ok(operators),
        _ => plan_err!("calculate cannot apply the operators `{symbols}` to {operand_count} numbers"),
    }
}

fn result_type(left: &DataType, operator: Operator, right: &DataType) -> Result<DataType> {
    BinaryTypeCoercer::new(left, &operator, right).get_result_type()
}

impl ScalarUDFImpl for CalculateFunc {
    fn name(&self) -> &str {
        "calculate"
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> = LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        plan_err!("the return type of calculate depends on its arguments")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let Some((_, values)) = args.arg_fields.split_first() else {
            return plan_err!("calculate expects a string of operators followed by numbers");
        };
        let operators = parse_operators(args.scalar_arguments.first().copied().flatten(), values.len())?;
        let mut data_type = values[0].data_type().clone();
        for ((_, operator, _), value) in operators.into_iter().zip(&values[1..]) {
            data_type = result_type(&data_type, *operator, value.data_type())?;
        }
        Ok(Arc::new(Field::new(self.name(), data_type, values.iter().any(|value| value.is_nullable()))))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let Some((ColumnarValue::Scalar(symbols), values)) = args.args.split_first() else {
            return plan_err!("calculate expects a string of operators followed by numbers");
        };
        let mut result = values[0].clone();
        for (operator, value) in parse_operators(Some(symbols), values.len())?.into_iter().zip(&values[1..]) {
            result = apply_operator(&result, operator, value)?;
        }
        Ok(result)
    }
}

/// Casts both operands to the result type and applies one operator. An overflow error suggests a wider type.
fn apply_operator(
    left: &ColumnarValue,
    (_, operator, kernel): &(char, Operator, Kernel),
    right: &ColumnarValue,
) -> Result<ColumnarValue> {
    let output_type = result_type(&left.data_type(), *operator, &right.data_type())?;
    let to_datum = |value: &ColumnarValue| -> Result<Box<dyn Datum>> {
        Ok(match value {
            ColumnarValue::Array(values) => Box::new(cast_strict(values, &output_type)?),
            ColumnarValue::Scalar(value) => Box::new(Scalar::new(cast_strict(&value.to_array()?, &output_type)?)),
        })
    };
    let result = match kernel(to_datum(left)?.as_ref(), to_datum(right)?.as_ref()) {
        // Mixed signed and unsigned 64-bit integers are coerced to decimals, and the kernels widen their precision.
        Ok(result) if *result.data_type() != output_type => cast_strict(&result, &output_type)?,
        Ok(result) => canonicalize_nans(result),
        Err(ArrowError::ArithmeticOverflow(expression)) => {
            let wider_type = if output_type.primitive_width().is_some_and(|width| width < 8) { "BIGINT" } else { "DOUBLE" };
            let expression = expression.trim_start_matches("Overflow happened on: ");
            let remedy = format!("apply CAST(… AS {wider_type}) to one of the operands");
            let message = format!("overflow: {expression} is out of range for type {output_type}; {remedy}");
            return Err(ErrorCode::ArithmeticError.to_error(message));
        }
        Err(other) => return Err(other.into()),
    };
    Ok(match (left, right) {
        (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)) => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
        _ => ColumnarValue::Array(result),
    })
}

/// Replaces every negative NaN with the canonical positive NaN.
fn canonicalize_nans(values: ArrayRef) -> ArrayRef {
    fn replace_matching<T: ArrowPrimitiveType>(
        values: &ArrayRef,
        predicate: fn(&T::Native) -> bool,
        nan: T::Native,
    ) -> Option<PrimitiveArray<T>> {
        let values = values.as_primitive::<T>();
        values.values().iter().any(predicate).then(|| values.unary(|value| if predicate(&value) { nan } else { value }))
    }
    let replaced = match values.data_type() {
        DataType::Float64 => {
            let replaced: Option<Float64Array> =
                replace_matching::<Float64Type>(&values, |x| x.is_nan() && x.is_sign_negative(), f64::NAN);
            replaced.map(|replaced| Arc::new(replaced) as ArrayRef)
        }
        DataType::Float32 => {
            let replaced: Option<Float32Array> =
                replace_matching::<Float32Type>(&values, |x| x.is_nan() && x.is_sign_negative(), f32::NAN);
            replaced.map(|replaced| Arc::new(replaced) as ArrayRef)
        }
        _ => None,
    };
    replaced.unwrap_or(values)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::Int32Array;
    use datafusion::prelude::{SessionContext, col};

    use super::*;

    async fn run_sql(sql: &str) -> Result<String> {
        let session = SessionContext::new();
        session.register_udf(CalculateFunc.into());
        let batches = session.sql(sql).await?.collect().await?;
        Ok(arrow::util::pretty::pretty_format_batches(&batches).unwrap().to_string())
    }

    #[tokio::test]
    async fn overflow_is_an_error() {
        let error =
            run_sql("SELECT calculate('*', x, 2000000000) FROM (VALUES (arrow_cast(1, 'Int64')), (5000000000)) AS t (x)").await;
        let error = error.unwrap_err().strip_backtrace();
        assert!(
            error.contains("overflow: 5000000000 * 2000000000 is out of range for type Int64; apply CAST(… AS DOUBLE)"),
            "{error}"
        );
        assert!(run_sql("SELECT calculate('+*-', 1, 2.5, 2, 1)").await.unwrap().contains("| 6.0"));
        for wrong in ["calculate('+', 1)", "calculate('+', 1, 2, 3)", "calculate('?', 1, 2)", "calculate(1, 2)", "calculate()"] {
            assert!(run_sql(&format!("SELECT {wrong}")).await.is_err(), "{wrong}");
        }
    }

    #[test]
    fn nans_are_canonicalized() {
        let nan = -f64::NAN;
        let canonicalized = canonicalize_nans(Arc::new(Float64Array::from(vec![nan, -0.0, 1.5])));
        let bits: Vec<u64> = canonicalized.as_primitive::<Float64Type>().values().iter().map(|x| x.to_bits()).collect();
        assert_eq!(bits, [f64::NAN.to_bits(), (-0.0f64).to_bits(), 1.5f64.to_bits()]);
        assert_eq!(canonicalize_nans(Arc::new(Int32Array::from(vec![3]))).len(), 1);
    }

    #[test]
    fn operator_chains_become_one_call_and_other_types_are_unchanged() {
        use DataType as T;
        let rewrite =
            |operator, left: &T, right: &T| calculate(operator, (&col("a"), left), (&col("b"), right)).map(|e| e.to_string());
        assert_eq!(rewrite(Operator::Plus, &T::Int32, &T::Int64).unwrap(), "calculate(Utf8(\"+\"), a, b)");
        assert!(
            rewrite(Operator::Divide, &T::Int64, &T::Int32).is_none() && rewrite(Operator::Eq, &T::Int64, &T::Int64).is_none()
        );
        assert!(
            rewrite(Operator::Plus, &T::Decimal128(10, 2), &T::Int64).is_none()
                && rewrite(Operator::Minus, &T::Date32, &T::Date32).is_none()
        );
        let sum = calculate(Operator::Plus, (&col("a"), &T::Int64), (&col("b"), &T::Int64)).unwrap();
        let longer = calculate(Operator::Multiply, (&sum, &T::Int64), (&sum, &T::Int64)).unwrap();
        assert_eq!(longer.to_string(), "calculate(Utf8(\"+*\"), a, b, calculate(Utf8(\"+\"), a, b))");
    }
}
