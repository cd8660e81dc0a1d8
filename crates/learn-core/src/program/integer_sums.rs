//! Integer sums for wide models: an adapter that lets the long vectors of an algorithm's partial results be added in any
//! order.
//!
//! Floats must be merged along the reduction tree, so a worker sends one vector for each block of the tree that its
//! shards cover. This adapter rounds each shard's vectors to fixed point (see `binned_sums`), so that a worker sends one
//! vector per range of shards. The *remainder* of a partial, such as the loss, is small. It still follows the reduction
//! tree, inside the adapter's partial.

use std::collections::BTreeMap;
use std::mem::take;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::reduction_tree::ReductionBlock;
use sheaf_numeric::simd::SimdLevel;

use super::elementwise::ElementwisePartial;
use super::reduce_scatter::{ErasedReduceScatter, ExchangePlan, ExchangeResources, ReduceScatter, slice_evenly};
use super::{DistributedProgram, ErasedAlgorithm};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy, ProgressMetric};
use crate::binned_sums::{BYTES_PER_SUM, BinnedSums};
use crate::shard::{EncodedSchema, EncodedShard};

/// The number of sparse features from which a model is wide.
const MIN_SPARSE_FEATURES: usize = 1 << 16;
/// The maximum number of other features. Their statistics are part of the remainder, of which a thread may hold one per
/// shard.
const MAX_DENSE_FEATURES: usize = 1 << 12;

/// Returns a learner as a program, which uses integer sums if the model is wide. The learner must have no broadcast
/// variables, blobs or scorers, and no shard state that is worth spilling.
pub fn with_integer_sums_if_wide<A: ElementwisePartial>(
    algorithm: A,
    schema: &EncodedSchema,
    simd: SimdLevel,
) -> Box<dyn DistributedProgram> {
    let sparse_columns = schema.features.iter().filter(|feature| feature.kind.is_sparse());
    let sparse_features: usize = sparse_columns.map(|feature| feature.kind.width()).sum();
    if sparse_features >= MIN_SPARSE_FEATURES && schema.width() - sparse_features <= MAX_DENSE_FEATURES {
        Box::new(ErasedAlgorithm(IntegerSums { algorithm, simd }))
    } else {
        Box::new(ErasedAlgorithm(algorithm))
    }
}

struct IntegerSums<A> {
    algorithm: A,
    simd: SimdLevel,
}

/// The partial of any set of shards.
#[derive(Serialize, Deserialize)]
struct IntegerPartial<P> {
    vectors: Vec<BinnedSums>,
    /// The partials without their vectors, for the largest blocks of the reduction tree that the shards fill.
    remainders: BTreeMap<ReductionBlock, Option<P>>,
}

/// A total, or a range of it, whose vectors are floats again.
#[derive(Serialize, Deserialize)]
struct FloatTotal<P> {
    remainder: Option<P>,
    vectors: Vec<FloatVector>,
}

