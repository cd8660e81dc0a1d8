//! Reduce-scatter for the data profile. The columns of a step are partitioned into ranges. The worker that owns a range
//! merges its partial results and builds its profiles, so the sampled rows never reach the coordinator.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, ExchangeResources, OwnerTask, ReduceScatter, slice_evenly};
use sheaf_learn_core::shard::DataSplit;
use sheaf_numeric::partial::MergeablePartial as _;

use super::{DataProfiler, PROFILE_SAMPLE_ROWS, Partial, State};
use crate::moments::NumericMoments;
use crate::{BySplit, PerColumn};

/// The approximate cost of receiving and summarizing one sampled value, as a number of bytes.
const VALUE_BYTES: u64 = 10;
/// The approximate size of the sketches that one worker sends for one column.
const SKETCH_BYTES: u64 = 2 << 10;

/// The columns of one owner.
#[derive(Serialize, Deserialize)]
pub(super) struct ColumnsRequest {
    columns: Range<usize>,
    /// Their moments over the training rows. `None` in the first step, whose partials contain the moments.
    moments: Option<PerColumn<NumericMoments>>,
}

/// The result of one owner.
#[derive(Serialize, Deserialize)]
pub(super) struct ColumnsResult {
    /// In the first step, the moments of the columns that this owner merged.
    moments: BySplit<PerColumn<NumericMoments>>,
    /// The result of [`DataProfiler::describe_columns`].
    profiles: String,
}

impl ReduceScatter for DataProfiler {
    /// The columns of each partition.
    type Routing = Vec<Range<usize>>;
    type Request = ColumnsRequest;
    type OwnerCache = ();
    type Reduced = ColumnsResult;

    fn plan(&self, state: &mut State, resources: ExchangeResources) -> Option<ExchangePlan<Self::Routing, ColumnsRequest>> {
        let group = self.column_group(state.next_column);
        let column_bytes = self.sampler.rows.min(PROFILE_SAMPLE_ROWS) * VALUE_BYTES + u64::from(resources.workers) * SKETCH_BYTES;
        if group.is_empty() || !resources.is_worthwhile(group.len() as u64 * column_bytes) {
            return None;
        }
        let count = group.len().min(resources.workers as usize);
        let slices = (0..count).map(|index| slice_evenly(group.len(), count, index));
        let routing: Self::Routing = slices.map(|slice| group.start + slice.start..group.start + slice.end).collect();
        let create_task = |columns: &Range<usize>| {
            let request = ColumnsRequest { columns: columns.clone(), moments: select_training_moments(&state.moments, columns) };
            Some(OwnerTask { request, needs_partials: true })
        };
        Some(ExchangePlan { tasks: routing.iter().map(create_task).collect(), routing })
    }

    fn split(&self, routing: &Self::Routing, partial: Partial) -> Vec<Option<Partial>> {
        // The first step has the moments of all columns. Those of later groups are assigned round-robin.
        let find_owner = |column: usize| {
            routing.iter().position(|owned_columns| owned_columns.contains(&column)).unwrap_or(column % routing.len())
        };
        let owners: Vec<usize> = (0..self.names.len()).map(find_owner).collect();
        let mut column_partials = partial.columns.into_iter();
        let partition_piece = |(partition, columns): (usize, &Range<usize>)| {
            let keep_owned = |column_moments: &PerColumn<NumericMoments>| -> PerColumn<NumericMoments> {
                column_moments.iter().zip(&owners).map(|(moments, owner)| moments.filter(|_| *owner == partition)).collect()
            };
            let moments = partial
                .moments
                .as_ref()
                .map(|splits| splits.each_ref().map(|column_moments| column_moments.as_ref().map(keep_owned)));
            Some(Partial { moments, columns: column_partials.by_ref().take(columns.len()).collect() })
        };
        routing.iter().enumerate().map(partition_piece).collect()
    }

    fn reduce(
        &self,
        request: ColumnsRequest,
        _: &[()],
        total: Option<Partial>,
        (): &mut (),
    ) -> Result<ColumnsResult, LearnError> {
        let (moments, column_partials) =
            total.map(|total| (total.moments.unwrap_or_default(), total.columns)).unwrap_or_default();
        let training_moments = request.moments.or_else(|| select_training_moments(&moments, &request.columns));
        let profiles = self.describe_columns(request.columns, column_partials, &training_moments.unwrap_or_default())?;
        Ok(ColumnsResult { moments, profiles })
    }

    fn gather(&self, state: &mut State, results: Vec<Option<ColumnsResult>>) -> Result<AlgorithmProgress, LearnError> {
        for ColumnsResult { moments, profiles } in results.into_iter().flatten() {
            state.moments.merge(moments);
            state.columns.push(profiles);
        }
        Ok(self.finish_group(state))
    }
}

/// Returns the moments of some columns over the training rows.
pub(super) fn select_training_moments(
    moments: &BySplit<PerColumn<NumericMoments>>,
    columns: &Range<usize>,
) -> Option<PerColumn<NumericMoments>> {
    Some(moments[DataSplit::Train as usize].as_ref()?.get(columns.clone())?.to_vec())
}
