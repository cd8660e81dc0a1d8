//! Reduce-scatter for the rank-based metrics of a model assessment.
//!
//! In a reduce-scatter, the workers merge the partial results among themselves, each owning some partitions, and the
//! coordinator receives only the reduced results. This implementation combines the sorting steps of all cases (models,
//! slices, replicates and shuffles) in the current batch, so that they run in the same steps.

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::reduce_scatter::{ExchangeResources, ReduceScatter};

use super::case_batches::{CaseBatchEvaluator, CaseBatchPartial};
use crate::metrics::exact_ranking::{RankRequest, RankResults, create_mismatch_error};
use crate::metrics::program::MetricsEvaluator;
use crate::metrics::reduce_scatter::{RankPlan, RankRouting, group_results, plan_owners, reduce_evaluations};

impl ReduceScatter for CaseBatchEvaluator<MetricsEvaluator> {
    type Routing = RankRouting;
    type Request = Vec<RankRequest>;
    type OwnerCache = ();
    type Reduced = Vec<RankResults>;

    fn plan(&self, state: &mut Self::State, resources: ExchangeResources) -> Option<RankPlan> {
        state.capacity = resources.shuffle;
        let active_count = self.count_active(state);
        plan_owners(state.batch[..active_count].iter_mut().map(|running| &mut running.state), resources)
    }

    fn split(&self, routing: &RankRouting, partial: Self::Partial) -> Vec<Option<Self::Partial>> {
        let partitions = 0..routing.count_partitions();
        let CaseBatchPartial::Cases(cases) = partial else {
            return partitions.map(|_| Some(CaseBatchPartial::SchemaMismatch)).collect();
        };
        // Each piece has one (partial, custom metric totals) pair per case. The totals are left empty, because the
        // coordinator has them from the first step of each case.
        let mut pieces: Vec<Vec<_>> = partitions.map(|_| cases.iter().map(|_| (None, Vec::new())).collect()).collect();
        for (index, (case_partial, _)) in cases.into_iter().enumerate() {
            let split = case_partial.map(|case_partial| routing.split(index, case_partial)).unwrap_or_default();
            pieces.iter_mut().zip(split).for_each(|(piece, case_partial)| piece[index].0 = case_partial);
        }
        pieces.into_iter().map(|piece| Some(CaseBatchPartial::Cases(piece))).collect()
    }

    fn reduce(
        &self,
        request: Self::Request,
        _: &[()],
        total: Option<Self::Partial>,
        (): &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        let Some(CaseBatchPartial::Cases(cases)) = total else { return Err(create_mismatch_error()) };
        reduce_evaluations(request, cases.into_iter().map(|(case_partial, _)| case_partial))
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        let results = group_results(results, self.count_active(state));
        self.update_batch(state, results, |metrics, running, results| metrics.apply_ranks(&mut running.state, results))
    }
}