#[derive(Serialize, Deserialize)]
struct FloatVector(#[serde(with = "crate::plain_vector")] Vec<f64>);

impl<P: MergeablePartial> IntegerPartial<P> {
    /// Returns the sums, after extending them to at least `count` vectors. A failed shard has none.
    fn extend_vectors(&mut self, count: usize) -> &mut [BinnedSums] {
        self.vectors.resize_with(count.max(self.vectors.len()), BinnedSums::default);
        &mut self.vectors
    }

    /// Inserts the remainder of a block, and merges upward for as long as the siblings are present.
    fn insert_remainder(&mut self, mut block: ReductionBlock, mut remainder: Option<P>) {
        while let Some(mut sibling) = self.remainders.remove(&block.sibling()) {
            if block.sibling() < block {
                std::mem::swap(&mut remainder, &mut sibling);
            }
            remainder.merge(sibling);
            block = block.parent();
        }
        assert!(self.remainders.insert(block, remainder).is_none(), "every shard is added once");
    }

    fn into_floats(self) -> Result<FloatTotal<P>, LearnError> {
        // The blocks of all shards are ordered by size, which is from right to left.
        let remainder = self.remainders.into_values().flatten().reduce(|right, mut left| {
            left.merge(right);
            left
        });
        let vectors = self.vectors.iter().map(|sums| sums.to_floats().map(FloatVector)).collect::<Result<_, _>>()?;
        Ok(FloatTotal { remainder, vectors })
    }
}

impl<P: MergeablePartial> MergeablePartial for IntegerPartial<P> {
    fn merge(&mut self, right: Self) {
        for (sums, other) in self.extend_vectors(right.vectors.len()).iter_mut().zip(right.vectors) {
            sums.merge(other);
        }
        for (block, remainder) in right.remainders {
            self.insert_remainder(block, remainder);
        }
    }
}

impl<A: ElementwisePartial> IntegerSums<A> {
    /// Puts the vectors back into the algorithm's own partial, and passes it on.
    fn update_from_floats(
        &self,
        state: &mut A::State,
        total: Option<FloatTotal<A::Partial>>,
    ) -> Result<AlgorithmProgress, LearnError> {
        let restore = |total: FloatTotal<A::Partial>| {
            let mut partial = total.remainder?;
            for (vector, sums) in A::select_vectors(&mut partial).into_iter().zip(total.vectors) {
                *vector = sums.0;
            }
            Some(partial)
        };
        self.algorithm.update(state, total.and_then(restore))
    }
}

impl<A: ElementwisePartial> DistributedAlgorithm for IntegerSums<A> {
    type State = A::State;
    type StepInput = A::StepInput;
    type BroadcastVariable = ();
    type ShardState = A::ShardState;
    type Partial = IntegerPartial<A::Partial>;
    type Output = A::Output;

    fn start(&self) -> Result<A::State, LearnError> {
        self.algorithm.start()
    }

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &A::State) -> A::StepInput {
        self.algorithm.step_input(state)
    }

    fn advance_shard_state(&self, input: &A::StepInput, _: &[()], shard: &EncodedShard, shard_state: &mut A::ShardState) {
        self.algorithm.advance_shard_state(input, &[], shard, shard_state);
    }

    fn shard_state_bytes(&self, shard_state: &A::ShardState) -> usize {
        self.algorithm.shard_state_bytes(shard_state)
    }

    fn partial(
        &self,
        input: &A::StepInput,
        _: &[()],
        shard: &EncodedShard,
        shard_state: &A::ShardState,
    ) -> Option<Self::Partial> {
        let mut total = None;
        self.accumulate(input, &[], shard, shard_state, &mut total);
        total
    }

    fn accumulate(
        &self,
        input: &A::StepInput,
        _: &[()],
        shard: &EncodedShard,
        shard_state: &A::ShardState,
        total: &mut Option<Self::Partial>,
    ) {
        let total = total.get_or_insert_with(|| IntegerPartial { vectors: Vec::new(), remainders: BTreeMap::new() });
        let mut partial = self.algorithm.partial(input, &[], shard, shard_state);
        let vectors = partial.as_mut().map(A::select_vectors).unwrap_or_default();
        for (sums, vector) in total.extend_vectors(vectors.len()).iter_mut().zip(vectors) {
            sums.add(self.simd, &take(vector));
        }
        // An empty shard is recorded too, so that its neighbors can be merged.
        total.insert_remainder(ReductionBlock { level: 0, index: shard.index }, partial);
    }

    fn estimate_total_bytes(&self, input: &A::StepInput) -> usize {
        self.algorithm.estimate_total_bytes(input) / size_of::<f64>() * BYTES_PER_SUM
    }

    fn update(&self, state: &mut A::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        self.update_from_floats(state, total.map(IntegerPartial::into_floats).transpose()?)
    }

    fn report(&self, state: &A::State) -> Vec<ProgressMetric> {
        self.algorithm.report(state)
    }

    fn finish(&self, state: A::State) -> Result<A::Output, LearnError> {
        self.algorithm.finish(state)
    }
}

/// Each owner converts its range of the vectors to floats. The first owner also merges the remainders.
impl<A: ElementwisePartial> ReduceScatter for IntegerSums<A> {
    /// The number of partitions.
    type Routing = u32;
    type Request = ();
    type OwnerCache = ();
    type Reduced = Option<FloatTotal<A::Partial>>;

    fn plan(&self, state: &mut A::State, resources: ExchangeResources) -> Option<ExchangePlan<u32, ()>> {
        self.algorithm.plan(state, resources)
    }

    fn split(&self, partitions: &u32, mut partial: Self::Partial) -> Vec<Option<Self::Partial>> {
        let count = *partitions as usize;
        let create_piece = |index: usize| {
            let vectors = partial.vectors.iter().map(|sums| sums.slice(slice_evenly(sums.len(), count, index))).collect();
            Some(IntegerPartial { vectors, remainders: take(&mut partial.remainders) })
        };
        (0..count).map(create_piece).collect()
    }

    fn reduce(&self, (): (), _: &[()], total: Option<Self::Partial>, (): &mut ()) -> Result<Self::Reduced, LearnError> {
        total.map(IntegerPartial::into_floats).transpose()
    }

    fn gather(&self, state: &mut A::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        let mut pieces = results.into_iter().flatten().flatten();
        let mut total = pieces.next();
        let others: Vec<_> = pieces.collect();
        for (index, FloatVector(vector)) in total.iter_mut().flat_map(|total| &mut total.vectors).enumerate() {
            let ranges = others.iter().filter_map(|piece| piece.vectors.get(index));
            vector.reserve_exact(ranges.clone().map(|range| range.0.len()).sum());
            ranges.for_each(|range| vector.extend_from_slice(&range.0));
        }
        self.update_from_floats(state, total)
    }
}
