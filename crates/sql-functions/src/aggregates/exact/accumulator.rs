//! An `Accumulator` that keeps exact sums for a single group or a window frame. It supports retraction.
//!
//! The sums have no rounding error, so the result does not depend on the order of the rows. The parent module uses this
//! accumulator for aggregates over floats, such as `sum`, `avg` and `corr`.

use std::mem::size_of_val;

use arrow::array::ArrayRef;
use datafusion::common::cast::as_large_binary_array;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;
use sheaf_numeric::simd::SimdLevel;

use super::corrupt_state_error;
use super::input::AggregateInput;
use super::statistic::{AccumulatorFactory, AccumulatorSums, FinalizeFn};

/// Creates the `Accumulator` for a statistic.
pub(super) struct ExactAccumulatorFactory;

impl AccumulatorFactory for ExactAccumulatorFactory {
    type Output = Box<dyn Accumulator>;

    fn unary<S: AccumulatorSums<1>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(ExactAccumulator { sums: S::default(), instruction_set: SimdLevel::detect(), evaluate })
    }

    fn binary<S: AccumulatorSums<2>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(ExactAccumulator { sums: S::default(), instruction_set: SimdLevel::detect(), evaluate })
    }
}

/// Accumulates exact sums over rows of `C` columns.
#[derive(Debug)]
struct ExactAccumulator<S, const C: usize> {
    sums: S,
    instruction_set: SimdLevel,
    /// Computes the statistic from the sums.
    evaluate: FinalizeFn<S>,
}

impl<S: AccumulatorSums<C>, const C: usize> Accumulator for ExactAccumulator<S, C> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let columns = AggregateInput::<C>::new(values, None)?.columns();
        self.sums.add_columns(self.instruction_set, columns.each_ref().map(|c| &**c));
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        AggregateInput::<C>::new(values, None)?.for_each(|_, row| {
            self.sums.retract(row);
        });
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::Float64((self.evaluate)(&self.sums)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let mut bytes = Vec::new();
        self.sums.write(&mut bytes);
        Ok(vec![ScalarValue::LargeBinary(Some(bytes))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for state in as_large_binary_array(&states[0])?.iter().flatten() {
            self.sums.merge_bytes(state).map_err(corrupt_state_error)?;
        }
        Ok(())
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.sums.heap_bytes()
    }
}
