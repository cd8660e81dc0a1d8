//! A `GroupsAccumulator` that keeps exact sums for many groups, usually in a few machine words per group.
//!
//! The sums have no rounding error, so the result does not depend on the order of the rows. The parent module uses this
//! accumulator for grouped aggregates over floats, such as `sum`, `avg` and `corr`.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Float64Array, LargeBinaryBuilder};
use datafusion::common::Result;
use datafusion::common::cast::as_large_binary_array;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};

use super::grouped_sums::GroupedSums;
use super::input::AggregateInput;
use super::statistic::{AccumulatorFactory, AccumulatorSums, FinalizeFn};

/// Creates the `GroupsAccumulator` for a statistic.
pub(super) struct GroupsAccumulatorFactory;

impl AccumulatorFactory for GroupsAccumulatorFactory {
    type Output = Box<dyn GroupsAccumulator>;

    fn unary<S: AccumulatorSums<1>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(ExactGroupsAccumulator { sums: GroupedSums::<S, 1>::default(), evaluate })
    }

    fn binary<S: AccumulatorSums<2>>(self, evaluate: FinalizeFn<S>) -> Self::Output {
        Box::new(ExactGroupsAccumulator { sums: GroupedSums::<S, 2>::default(), evaluate })
    }
}

/// Accumulates exact sums per group over rows of `C` columns.
struct ExactGroupsAccumulator<S, const C: usize> {
    sums: GroupedSums<S, C>,
    /// Computes the statistic from the sums of one group.
    evaluate: FinalizeFn<S>,
}

impl<S: AccumulatorSums<C>, const C: usize> GroupsAccumulator for ExactGroupsAccumulator<S, C> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        let rows = AggregateInput::<C>::new(values, filter)?;
        self.sums.add_rows(rows.columns().each_ref().map(|column| &**column), &rows.groups(group_indices), total_num_groups);
        Ok(())
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        let states = as_large_binary_array(&values[0])?.iter().zip(group_indices);
        self.sums.merge(states.filter_map(|(state, group)| Some((state?, *group))), total_num_groups)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let sums = self.sums.emit(emit_to);
        let results: Float64Array = (0..sums.group_count).map(|group| (self.evaluate)(&sums.total(group))).collect();
        Ok(Arc::new(results))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let sums = self.sums.emit(emit_to);
        let mut states = LargeBinaryBuilder::new();
        let mut bytes = Vec::new();
        for group in 0..sums.group_count {
            bytes.clear();
            sums.write_state(group, &mut bytes);
            states.append_value(&bytes);
        }
        Ok(vec![Arc::new(states.finish())])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let groups: Vec<usize> = (0..values[0].len()).collect();
        let mut rows = Self { sums: GroupedSums::default(), evaluate: self.evaluate };
        rows.update_batch(values, &groups, filter, groups.len())?;
        rows.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        self.sums.memory_bytes()
    }
}
