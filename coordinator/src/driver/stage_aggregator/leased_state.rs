//! The state of a distributed algorithm on the coordinator, and the decision to lease it to workers for a step loop.
//!
//! A step loop runs many steps without the coordinator. Between two loops the state stays serialized, and it is decoded
//! only when a single step needs it.

use std::time::Duration;

use bytes::Bytes;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::reduce_scatter::ExchangeResources;
use sheaf_learn_core::program::{DistributedProgram, ProgramState};

use crate::event_loop::LoopLease;
use crate::stages::aggregator_handle::StepOffer;

/// A shorter loop would spend much of its time on returning the state.
const MIN_LOOP_DURATION: Duration = Duration::from_millis(100);
/// So would a loop with a larger state, whose steps are in turn long compared with a round trip.
const MAX_LOOP_STATE_BYTES: usize = 64 << 20;

/// An algorithm's state, in the form that was needed last.
pub(super) enum AlgorithmState {
    Decoded(ProgramState),
    Serialized(Bytes),
}

impl AlgorithmState {
    pub fn decode(&mut self, program: &dyn DistributedProgram) -> Result<&mut ProgramState, LearnError> {
        match self {
            Self::Decoded(state) => Ok(state),
            Self::Serialized(bytes) => {
                *self = Self::Decoded(program.load(bytes)?);
                self.decode(program)
            }
        }
    }

    pub fn into_decoded(self, program: &dyn DistributedProgram) -> Result<ProgramState, LearnError> {
        match self {
            Self::Decoded(state) => Ok(state),
            Self::Serialized(bytes) => program.load(&bytes),
        }
    }

    pub fn serialize(&self, program: &dyn DistributedProgram) -> Result<Bytes, LearnError> {
        match self {
            Self::Decoded(state) => Ok(program.save(state)?.into()),
            Self::Serialized(bytes) => Ok(bytes.clone()),
        }
    }
}

/// Decides whether the next steps run in a loop. After a failed loop, the stage runs single steps for a while, which
/// always makes progress.
#[derive(Debug, Default)]
pub(super) struct LoopPolicy {
    consecutive_failures: u32,
    /// The number of single steps that must complete before the next loop.
    paused_steps: u64,
}

impl LoopPolicy {
    /// Returns the lease for a loop of at most `max_steps` steps, if one should run. The state is then serialized.
    pub fn lease(
        &mut self,
        program: &dyn DistributedProgram,
        state: &mut AlgorithmState,
        offer: StepOffer,
        max_steps: u64,
    ) -> Result<Option<LoopLease>, LearnError> {
        let StepOffer { exchange, loop_workers: workers, loop_duration: duration } = offer;
        let is_supported = workers == 1 || (workers > 1 && program.is_state_replicable());
        if !is_supported || self.paused_steps > 0 || duration < MIN_LOOP_DURATION {
            return Ok(None);
        }
        let bytes = state.serialize(program)?;
        if bytes.len() > MAX_LOOP_STATE_BYTES {
            self.paused_steps = u64::MAX;
            return Ok(None);
        }
        *state = AlgorithmState::Serialized(bytes);
        // The members of a group cannot send their partials to the coordinator, so even two of them own partitions.
        let owners = if workers > 1 { workers as u32 } else { exchange.workers.min(1) };
        let resources = ExchangeResources { workers: owners, are_caches_lost: false, ..exchange };
        Ok(Some(LoopLease { workers, duration, max_steps, resources }))
    }

    /// Runs at least the next step outside a loop.
    pub fn require_single_step(&mut self) {
        self.paused_steps = self.paused_steps.max(1);
    }

    pub fn record_step(&mut self) {
        self.paused_steps = self.paused_steps.saturating_sub(1);
    }

    /// Records the end of a loop. The pause after a failure is 1 step, and four times as long after each further one.
    pub fn record_loop(&mut self, has_failed: bool) {
        self.paused_steps = if has_failed { 1 << (2 * self.consecutive_failures.min(16)) } else { 0 };
        self.consecutive_failures = if has_failed { self.consecutive_failures + 1 } else { 0 };
    }
}
