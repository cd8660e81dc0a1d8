//! A `GroupsAccumulator` that keeps exact sums for many groups, usually in a few machine words per group.
//!
//! The sums have no rounding error, so the result does not depend on the order of the rows. The parent module uses this
//! accumulator for grouped aggregates over floats, such as `sum`, `avg` and `corr`.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Float64Array, LargeBinaryBuilder};
use datafusion::common::Result;
use datafusion::common::cast::as_large_binary_array;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};

use super::corrupt_state_error;
use super::input::AggregateInput;
use super::statistic::{AccumulatorFactory, AccumulatorSums, FinalizeFn};

/// Creates the `GroupsAccumulator` for a statistic.
pub(super) struct GroupsAccumulatorFactory;

impl AccumulatorFactory for GroupsAccumulatorFactory {
    type Output = Box<dyn GroupsAccumulator>;

    fn unary<S: AccumulatorSums<1>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(ExactGroupsAccumulator { sums: Vec::new(), heap_bytes: 0, evaluate })
    }

    fn binary<S: AccumulatorSums<2>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(ExactGroupsAccumulator { sums: Vec::new(), heap_bytes: 0, evaluate })
    }
}

/// Accumulates exact sums per group over rows of `C` columns.
struct ExactGroupsAccumulator<S, const C: usize> {
    sums: Vec<S>,
    /// The total heap memory used by `sums`, in bytes.
    heap_bytes: usize,
    /// Computes the statistic from the sums of one group.
    evaluate: FinalizeFn<S>,
}

impl<S: AccumulatorSums<C>, const C: usize> ExactGroupsAccumulator<S, C> {
    /// Removes and returns the sums of the groups that are emitted.
    fn take_groups(&mut self, emit: EmitTo) -> Vec<S> {
        let emitted = emit.take_needed(&mut self.sums);
        self.heap_bytes -= emitted.iter().map(S::heap_bytes).sum::<usize>();
        emitted
    }
}

impl<S: AccumulatorSums<C>, const C: usize> GroupsAccumulator for ExactGroupsAccumulator<S, C> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.sums.resize_with(total_num_groups, S::default);
        let (sums, mut added_heap_bytes) = (self.sums.as_mut_slice(), 0);
        // `add` returns the number of bytes by which the heap memory of the sums grew.
        AggregateInput::<C>::new(values, filter)?.for_each(|i, row| added_heap_bytes += sums[group_indices[i]].add(row));
        self.heap_bytes += added_heap_bytes;
        Ok(())
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.sums.resize_with(total_num_groups, S::default);
        for (state, group) in as_large_binary_array(&values[0])?.iter().zip(group_indices) {
            if let Some(state) = state {
                self.heap_bytes += self.sums[*group].merge_bytes(state).map_err(corrupt_state_error)?;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let results: Float64Array = self.take_groups(emit_to).iter().map(self.evaluate).collect();
        Ok(Arc::new(results))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let sums = self.take_groups(emit_to);
        Ok(vec![serialize_states(sums.len(), sums.into_iter())])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let rows = AggregateInput::<C>::new(values, filter)?;
        let sums = (0..rows.len()).map(|i| {
            let mut sums = S::default();
            if rows.is_selected(i) {
                sums.add(rows.row(i));
            }
            sums
        });
        Ok(vec![serialize_states(rows.len(), sums)])
    }

    fn size(&self) -> usize {
        self.sums.capacity() * size_of::<S>() + self.heap_bytes
    }
}

/// Serializes `sums` into a partial state column.
fn serialize_states<S: AccumulatorSums<C>, const C: usize>(length: usize, sums: impl Iterator<Item = S>) -> ArrayRef {
    // The 16 bytes per state are only a capacity hint.
    let mut states = LargeBinaryBuilder::with_capacity(length, length * 16);
    let mut bytes = Vec::new();
    for sums in sums {
        bytes.clear();
        sums.write(&mut bytes);
        states.append_value(&bytes);
    }
    Arc::new(states.finish())
}
