//! Merges the partial results (partials) that workers computed in one step of a distributed algorithm.
//!
//! The stage's aggregator thread merges small partials itself. Large ones are decoded and merged on the coordinator's
//! thread pool.

use std::ops::Range;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use sheaf_data_features::stage_spec::merge_outputs;
use sheaf_errors::ExecutionError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, MergeStrategy};
use sheaf_learn_core::exchange::ErasedReduceScatter;
use sheaf_learn_core::program::{DistributedProgram, ErasedPartial, ProgramState};
use sheaf_learn_core::shared_merger::SharedMerger;

use crate::stages::merge_pool::{MergePool, SMALL_PARTIAL_BYTES};

/// A decoded partial of a distributed algorithm, or the outputs of one-off tasks.
pub(super) enum MergedValue {
    Partial(ErasedPartial),
    Outputs(Vec<u8>),
}

/// Accumulates the merged total of the current step.
pub(super) struct StepMerger {
    shared: Arc<SharedState>,
    pool: MergePool,
    /// The outcome of each merge that was given to the pool.
    pending_merges: Vec<mpsc::Receiver<Result<(), ExecutionError>>>,
    /// Whether the last total was a large integer sum, such as histograms or the gradient of a wide model.
    is_large_sum: bool,
}

/// The state that the aggregator thread shares with the merges on the pool.
struct SharedState {
    /// The distributed algorithm. It is `None` in a stage of one-off tasks.
    program: Option<Arc<dyn DistributedProgram>>,
    merger: SharedMerger<MergedValue>,
}

impl StepMerger {
    pub fn new(program: Option<Arc<dyn DistributedProgram>>, shards: u32, pool: MergePool) -> Self {
        let merger = SharedMerger::new(shards, program.as_ref().map_or(MergeStrategy::Tree, |program| program.merge_strategy()));
        Self { shared: Arc::new(SharedState { program, merger }), pool, pending_merges: Vec::new(), is_large_sum: false }
    }

    /// Merges a partial, now or in the background.
    pub fn insert(&mut self, shards: Range<u32>, value: Option<Bytes>) -> Result<(), ExecutionError> {
        if value.as_ref().is_none_or(|bytes| bytes.len() <= SMALL_PARTIAL_BYTES) {
            return self.shared.insert(shards, value);
        }
        let (shared, (sender, receiver)) = (Arc::clone(&self.shared), mpsc::channel());
        self.pending_merges.push(receiver);
        self.pool.spawn(move || {
            // After a panic the sender is dropped unused, which `take_total` reports. The receiver is gone if the stage has ended.
            if let Ok(result) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| shared.insert(shards, value))) {
                let _ = sender.send(result);
            }
        });
        Ok(())
    }

    /// Runs a task on the algorithm's state. After a large integer sum, it runs on the pool, so that tree learners can
    /// search for splits in parallel, and wide linear models can process their coefficients in parallel.
    pub fn compute<T: Send>(&self, state: &mut ProgramState, task: impl FnOnce(&mut ProgramState) -> T + Send) -> T {
        if self.is_large_sum { self.pool.install(|| task(state)) } else { task(state) }
    }

    /// Updates the algorithm's state with the merged total.
    pub fn update(
        &mut self,
        program: &dyn DistributedProgram,
        state: &mut ProgramState,
    ) -> Result<AlgorithmProgress, ExecutionError> {
        self.is_large_sum = !self.pending_merges.is_empty() && program.merge_strategy() == MergeStrategy::Sum;
        let total = if let Some(MergedValue::Partial(total)) = self.take_total()? { Some(total) } else { None };
        Ok(self.compute(state, |state| program.update(state, total))?)
    }

    /// Updates the algorithm's state with the results of a reduce-scatter.
    pub fn gather(
        &mut self,
        algorithm: &dyn ErasedReduceScatter,
        strategy: MergeStrategy,
        state: &mut ProgramState,
        results: &[Option<Bytes>],
    ) -> Result<AlgorithmProgress, ExecutionError> {
        let bytes: usize = results.iter().flatten().map(Bytes::len).sum();
        self.is_large_sum = bytes > SMALL_PARTIAL_BYTES && strategy == MergeStrategy::Sum;
        let results: Vec<_> = results.iter().map(Option::as_deref).collect();
        Ok(self.compute(state, |state| algorithm.gather_results(state, &results))?)
    }

    /// Waits for the background merges and returns the total.
    pub fn take_total(&mut self) -> Result<Option<MergedValue>, ExecutionError> {
        for receiver in self.pending_merges.drain(..) {
            receiver.recv().map_err(|_| ExecutionError::internal("merging partials panicked"))??;
        }
        Ok(self.shared.merger.take_total()?)
    }
}

impl SharedState {
    fn insert(&self, shards: Range<u32>, value: Option<Bytes>) -> Result<(), ExecutionError> {
        let program = self.program.as_deref();
        let decode = |bytes: Bytes| match program {
            Some(program) => program.decode_partial(&bytes).map(MergedValue::Partial).map_err(ExecutionError::from),
            None => Ok(MergedValue::Outputs(bytes.into())),
        };
        let merge = |left, right| match (program, left, right) {
            (Some(program), MergedValue::Partial(a), MergedValue::Partial(b)) => Ok(MergedValue::Partial(program.merge(a, b)?)),
            (None, MergedValue::Outputs(a), MergedValue::Outputs(b)) => merge_outputs(&a, &b).map(MergedValue::Outputs),
            _ => Err(ExecutionError::internal("cannot merge a partial with task outputs in the same stage")),
        };
        self.merger.insert(shards, value.map(decode).transpose()?, merge)
    }
}
