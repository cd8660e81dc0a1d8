//! `first_value`, `last_value` and `nth_value` over a RANGE frame that includes the current row's peers.
//!
//! Sheaf breaks the ties of a window's ORDER BY, after which no row has peers. This function finds them from the original
//! sort keys: `spark_op_range_value(value, position, starts_at_peers, ends_at_peers, key, …)`. Position 0 is the last row.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, UInt64Array, new_empty_array};
use arrow::compute::{partition, take};
use arrow::datatypes::{Field, FieldRef};
use datafusion::common::cast::{as_boolean_array, as_int64_array};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};

/// Returns the window function.
pub fn range_value() -> WindowUDF {
    WindowUDF::from(RangeValueFunc(Signature::variadic_any(Volatility::Immutable)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RangeValueFunc(Signature);

impl WindowUDFImpl for RangeValueFunc {
    fn name(&self) -> &str {
        "spark_op_range_value"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(RangeValueEvaluator { ignores_nulls: args.ignore_nulls() }))
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        match args.input_fields() {
            [value, _, _, _, _, ..] => Ok(Arc::new(Field::new(args.name(), value.data_type().clone(), true))),
            _ => plan_err!("{} takes at least five arguments", self.name()),
        }
    }
}

#[derive(Debug)]
struct RangeValueEvaluator {
    ignores_nulls: bool,
}

impl PartitionEvaluator for RangeValueEvaluator {
    fn evaluate_all(&mut self, args: &[ArrayRef], row_count: usize) -> Result<ArrayRef> {
        if row_count == 0 {
            return Ok(new_empty_array(args[0].data_type()));
        }
        let position = usize::try_from(as_int64_array(&args[1])?.value(0)).unwrap_or(usize::MAX);
        let (starts_at_peers, ends_at_peers) = (as_boolean_array(&args[2])?.value(0), as_boolean_array(&args[3])?.value(0));
        let candidates: Vec<usize> = match args[0].logical_nulls().filter(|_| self.ignores_nulls) {
            Some(nulls) => nulls.valid_indices().collect(),
            None => (0..row_count).collect(),
        };
        let mut chosen_rows = Vec::with_capacity(row_count);
        for peers in partition(&args[4..])?.ranges() {
            let start = candidates.partition_point(|row| starts_at_peers && *row < peers.start);
            let frame = &candidates[start..candidates.partition_point(|row| !ends_at_peers || *row < peers.end)];
            let chosen = if position == 0 { frame.last() } else { frame.get(position - 1) };
            chosen_rows.resize(peers.end, chosen.map(|row| *row as u64));
        }
        Ok(take(&args[0], &UInt64Array::from(chosen_rows), None)?)
    }
}
