//! `from_text(text, how)`: parses a field of a delimited text file into its column type.
//!
//! Scans apply this function to the strings that they read, so that queries see the same values as Sheaf's own readers.
//! It also converts key and vector columns of Parquet files. `how` is a JSON [`ConversionSpec`].

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use serde::{Deserialize, Serialize};
use sheaf_formats::batches::cast_strict;
use sheaf_formats::{text, types, vectors};
use sheaf_job::CsvOptions;

/// The `from_text` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct FromTextFunc;

/// Returns the shared `from_text` UDF.
pub(crate) fn from_text() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(FromTextFunc)));
    Arc::clone(&FUNCTION)
}

/// Describes how to convert a column: its name, target type and CSV options.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConversionSpec {
    /// The column name.
    pub(crate) column: String,
    /// The name of the target type.
    pub(crate) kind: String,
    /// The CSV options of the column's table.
    pub(crate) csv: CsvOptions,
}

impl ConversionSpec {
    fn parse(argument: Option<&ScalarValue>) -> Result<(ConversionSpec, DataType)> {
        let Some(ScalarValue::Utf8(Some(how))) = argument else {
            return plan_err!("from_text expects a string and a JSON conversion specification");
        };
        let read = serde_json::from_str::<ConversionSpec>(how).ok().and_then(|how| Some((types::parse(&how.kind)?, how)));
        match read {
            Some((kind, how)) => Ok((how, kind)),
            None => plan_err!("from_text got an invalid conversion specification: `{how}`"),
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
        let (_, kind) = ConversionSpec::parse(args.scalar_arguments.get(1).copied().flatten())?;
        Ok(Arc::new(Field::new(self.name(), kind, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [texts, ColumnarValue::Scalar(how)] = args.args.as_slice() else { return exec_err!("from_text takes two arguments") };
        let (how, kind) = ConversionSpec::parse(Some(how))?;
        let read = |texts: &ArrayRef| {
            if let Some(vectors) = texts.as_struct_opt() {
                return vectors::to_dense(vectors).map_err(|message| exec_datafusion_err!("column `{}`: {message}", how.column));
            }
            // A binary column may contain bytes that are not valid UTF-8.
            let Ok(texts) = cast_strict(texts, &DataType::Utf8) else {
                return exec_err!(
                    "column `{0}` contains bytes that are not valid UTF-8; drop it with SELECT * EXCLUDE ({0})",
                    how.column
                );
            };
            match text::parse_column(&texts, &how.column, &kind, &how.csv) {
                Ok(values) => Ok(values),
                Err((_, message)) => exec_err!("{message}"),
            }
        };
        Ok(match texts {
            ColumnarValue::Array(texts) => ColumnarValue::Array(read(texts)?),
            ColumnarValue::Scalar(text) => ColumnarValue::Scalar(ScalarValue::try_from_array(&read(&text.to_array()?)?, 0)?),
        })
    }
}
