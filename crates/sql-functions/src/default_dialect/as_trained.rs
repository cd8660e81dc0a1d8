//! `as_trained(value, spec)`: converts a column to the type that a model was trained with ([`sheaf_data_formats::convert`]).
//!
//! Scoring adds this function to the model's SQL. It is not offered to users.

use std::sync::{Arc, LazyLock};

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err, plan_datafusion_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use sheaf_data_formats::convert::convert;
use sheaf_data_formats::types;
use sheaf_table_spec::CsvOptions;

use super::from_text::ConversionSpec;

const NAME: &str = "as_trained";

/// The `as_trained` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct AsTrainedFunc;

/// Returns the SQL that converts the expression `value` to the type `type_name` of a training column.
pub fn call(value: &str, column: &str, type_name: &str, csv_options: &CsvOptions) -> String {
    let spec = ConversionSpec { column: column.to_owned(), kind: type_name.to_owned(), csv: csv_options.clone() };
    format!("{NAME}({value}, '{}')", serde_json::json!(spec).to_string().replace('\'', "''"))
}

/// Parses the JSON `spec` argument, and returns it with the type to convert to.
fn parse_conversion_spec(argument: Option<&ScalarValue>) -> Result<(ConversionSpec, DataType)> {
    let text = argument.and_then(|argument| argument.try_as_str().flatten());
    let parsed = text.and_then(|text| serde_json::from_str::<ConversionSpec>(text).ok());
    let typed = parsed.and_then(|spec| types::parse(&spec.kind).map(|data_type| (spec, data_type)));
    typed.ok_or_else(|| plan_datafusion_err!("{NAME} is an internal function; use CAST"))
}

impl ScalarUDFImpl for AsTrainedFunc {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        static TWO: LazyLock<Signature> = LazyLock::new(|| Signature::any(2, Volatility::Immutable));
        &TWO
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        plan_err!("the type of {NAME} depends on its second argument")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let (_, data_type) = parse_conversion_spec(args.scalar_arguments.get(1).copied().flatten())?;
        Ok(Arc::new(Field::new(NAME, data_type, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [values, ColumnarValue::Scalar(spec)] = args.args.as_slice() else { return exec_err!("{NAME} takes two arguments") };
        let (spec, data_type) = parse_conversion_spec(Some(spec))?;
        let apply =
            |array: &ArrayRef| convert(&spec.column, array, &data_type, &spec.csv).map_err(|e| exec_datafusion_err!("{e}"));
        Ok(match values {
            ColumnarValue::Array(array) => ColumnarValue::Array(apply(array)?),
            ColumnarValue::Scalar(value) => ColumnarValue::Scalar(ScalarValue::try_from_array(&apply(&value.to_array()?)?, 0)?),
        })
    }
}
