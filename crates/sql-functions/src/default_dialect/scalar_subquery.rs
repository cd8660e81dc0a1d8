//! Scalar subqueries: the value of the only row, null if there is no row, and an error if there are several.
//!
//! The SQL rewrite rules insert two functions. The aggregate `only_row` collects the subquery's rows, and `only_value`
//! extracts the value where it is used. A subquery with several rows is therefore an error only if its value is needed.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, FieldRef, UInt32Type};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, ReversedUDAF, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};

/// Returns the result type of `only_row`. The result is null for no rows, a one-element list for one row, and an empty
/// list for several.
fn only_row_type(value: &DataType) -> DataType {
    DataType::List(Arc::new(Field::new_list_field(value.clone(), true)))
}

/// The `only_row(x)` aggregate.
#[derive(Debug, PartialEq, Eq, Hash)]
struct OnlyRow;

/// Returns the shared `only_row` UDAF.
pub fn only_row() -> Arc<AggregateUDF> {
    static FUNCTION: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| Arc::new(AggregateUDF::from(OnlyRow)));
    Arc::clone(&FUNCTION)
}

impl AggregateUDFImpl for OnlyRow {
    fn name(&self) -> &str {
        "only_row"
    }

    fn signature(&self) -> &Signature {
        static ONE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &ONE
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types {
            [value] => Ok(only_row_type(value)),
            _ => plan_err!("only_row takes one argument"),
        }
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match args.return_field.data_type() {
            DataType::List(field) => {
                Ok(Box::new(OnlyRowAccumulator { value_type: field.data_type().clone(), rows_seen: RowsSeen::None }))
            }
            other => exec_err!("only_row cannot return type {other}"),
        }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(args.name, args.return_field.data_type().clone(), true))])
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}

/// The rows seen so far. With several rows no value is retained, so the state does not depend on row order.
#[derive(Debug)]
enum RowsSeen {
    None,
    One(ScalarValue),
    Several,
}

#[derive(Debug)]
struct OnlyRowAccumulator {
    value_type: DataType,
    rows_seen: RowsSeen,
}

impl OnlyRowAccumulator {
    fn add(&mut self, values: &ArrayRef) -> Result<()> {
        self.rows_seen = match (&self.rows_seen, values.len()) {
            (_, 0) => return Ok(()),
            (RowsSeen::None, 1) => RowsSeen::One(ScalarValue::try_from_array(values, 0)?),
            _ => RowsSeen::Several,
        };
        Ok(())
    }
}

impl Accumulator for OnlyRowAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for rows in states[0].as_list::<i32>().iter().flatten() {
            match rows.len() {
                // An empty list is the state of an accumulator that has seen several rows.
                0 => self.rows_seen = RowsSeen::Several,
                _ => self.add(&rows)?,
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        match &self.rows_seen {
            RowsSeen::None => ScalarValue::try_from(&only_row_type(&self.value_type)),
            RowsSeen::One(value) => {
                Ok(ScalarValue::List(ScalarValue::new_list_nullable(std::slice::from_ref(value), &self.value_type)))
            }
            RowsSeen::Several => Ok(ScalarValue::List(ScalarValue::new_list_nullable(&[], &self.value_type))),
        }
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn size(&self) -> usize {
        let value_size = if let RowsSeen::One(value) = &self.rows_seen { value.size() } else { 0 };
        size_of::<Self>() + value_size
    }
}

/// The `only_value(rows, …)` function. Extra arguments are ignored: they are columns of the outer query, which keep the
/// optimizer from pushing the call below the join.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct OnlyValue;

/// Returns the shared `only_value` UDF.
pub fn only_value() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(OnlyValue)));
    Arc::clone(&FUNCTION)
}

impl ScalarUDFImpl for OnlyValue {
    fn name(&self) -> &str {
        "only_value"
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> = LazyLock::new(|| Signature::variadic_any(Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        match args {
            [DataType::List(field), ..] => Ok(field.data_type().clone()),
            _ => plan_err!("only_value expects the result of only_row"),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.first() {
            Some(ColumnarValue::Scalar(rows)) => {
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&extract_values(&rows.to_array()?)?, 0)?))
            }
            Some(ColumnarValue::Array(rows)) => Ok(ColumnarValue::Array(extract_values(rows)?)),
            None => exec_err!("only_value expects the result of only_row"),
        }
    }
}

/// Extracts the single value of each list, or fails if a list marks several rows.
fn extract_values(rows: &ArrayRef) -> Result<ArrayRef> {
    let rows = rows.as_list::<i32>();
    let mut indices = arrow::array::PrimitiveBuilder::<UInt32Type>::with_capacity(rows.len());
    for (i, offsets) in rows.value_offsets().windows(2).enumerate() {
        match (rows.is_valid(i), offsets[1] - offsets[0]) {
            (false, _) => indices.append_null(),
            (true, 1) => indices.append_value(offsets[0] as u32),
            (true, _) => {
                return exec_err!(
                    "a scalar subquery returned more than one row; select one row with max, min or ORDER BY … LIMIT 1, or \
                     use IN, ANY or a join"
                );
            }
        }
    }
    Ok(take(rows.values(), &indices.finish(), None)?)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{Int64Array, ListArray};
    use arrow::datatypes::Int64Type;

    use super::*;

    fn aggregate_partitions(parts: &[&[Option<i64>]]) -> ArrayRef {
        let new_accumulator = || OnlyRowAccumulator { value_type: DataType::Int64, rows_seen: RowsSeen::None };
        let mut total = new_accumulator();
        for part in parts {
            let mut partial = new_accumulator();
            partial.update_batch(&[Arc::new(Int64Array::from(part.to_vec()))]).unwrap();
            total.merge_batch(&[partial.state().unwrap()[0].to_array().unwrap()]).unwrap();
        }
        total.evaluate().unwrap().to_array().unwrap()
    }

    #[test]
    fn one_row_gives_its_value_no_rows_give_null_and_several_fail() {
        let value = |parts: &[&[Option<i64>]]| {
            extract_values(&aggregate_partitions(parts)).map(|v| v.as_primitive::<Int64Type>().iter().next().unwrap())
        };
        assert_eq!(value(&[&[], &[Some(7)], &[]]).unwrap(), Some(7));
        assert_eq!((value(&[&[], &[]]).unwrap(), value(&[&[None]]).unwrap()), (None, None));
        for parts in [&[&[Some(7)][..], &[Some(7)]][..], &[&[Some(1), None], &[]], &[&[], &[None], &[None]]] {
            assert!(value(parts).unwrap_err().to_string().contains("more than one row"));
        }
    }

    #[test]
    fn extracted_values_keep_their_row_positions() {
        let rows =
            ListArray::from_iter_primitive::<Int64Type, _, _>([Some(vec![Some(1)]), None, Some(vec![None]), Some(vec![Some(4)])]);
        let values = extract_values(&(Arc::new(rows) as ArrayRef)).unwrap();
        assert_eq!(values.as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [Some(1), None, None, Some(4)]);
    }
}
