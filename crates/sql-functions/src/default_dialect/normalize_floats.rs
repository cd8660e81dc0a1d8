//! The internal function `normalize_floats(x)`, which turns -0.0 into 0.0, and all NaNs into one, at any depth.

use std::sync::LazyLock;

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};

use crate::values::sort_keys::normalize_floats;

/// The name of the function in plans.
pub const NAME: &str = "normalize_floats";

/// Implements `normalize_floats`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct NormalizeFloats;

impl ScalarUDFImpl for NormalizeFloats {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &SIGNATURE
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let [data_type] = take_function_args(NAME, args)?;
        Ok(data_type.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(NAME, args.args)?;
        normalize_floats(&value.into_array(args.number_rows)?).map(ColumnarValue::Array)
    }
}
