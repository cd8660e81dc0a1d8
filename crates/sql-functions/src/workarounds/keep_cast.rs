//! The identity function `keep_cast(x)`, which hides a cast from DataFusion's simplifier.
//!
//! The `cast_unwrapping` workaround wraps it around casts that DataFusion must not remove from comparisons.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// The name of the function.
pub const NAME: &str = "keep_cast";

/// The implementation of `keep_cast`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeepCast;

/// Returns a call of the function.
pub fn keep_cast(cast: Expr) -> Expr {
    static FUNCTION: LazyLock<ScalarUDF> = LazyLock::new(|| ScalarUDF::from(KeepCast));
    FUNCTION.call(vec![cast])
}

/// Returns the argument if the expression is a call of the function.
pub fn unwrap_keep_cast(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == NAME => call.args.first(),
        _ => None,
    }
}

impl ScalarUDFImpl for KeepCast {
    fn name(&self) -> &str {
        NAME
    }

    /// Includes the cast's type in the name. DataFusion projects join keys next to their input columns, so the names
    /// must differ.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let [value] = take_function_args(NAME, args)?;
        Ok(format!("{NAME}({value})"))
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &SIGNATURE
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let [data_type] = take_function_args(NAME, args)?;
        Ok(data_type.clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let [field] = take_function_args(NAME, args.arg_fields)?;
        Ok(Arc::new(field.as_ref().clone().with_name(NAME)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(NAME, args.args)?;
        Ok(value)
    }
}
