//! Reproducible SQL math functions that override DataFusion's and do not call the platform's libm.
//!
//! Each function is one table entry with a name and a kernel. Arguments are coerced to `Float64`, results are
//! `Float64`, and a null argument gives null.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::{binary, unary};
use arrow::datatypes::{DataType, Float64Type};
use arrow::error::ArrowError;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, TypeSignature, Volatility};
use sheaf_numeric::math;

/// A kernel of one argument. It takes a whole array so that the scalar function can be inlined into the loop.
type UnaryKernel = fn(&Float64Array) -> Float64Array;
/// A kernel of two arguments.
type BinaryKernel = fn(&Float64Array, &Float64Array) -> Result<Float64Array, ArrowError>;

/// All math functions.
pub(super) const MATH_FUNCTIONS: [MathFunc; 23] = [
    unary_func("acos", |x| unary(x, math::acos)),
    unary_func("acosh", |x| unary(x, math::acosh)),
    unary_func("asin", |x| unary(x, math::asin)),
    unary_func("asinh", |x| unary(x, math::asinh)),
    unary_func("atan", |x| unary(x, math::atan)),
    binary_func("atan2", |y, x| binary(y, x, math::atan2)),
    unary_func("atanh", |x| unary(x, math::atanh)),
    unary_func("cbrt", |x| unary(x, math::cbrt)),
    unary_func("cos", |x| unary(x, math::cos)),
    unary_func("cosh", |x| unary(x, math::cosh)),
    unary_func("cot", |x| unary(x, math::cot)),
    unary_func("exp", |x| unary(x, math::exp)),
    unary_func("expm1", |x| unary(x, math::expm1)),
    unary_func("ln", |x| unary(x, math::ln)),
    // `log(x)` with one argument uses base 10.
    MathFunc { unary_kernel: Some(|x| unary(x, math::log10)), ..binary_func("log", |base, x| binary(base, x, math::log)) },
    unary_func("log10", |x| unary(x, math::log10)),
    unary_func("log1p", |x| unary(x, math::log1p)),
    unary_func("log2", |x| unary(x, math::log2)),
    MathFunc { alias: Some("pow"), ..binary_func("power", |x, y| binary(x, y, math::pow)) },
    unary_func("sin", |x| unary(x, math::sin)),
    unary_func("sinh", |x| unary(x, math::sinh)),
    unary_func("tan", |x| unary(x, math::tan)),
    unary_func("tanh", |x| unary(x, math::tanh)),
];

/// A math function with a unary kernel, a binary kernel, or both.
#[derive(Debug, Clone, Copy)]
pub(super) struct MathFunc {
    name: &'static str,
    alias: Option<&'static str>,
    unary_kernel: Option<UnaryKernel>,
    binary_kernel: Option<BinaryKernel>,
}

const fn unary_func(name: &'static str, kernel: UnaryKernel) -> MathFunc {
    MathFunc { name, alias: None, unary_kernel: Some(kernel), binary_kernel: None }
}

const fn binary_func(name: &'static str, kernel: BinaryKernel) -> MathFunc {
    MathFunc { name, alias: None, unary_kernel: None, binary_kernel: Some(kernel) }
}

impl PartialEq for MathFunc {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for MathFunc {}

impl Hash for MathFunc {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl MathFunc {
    fn apply(&self, args: &[ArrayRef]) -> Result<Float64Array> {
        let as_floats = |x: &ArrayRef| x.as_primitive::<Float64Type>().clone();
        match (args, self.unary_kernel, self.binary_kernel) {
            ([x], Some(kernel), _) => Ok(kernel(&as_floats(x))),
            ([a, b], _, Some(kernel)) => Ok(kernel(&as_floats(a), &as_floats(b))?),
            _ => internal_err!("{} does not take {} arguments", self.name, args.len()),
        }
    }
}

fn float_signature(arities: &[usize]) -> Signature {
    let exact = |n: &usize| TypeSignature::Exact(vec![DataType::Float64; *n]);
    Signature::one_of(arities.iter().map(exact).collect(), Volatility::Immutable)
}

impl ScalarUDFImpl for MathFunc {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        // `pow` is the only alias in the table.
        static POW: LazyLock<Vec<String>> =
            LazyLock::new(|| MATH_FUNCTIONS.iter().filter_map(|f| f.alias).map(str::to_owned).collect());
        if self.alias.is_some() { &POW } else { &[] }
    }

    fn signature(&self) -> &Signature {
        static ONE: LazyLock<Signature> = LazyLock::new(|| float_signature(&[1]));
        static TWO: LazyLock<Signature> = LazyLock::new(|| float_signature(&[2]));
        static BOTH: LazyLock<Signature> = LazyLock::new(|| float_signature(&[1, 2]));
        match (self.unary_kernel, self.binary_kernel) {
            (Some(_), Some(_)) => &BOTH,
            (None, _) => &TWO,
            _ => &ONE,
        }
    }

    fn return_type(&self, _args: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let all_scalars = args.args.iter().all(|a| matches!(a, ColumnarValue::Scalar(_)));
        let result = self.apply(&ColumnarValue::values_to_arrays(&args.args)?)?;
        match all_scalars {
            true => Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?)),
            false => Ok(ColumnarValue::Array(Arc::new(result))),
        }
    }
}
