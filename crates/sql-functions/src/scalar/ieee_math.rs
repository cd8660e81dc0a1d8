//! IEEE 754 math functions of the default dialect, which override DataFusion's and do not call the platform's libm.
//!
//! DataFusion coerces their arguments to `Float64`. Outside its domain, a function gives NaN where Spark's may give null.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, TypeSignature, Volatility};

use super::entry::ScalarEntry;
use super::mathematics::FUNCTIONS;

/// An entry of the table of mathematical functions, as the default dialect calls it.
#[derive(Debug)]
pub struct MathFunc {
    entry: &'static ScalarEntry,
    aliases: Vec<String>,
    signature: Signature,
}

impl MathFunc {
    /// Returns the functions of all entries that have an IEEE kernel.
    pub fn list_all() -> Vec<Self> {
        FUNCTIONS.iter().filter_map(Self::from_entry).collect()
    }

    fn from_entry(entry: &'static ScalarEntry) -> Option<Self> {
        let arities = [entry.kernel.ieee_unary.and(Some(1)), entry.kernel.ieee_binary.and(Some(2))];
        let forms: Vec<TypeSignature> =
            arities.into_iter().flatten().map(|count| TypeSignature::Exact(vec![DataType::Float64; count])).collect();
        let aliases = entry.kernel.aliases.iter().map(|alias| (*alias).to_owned()).collect();
        (!forms.is_empty()).then(|| Self { entry, aliases, signature: Signature::one_of(forms, Volatility::Immutable) })
    }

    fn apply(&self, args: &[ArrayRef]) -> Result<Float64Array> {
        let as_floats = |x: &ArrayRef| x.as_primitive::<Float64Type>().clone();
        match (args, self.entry.kernel.ieee_unary, self.entry.kernel.ieee_binary) {
            ([x], Some(kernel), _) => Ok(kernel(&as_floats(x))),
            ([a, b], _, Some(kernel)) => Ok(kernel(&as_floats(a), &as_floats(b))?),
            _ => internal_err!("{} does not take {} arguments", self.name(), args.len()),
        }
    }
}

impl PartialEq for MathFunc {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for MathFunc {}

impl Hash for MathFunc {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl ScalarUDFImpl for MathFunc {
    fn name(&self) -> &str {
        self.entry.name()
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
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
