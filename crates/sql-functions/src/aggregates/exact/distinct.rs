//! Exact `DISTINCT` aggregates over one float column. `0.0` and `-0.0` count as one value, as do all NaNs.

use std::mem::size_of_val;
use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array};
use datafusion::common::cast::as_list_array;
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{HashMap, Result, ScalarValue};
use datafusion::logical_expr::Accumulator;

use super::input::AggregateInput;
use super::statistic::{AccumulatorFactory, AccumulatorSums, FinalizeFn};

/// Creates the `DISTINCT` accumulator for a statistic, or `None` if the statistic takes two columns.
pub(super) struct DistinctAccumulatorFactory;

impl AccumulatorFactory for DistinctAccumulatorFactory {
    type Output = Option<Box<dyn Accumulator>>;

    fn unary<S: AccumulatorSums<1>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Some(Box::new(DistinctAccumulator { counts: HashMap::default(), sums: S::default(), evaluate }))
    }

    fn binary<S: AccumulatorSums<2>>(self, _: FinalizeFn<S>) -> Self::Output {
        None
    }
}

/// Adds each distinct value to the exact sums once.
#[derive(Debug)]
struct DistinctAccumulator<S> {
    /// The number of rows per value, keyed by its bit pattern. A value is retracted when its last row leaves the window
    /// frame.
    counts: HashMap<u64, u64>,
    sums: S,
    /// Computes the statistic from the sums.
    evaluate: FinalizeFn<S>,
}

impl<S: AccumulatorSums<1>> DistinctAccumulator<S> {
    fn add(&mut self, arrays: &[ArrayRef]) -> Result<()> {
        AggregateInput::<1>::new(arrays, None)?.for_each(|_, [x]| {
            let x = canonicalize(x);
            let count = self.counts.entry(x.to_bits()).or_insert(0);
            if *count == 0 {
                self.sums.add([x]);
            }
            *count += 1;
        });
        Ok(())
    }
}

/// Maps every NaN to one canonical NaN and `-0.0` to `0.0`.
fn canonicalize(x: f64) -> f64 {
    if x.is_nan() {
        f64::NAN
    } else if x == 0.0 {
        0.0
    } else {
        x
    }
}

impl<S: AccumulatorSums<1>> Accumulator for DistinctAccumulator<S> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        AggregateInput::<1>::new(values, None)?.for_each(|_, [x]| {
            let x = canonicalize(x);
            if let Some(count) = self.counts.get_mut(&x.to_bits()) {
                *count -= 1;
                if *count == 0 {
                    self.counts.remove(&x.to_bits());
                    self.sums.retract([x]);
                }
            }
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
        let mut values: Vec<f64> = self.counts.keys().map(|bits| f64::from_bits(*bits)).collect();
        values.sort_unstable_by(f64::total_cmp);
        Ok(vec![SingleRowListArrayBuilder::new(Arc::new(Float64Array::from(values))).build_list_scalar()])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        as_list_array(&states[0])?.iter().flatten().try_for_each(|values| self.add(&[values]))
    }

    fn size(&self) -> usize {
        // The hash map uses one entry and one control byte per bucket.
        size_of_val(self) + self.counts.capacity() * (size_of::<(u64, u64)>() + 1) + self.sums.heap_bytes()
    }
}
