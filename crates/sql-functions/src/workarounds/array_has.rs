//! A wrapper for `array_has` that ignores null elements in every list, and finds -0.0 as 0.0.
//!
//! DataFusion 55 simplifies `array_has([a, b], x)` to `x IN (a, b)`, which is null instead of false if an element is null
//! (<https://github.com/apache/datafusion/issues/24246>). `x = ANY ([a, b])` needs that meaning, and bypasses the wrapper.

use arrow::array::Array;
use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_nested::array_has::ArrayHas;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{ColumnarValue, Documentation, Expr, ScalarFunctionArgs, ScalarUDFImpl, Signature};
use sheaf_data_formats::columns::batches::canonical_values;

/// Allows the simplification only for a constant list that has elements and no null.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct GuardedArrayHas(ArrayHas);

impl ScalarUDFImpl for GuardedArrayHas {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let is_safe = matches!(args.first(), Some(Expr::Literal(ScalarValue::List(list), _))
            if list.value_length(0) > 0 && list.value(0).logical_null_count() == 0);
        if is_safe { self.0.simplify(args, context) } else { Ok(ExprSimplifyResult::Original(args)) }
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if args.args.last().is_some_and(|element| element.data_type().is_floating()) {
            for value in &mut args.args {
                match value {
                    ColumnarValue::Array(array) => *array = canonical_values(array),
                    ColumnarValue::Scalar(scalar) => {
                        *scalar = ScalarValue::try_from_array(&canonical_values(&scalar.to_array()?), 0)?;
                    }
                }
            }
        }
        self.0.invoke_with_args(args)
    }
}
