//! Reduce-scatter for partial results that are mostly long vectors of floats, such as gradients.
//!
//! The vectors are partitioned into ranges. The worker that owns a partition adds up its range of every vector along
//! the fixed reduction tree. Addition is per element, so the concatenated ranges are bit-for-bit identical to the sums
//! of the whole vectors. The coordinator receives each vector once, whatever the number of workers.

use sheaf_errors::LearnError;

use super::reduce_scatter::{ExchangePlan, ExchangeResources, ReduceScatter, repeat_task, slice_evenly};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm};

/// An algorithm whose partial has vectors that are merged element by element. Its `merge` must accept two partials whose
/// vectors are cut to the same range.
pub trait ElementwisePartial: DistributedAlgorithm<Partial: Clone> {
    /// Returns the approximate size of the long vectors in a partial of the next step.
    fn estimate_vector_bytes(&self, state: &Self::State) -> usize;
    /// Returns the long vectors of a partial. Its other fields are small, and every owner merges them.
    fn select_vectors(partial: &mut Self::Partial) -> Vec<&mut Vec<f64>>;
}

impl<A: ElementwisePartial> ReduceScatter for A {
    /// The number of partitions.
    type Routing = u32;
    type Request = ();
    type OwnerCache = ();
    type Reduced = Option<A::Partial>;

    fn plan(&self, state: &mut A::State, resources: ExchangeResources) -> Option<ExchangePlan<u32, ()>> {
        let bytes = self.estimate_vector_bytes(state) as u64 * u64::from(resources.workers);
        resources
            .is_worthwhile(bytes)
            .then(|| ExchangePlan { routing: resources.workers, tasks: repeat_task(resources.workers as usize, || ()) })
    }

    fn split(&self, partitions: &u32, mut partial: A::Partial) -> Vec<Option<A::Partial>> {
        let count = *partitions as usize;
        let vectors: Vec<Vec<f64>> = A::select_vectors(&mut partial).into_iter().map(std::mem::take).collect();
        let partition_piece = |index: usize| {
            let mut piece = partial.clone();
            for (piece_vector, full_vector) in A::select_vectors(&mut piece).into_iter().zip(&vectors) {
                *piece_vector = full_vector[slice_evenly(full_vector.len(), count, index)].to_vec();
            }
            Some(piece)
        };
        (0..count).map(partition_piece).collect()
    }

    fn reduce(
        &self,
        (): (),
        _: &[A::BroadcastVariable],
        total: Option<A::Partial>,
        (): &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        Ok(total)
    }

    fn gather(&self, state: &mut A::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        // Skip the idle and the empty partitions, and concatenate the vectors of the others in order.
        let total = results.into_iter().flatten().flatten().reduce(|mut total, mut piece| {
            for (full_vector, piece_vector) in A::select_vectors(&mut total).into_iter().zip(A::select_vectors(&mut piece)) {
                full_vector.append(piece_vector);
            }
            total
        });
        self.update(state, total)
    }
}
