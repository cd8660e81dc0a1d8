//! `sequence`: arithmetic progressions of integers, dates and timestamps.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::{Result, exec_err};

use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, scalar};
use crate::values::cast::add_months;
use crate::values::datum::{Datum, MICROS_PER_DAY};
use crate::values::lists::{ElementBudget, ListColumn};
use crate::values::types::list_of;

pub(super) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[scalar(
    "sequence(start, stop [, step])",
    2..=3,
    resolve,
    sequence,
    "The integers, dates or timestamps from start to stop.",
)];

const DAY: i128 = MICROS_PER_DAY as i128;

fn resolve(call: &mut CallTypes<'_>) -> Result<DataType> {
    let element = call.widen(1, &call.types[0])?;
    if !matches!(element, DataType::Date32 | DataType::Timestamp(..)) {
        let element = call.unify(0, 1)?;
        return if element.is_integer() { Ok(list_of(element)) } else { call.reject(0, "an integer, a date or a timestamp") };
    }
    call.types[..2].fill(element.clone());
    match call.types.get(2) {
        None | Some(DataType::Interval(_) | DataType::Duration(_)) => Ok(list_of(element)),
        Some(_) => call.reject(2, "an interval"),
    }
}

fn sequence(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let element = args[0].data_type();
    // Dates are computed in microseconds, like timestamps.
    let scale = if *element == DataType::Date32 { DAY } else { 1 };
    let default_step = if element.is_integer() { 1 } else { DAY };
    let (mut values, mut lengths, mut budget) = (Vec::new(), vec![None; args[0].len()], ElementBudget::default());
    for (row, length) in lengths.iter_mut().enumerate() {
        let (Datum::Integer(start), Datum::Integer(stop)) = (Datum::read(&args[0], row)?, Datum::read(&args[1], row)?) else {
            continue;
        };
        let (start, stop) = (i128::from(start) * scale, i128::from(stop) * scale);
        let (months, fixed) = match args.get(2).map(|steps| Datum::read(steps, row)).transpose()? {
            None => (0, if start <= stop { default_step } else { -default_step }),
            Some(Datum::Integer(months)) if *args[2].data_type() == DataType::Interval(IntervalUnit::YearMonth) => (months, 0),
            Some(Datum::Integer(step)) => (0, i128::from(step)),
            Some(Datum::Interval(step)) => {
                (i64::from(step.months), i128::from(step.days) * DAY + i128::from(step.nanoseconds / 1000))
            }
            Some(_) => continue,
        };
        let shortest_step = i128::from(months) * 28 * DAY + fixed;
        if (start != stop && shortest_step.signum() != (stop - start).signum()) || (scale == DAY && shortest_step.abs() < DAY) {
            return exec_err!("the step of a sequence must lead from start to stop, and be at least one day for dates");
        }
        let max_count = (stop - start).checked_div(shortest_step).unwrap_or(0) + 1;
        budget.reserve(max_count.unsigned_abs(), size_of::<i64>())?;
        // Every term is computed from the start, so that a short month does not shift the later ones.
        let terms = (0..max_count).map_while(|n| Some(shift_by_months(start, months * n as i64)? + fixed * n));
        let previous = values.len();
        values.extend(
            terms.take_while(|term| (stop - term) * shortest_step.signum() >= 0).map(|term| term.div_euclid(scale) as i64),
        );
        *length = Some(values.len() - previous);
    }
    let values: ArrayRef = Arc::new(Int64Array::from(values));
    ListColumn::from_lengths(cast(&values, element)?, &lengths).into_array()
}

fn shift_by_months(micros: i128, months: i64) -> Option<i128> {
    match months {
        0 => Some(micros),
        _ => Some(i128::from(add_months(micros.div_euclid(DAY) as i64, months)?) * DAY + micros.rem_euclid(DAY)),
    }
}
