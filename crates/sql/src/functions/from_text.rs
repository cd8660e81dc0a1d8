//! `from_text(text, how)`: what a field of delimited text means. Scans put it above the text that they read, so that queries
//! find the values of our own readers; so with keys and vectors of Parquet files. `how` is JSON: column, type and options.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use serde::{Deserialize, Serialize};
use sheaf_job::CsvOptions;

use crate::batches::cast_strict;
use crate::{text, types, vectors};

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct FromText;

/// The function, to be called.
pub(crate) fn from_text() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(FromText)));
    Arc::clone(&FUNCTION)
}

/// How a column is read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct How {
    /// Its name.
    pub(crate) column: String,
    /// Name of its type.
    pub(crate) kind: String,
    /// How its table is written.
    pub(crate) csv: CsvOptions,
}

impl How {
    fn of(argument: Option<&ScalarValue>) -> Result<(How, DataType)> {
        let Some(ScalarValue::Utf8(Some(how))) = argument else { return plan_err!("from_text takes a text, and how it is read") };
        let read = serde_json::from_str::<How>(how).ok().and_then(|how| Some((types::parse(&how.kind)?, how)));
        match read {
            Some((kind, how)) => Ok((how, kind)),
            None => plan_err!("from_text cannot read `{how}`"),
        }
    }
}

impl ScalarUDFImpl for FromText {
    fn name(&self) -> &str {
        "from_text"
    }

    fn signature(&self) -> &Signature {
        static TWO: LazyLock<Signature> = LazyLock::new(|| Signature::any(2, Volatility::Immutable));
        &TWO
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        plan_err!("from_text says its type by what it is given")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let (_, kind) = How::of(args.scalar_arguments.get(1).copied().flatten())?;
        Ok(Arc::new(Field::new(self.name(), kind, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [texts, ColumnarValue::Scalar(how)] = args.args.as_slice() else { return exec_err!("from_text takes two arguments") };
        let (how, kind) = How::of(Some(how))?;
        let read = |texts: &ArrayRef| {
            if let Some(vectors) = texts.as_struct_opt() {
                return vectors::dense(vectors).map_err(|message| exec_datafusion_err!("column `{}`: {message}", how.column));
            }
            // Bytes that nobody called text.
            let Ok(texts) = cast_strict(texts, &DataType::Utf8) else {
                return exec_err!("column `{0}` has bytes that are no text: leave it out by SELECT * EXCLUDE ({0})", how.column);
            };
            match text::values(&texts, &how.column, &kind, &how.csv) {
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
