//! A check of the intervals that are added to a date. The sum is a date, so it would lose their hours.

use std::sync::LazyLock;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, IntervalMonthDayNanoType, IntervalUnit};
use arrow::temporal_conversions::NANOSECONDS_IN_DAY;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};

const NAME: &str = "whole_days";

/// The function `whole_days(interval)`, which returns its argument, or fails if that has a fraction of a day.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct WholeDays;

impl ScalarUDFImpl for WholeDays {
    fn name(&self) -> &str {
        NAME
    }

    /// The planner inserts the call, so it does not appear in column names.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|arg| arg.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &SIGNATURE
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(take_function_args::<1, _>(NAME, arguments)?[0].clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value] = take_function_args(NAME, args.args)?;
        let intervals = cast(&value.to_array(1)?, &DataType::Interval(IntervalUnit::MonthDayNano))?;
        let mut intervals = intervals.as_primitive::<IntervalMonthDayNanoType>().iter().flatten();
        if intervals.any(|interval| interval.nanoseconds % NANOSECONDS_IN_DAY != 0) {
            return exec_err!(
                "a date plus an interval from a column is a date, which would lose its hours; use CAST(date AS TIMESTAMP)"
            );
        }
        Ok(value)
    }
}
