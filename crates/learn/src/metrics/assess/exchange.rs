//! Reduce-scatter for rank-based metrics: computes the exact ranks of all cases of a wave in the same steps.

use super::waves::{WaveEvaluator, WavePartial};
use crate::algorithm::{AlgorithmProgress, LearnError};
use crate::metrics::exchange::{RankPlan, RankRouting, group_results, plan_owners, reduce_measurements};
use crate::metrics::program::MetricsEvaluator;
use crate::metrics::ranker::{RankRequest, RankResults, create_mismatch_error};
use crate::program::reduce_scatter::{ExchangeOffer, ReduceScatter};

impl ReduceScatter for WaveEvaluator<MetricsEvaluator> {
    type Routing = RankRouting;
    type Request = Vec<RankRequest>;
    type OwnerCache = ();
    type Reduced = Vec<RankResults>;

    fn plan(&self, state: &mut Self::State, offer: ExchangeOffer) -> Option<RankPlan> {
        state.capacity = offer.shuffle;
        let active_count = self.count_active(state);
        plan_owners(state.wave[..active_count].iter_mut().map(|running| &mut running.state), offer)
    }

    fn split(&self, routing: &RankRouting, partial: Self::Partial) -> Vec<Option<Self::Partial>> {
        let partitions = 0..routing.count_partitions();
        let WavePartial::Wave(cases) = partial else { return partitions.map(|_| Some(WavePartial::Unfit)).collect() };
        // The totals of the terms are left out, because the coordinator has them from the first step of each case.
        let mut pieces: Vec<Vec<_>> = partitions.map(|_| cases.iter().map(|_| (None, Vec::new())).collect()).collect();
        for (index, (case_partial, _)) in cases.into_iter().enumerate() {
            let split = case_partial.map(|case_partial| routing.split(index, case_partial)).unwrap_or_default();
            pieces.iter_mut().zip(split).for_each(|(piece, case_partial)| piece[index].0 = case_partial);
        }
        pieces.into_iter().map(|piece| Some(WavePartial::Wave(piece))).collect()
    }

    fn reduce(
        &self,
        request: Self::Request,
        _: &[()],
        total: Option<Self::Partial>,
        (): &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        let Some(WavePartial::Wave(cases)) = total else { return Err(create_mismatch_error()) };
        reduce_measurements(request, cases.into_iter().map(|(case_partial, _)| case_partial))
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        let results = group_results(results, self.count_active(state));
        self.update_wave(state, results, |metrics, running, results| metrics.apply_ranks(&mut running.state, results))
    }
}
