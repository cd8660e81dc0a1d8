//! Size limits for DataFusion's functions that generate lists or strings from a count.
//!
//! They allocate their result at once and outside the memory pool, so a large count would abort the worker.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, exec_err};
use datafusion::functions::{string, unicode};
use datafusion::functions_nested::{range, repeat, resize};
use datafusion::logical_expr::{ColumnarValue, Documentation, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};
use sheaf_sql_spill::measure::measure_rows;

/// The maximum size of the values that a function may generate for one batch of rows, as in Spark's dialect.
const MAX_GENERATED_BYTES: u128 = 1 << 30;

/// The formula that estimates the size of a function's result from its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ResultSize {
    /// The first argument, as many times as the second says.
    Repeated,
    /// The second argument is the number of elements, each of this many bytes.
    Padded(u8),
    /// The integers between two bounds.
    Series,
}

/// One of DataFusion's functions, with a check before each call.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct SizeLimitedFunc(Arc<ScalarUDF>, ResultSize);

pub(super) fn wrap_generators() -> [SizeLimitedFunc; 7] {
    [
        SizeLimitedFunc(repeat::array_repeat_udf(), ResultSize::Repeated),
        SizeLimitedFunc(string::repeat(), ResultSize::Repeated),
        SizeLimitedFunc(resize::array_resize_udf(), ResultSize::Padded(8)),
        SizeLimitedFunc(unicode::lpad(), ResultSize::Padded(1)),
        SizeLimitedFunc(unicode::rpad(), ResultSize::Padded(1)),
        SizeLimitedFunc(range::range_udf(), ResultSize::Series),
        SizeLimitedFunc(range::gen_series_udf(), ResultSize::Series),
    ]
}

impl ResultSize {
    /// Estimates the bytes of one row's result. Returns `None` if a count is null, negative or not an integer.
    fn estimate(self, args: &[ArrayRef], row: usize) -> Option<u128> {
        // A constant argument has one row.
        let position = |index: usize| row.min(args[index].len() - 1);
        let integer = |index: usize| {
            let values = args.get(index)?.as_primitive_opt::<Int64Type>()?;
            args[index].is_valid(position(index)).then(|| i128::from(values.value(position(index))))
        };
        let (count, bytes_each) = match self {
            Self::Repeated => {
                let count = integer(1)?;
                let view = args[0].as_string_view_opt().map(|strings| strings.value(position(0)).len());
                let string = args[0].as_string_opt::<i32>().map(|strings| strings.value(position(0)).len());
                (count, view.or(string).unwrap_or_else(|| measure_rows(&args[0], position(0)..position(0) + 1)))
            }
            Self::Padded(bytes) => (integer(1)?, bytes.into()),
            Self::Series if args.len() == 1 => (integer(0)?, size_of::<i64>()),
            Self::Series => {
                ((integer(1)? - integer(0)?).checked_div(if args.len() > 2 { integer(2)? } else { 1 })?, size_of::<i64>())
            }
        };
        Some(u128::try_from(count).ok()? * bytes_each as u128)
    }
}

impl ScalarUDFImpl for SizeLimitedFunc {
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

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = args.args.iter().map(|arg| arg.to_array(1)).collect::<Result<Vec<_>>>()?;
        let rows =
            arrays.iter().map(|array| array.len()).fold(args.number_rows, |rows, length| if length == 0 { 0 } else { rows });
        let bytes = (0..rows).filter_map(|row| self.1.estimate(&arrays, row)).fold(0, u128::saturating_add);
        if bytes > MAX_GENERATED_BYTES {
            return exec_err!(
                "`{}` would generate {} MiB for one batch of rows, at most {} MiB are allowed; use a smaller count, or join \
                 with range()",
                self.name(),
                bytes >> 20,
                MAX_GENERATED_BYTES >> 20
            );
        }
        sheaf_sql_core::deadline::reserve_constant(bytes)?;
        self.0.invoke_with_args(args)
    }
}
