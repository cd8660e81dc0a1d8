//! The function `null_fields(x)`, which returns a struct or map with the children of its null rows cleared.
//!
//! Arrow lets the children of a null value hold anything. The `null_struct_fields` workaround therefore inserts this
//! function before every field access.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, UInt64Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// The implementation of `null_fields`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct NullFields;

/// Returns the function `null_fields`.
pub fn null_fields() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(NullFields)));
    Arc::clone(&FUNCTION)
}

impl ScalarUDFImpl for NullFields {
    fn name(&self) -> &str {
        "null_fields"
    }

    /// The call does not show in column names.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let [value] = take_function_args(self.name(), args)?;
        Ok(value.schema_name().to_string())
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &SIGNATURE
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let [data_type] = take_function_args(self.name(), args)?;
        Ok(data_type.clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let [field] = take_function_args(self.name(), args.arg_fields)?;
        Ok(Arc::new(field.as_ref().clone().with_name(self.name()).with_nullable(true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(self.name(), args.args)?;
        let values = value.to_array(args.number_rows)?;
        let Some(nulls) = values.nulls().filter(|nulls| nulls.null_count() > 0) else { return Ok(value) };
        // Taking a null index gives a null in every child of a struct, and no entries in a map.
        let indices = UInt64Array::new((0..values.len() as u64).collect(), Some(nulls.clone()));
        Ok(ColumnarValue::Array(take(&values, &indices, None)?))
    }
}
