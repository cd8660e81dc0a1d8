//! Type-erased values of a distributed algorithm: its state, shard states, broadcast variables and partial results.
//!
//! The coordinator and the workers hold these values without knowing the algorithm. The algorithm's adapter,
//! [`crate::program::ErasedAlgorithm`], converts them back to their concrete types.

use std::any::Any;

use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;

use crate::wire::{WireValue, encode};

/// The type-erased state that a worker keeps for one shard between steps.
pub type ErasedShardState = Box<dyn Any + Send>;

/// The type-erased state that the coordinator holds between updates.
pub struct ProgramState(pub(crate) Box<dyn Any + Send>);

impl ProgramState {
    pub(crate) fn downcast_ref<S: 'static>(&self) -> Result<&S, LearnError> {
        self.0.downcast_ref().ok_or_else(|| program_mismatch_error("state"))
    }
}

impl std::fmt::Debug for ProgramState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProgramState").finish_non_exhaustive()
    }
}

/// The decoded broadcast variables of a program that this process has received. The list is append-only.
pub struct BroadcastVariables {
    pub(crate) values: Box<dyn Any + Send + Sync>,
    pub(crate) len: usize,
}

impl BroadcastVariables {
    /// Returns the number of variables.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no variables.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the first `count` variables in the algorithm's own type.
    pub(crate) fn typed_prefix<C: 'static>(&self, count: usize) -> Result<&[C], LearnError> {
        let values = self.values.downcast_ref::<Vec<C>>().ok_or_else(|| program_mismatch_error("list of broadcast variables"))?;
        let missing_error = || {
            LearnError::Data(format!("the step needs {count} broadcast variables, but only {} have been received", values.len()))
        };
        values.get(..count).ok_or_else(missing_error)
    }
}

impl std::fmt::Debug for BroadcastVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BroadcastVariables").field("len", &self.len).finish_non_exhaustive()
    }
}

pub(crate) fn program_mismatch_error(value_name: &str) -> LearnError {
    LearnError::Data(format!("the {value_name} belongs to a different program than the step"))
}

/// A type-erased partial result. It is merged in the algorithm's own type, and encoded only when it leaves the process.
pub struct ErasedPartial {
    pub(crate) value: Box<dyn Any + Send>,
    pub(crate) encode: fn(&dyn Any) -> Vec<u8>,
    pub(crate) prepare_to_send: fn(&mut dyn Any),
}

impl ErasedPartial {
    pub(crate) fn new<P: WireValue + MergeablePartial>(value: P) -> Self {
        const TYPE_INVARIANT: &str = "the value was created with this type";
        let encode = |value: &dyn Any| encode(value.downcast_ref::<P>().expect(TYPE_INVARIANT));
        let prepare_to_send = |value: &mut dyn Any| value.downcast_mut::<P>().expect(TYPE_INVARIANT).prepare_to_send();
        Self { value: Box::new(value), encode, prepare_to_send }
    }

    /// Consumes and encodes the partial. This is cheaper than [`ErasedPartial::encode`].
    pub fn into_bytes(mut self) -> Vec<u8> {
        (self.prepare_to_send)(self.value.as_mut());
        self.encode()
    }

    /// Encodes the partial. Equal partials have equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        (self.encode)(self.value.as_ref())
    }

    /// Converts the partial to its concrete type. Fails if it belongs to a different program.
    pub(crate) fn into_typed<P: 'static>(self) -> Result<P, LearnError> {
        self.value.downcast::<P>().map(|value| *value).map_err(|_| program_mismatch_error("partial"))
    }
}

impl PartialEq for ErasedPartial {
    fn eq(&self, other: &Self) -> bool {
        self.encode() == other.encode()
    }
}

impl std::fmt::Debug for ErasedPartial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Partial").field(&self.encode()).finish()
    }
}
