//! `from_text(text, spec)`: parses a field of a delimited text file into its column type.
//!
//! Scans apply this function to the strings that they read, so that queries see the same values as Sheaf's own readers.
//! It also converts key and vector columns of Parquet files. `spec` is a JSON [`ConversionSpec`].

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_data_formats::columns::vectors;
use sheaf_data_formats::{text, types};
use sheaf_table_spec::CsvOptions;

/// The `from_text` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct FromTextFunc;

/// Returns the shared `from_text` UDF.
pub fn from_text() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(FromTextFunc)));
    Arc::clone(&FUNCTION)
}

/// Describes how to convert a column: its name, target type and CSV options.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConversionSpec {
    /// The column name.
    pub column: String,
    /// The name of the target type.
    pub kind: String,
    /// The CSV options of the column's table.
    pub csv: CsvOptions,
}

impl ConversionSpec {
    /// Parses the JSON `spec` argument, and returns it with the target type.
    fn parse(argument: Option<&ScalarValue>) -> Result<(ConversionSpec, DataType)> {
        let Some(ScalarValue::Utf8(Some(spec))) = argument else {
            return plan_err!("from_text expects a string and a JSON conversion specification");
        };
        let parsed = serde_json::from_str::<ConversionSpec>(spec).ok().and_then(|spec| Some((types::parse(&spec.kind)?, spec)));
        match parsed {
            Some((data_type, spec)) => Ok((spec, data_type)),
            None => plan_err!("from_text got an invalid conversion specification: `{spec}`"),
        }
    }
}

impl ScalarUDFImpl for FromTextFunc {
    fn name(&self) -> &str {
        "from_text"
    }

    fn signature(&self) -> &Signature {
        static TWO: LazyLock<Signature> = LazyLock::new(|| Signature::any(2, Volatility::Immutable));
        &TWO
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        plan_err!("the return type of from_text depends on its second argument")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let (_, data_type) = ConversionSpec::parse(args.scalar_arguments.get(1).copied().flatten())?;
        Ok(Arc::new(Field::new(self.name(), data_type, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [input, ColumnarValue::Scalar(spec)] = args.args.as_slice() else {
            return exec_err!("from_text takes two arguments");
        };
        let (spec, data_type) = ConversionSpec::parse(Some(spec))?;
        let convert_array = |input: &ArrayRef| {
            // Parquet files store machine learning vectors as structs.
            if let Some(vectors) = input.as_struct_opt() {
                return vectors::to_dense(vectors).map_err(|message| exec_datafusion_err!("column `{}`: {message}", spec.column));
            }
            if matches!(input.data_type(), DataType::Duration(_)) {
                return cast_strict(input, &data_type);
            }
            // A binary column may contain bytes that are not valid UTF-8.
            let Ok(input) = cast_strict(input, &DataType::Utf8) else {
                return exec_err!(
                    "column `{0}` contains bytes that are not valid UTF-8; drop it with SELECT * EXCLUDE ({0}), or declare \
                     `schema: {{{0}: binary}}` for the table",
                    spec.column
                );
            };
            match text::parse_column(&input, &spec.column, &data_type, &spec.csv) {
                Ok(values) => Ok(values),
                Err((_, message)) => exec_err!("{message}"),
            }
        };
        Ok(match input {
            ColumnarValue::Array(input) => ColumnarValue::Array(convert_array(input)?),
            ColumnarValue::Scalar(text) => {
                ColumnarValue::Scalar(ScalarValue::try_from_array(&convert_array(&text.to_array()?)?, 0)?)
            }
        })
    }
}
