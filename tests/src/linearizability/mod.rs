//! Linearizability checking of recorded histories.
//!
//! A history is linearizable if each operation can be given an instant between its invocation and its response, such
//! that the operations in that order are a valid run of a sequential model. The search is that of Wing and Gong, with
//! Lowe's cache of visited configurations. Linearizability is compositional, so each object is checked on its own.
//!
//! An operation without a response, such as one that timed out, may take effect at any time after its invocation, or
//! never.

mod models;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::fmt::{self, Debug, Display, Formatter};
use std::hash::Hash;
use std::time::Duration;

pub use models::{AliasOperation, AliasState, JobOperation, JobState, JobStatus};

/// The number of earlier operations that the description of a violation shows.
const CONTEXT_OPERATIONS: usize = 12;

/// The sequential specification of an object. The default value is its initial state.
pub trait SequentialModel: Clone + Debug + Default + Eq + Hash {
    /// A request, together with its response if that is known.
    type Operation: Debug;

    /// Returns the state after an operation, or `None` if its response is impossible in this state.
    fn apply(&self, operation: &Self::Operation) -> Option<Self>;
}

/// An operation of a history. The times are measured on one clock, from the start of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedOperation<O> {
    /// A time before the request was sent.
    pub invoked: Duration,
    /// A time after the response was received, or `None` if the outcome is unknown.
    pub returned: Option<Duration>,
    /// The request and its response.
    pub operation: O,
}

/// The operations on a set of independent objects, by the name of the object.
pub type ObjectHistories<O> = BTreeMap<String, Vec<TimedOperation<O>>>;

/// The evidence that the history of an object is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinearizabilityViolation {
    /// The name of the object.
    pub object: String,
    /// The operation that no order explains, with the operations around it.
    pub description: String,
}

impl Display for LinearizabilityViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "the history of `{}` is not linearizable: {}", self.object, self.description)
    }
}

/// Checks the history of each object against the model `M`.
pub fn check_histories<M: SequentialModel>(histories: &ObjectHistories<M::Operation>) -> Result<(), LinearizabilityViolation> {
    histories.iter().try_for_each(|(object, history)| {
        search::<M>(history).map_err(|description| LinearizabilityViolation { object: object.clone(), description })
    })
}

/// A node of the search: a set of operations that have been linearized, and the state after them.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SearchNode<M> {
    /// One bit per operation.
    linearized: Vec<u64>,
    state: M,
}

impl<M> SearchNode<M> {
    fn contains(&self, index: usize) -> bool {
        self.linearized[index / 64] & (1 << (index % 64)) != 0
    }

    fn extend(&self, index: usize, state: M) -> Self {
        let mut linearized = self.linearized.clone();
        linearized[index / 64] |= 1 << (index % 64);
        Self { linearized, state }
    }
}

/// Searches depth first for a valid order of one object's operations. Describes the failure if there is none.
fn search<M: SequentialModel>(history: &[TimedOperation<M::Operation>]) -> Result<(), String> {
    let mut operations: Vec<&TimedOperation<M::Operation>> = history.iter().collect();
    operations.sort_by_key(|operation| operation.invoked);
    let mut responses: Vec<(Duration, usize)> =
        operations.iter().enumerate().filter_map(|(index, operation)| Some((operation.returned?, index))).collect();
    responses.sort_unstable();
    let mut pending = vec![SearchNode { linearized: vec![0; operations.len().div_ceil(64)], state: M::default() }];
    let mut visited = HashSet::new();
    // The latest response that any order has reached, and a state in which it did.
    let mut furthest = (0, M::default());
    while let Some(node) = pending.pop() {
        // Operations without a response need not take effect, so the search ends when all others have.
        let Some(next_response) = responses.iter().position(|(_, index)| !node.contains(*index)) else { return Ok(()) };
        if next_response > furthest.0 {
            furthest = (next_response, node.state.clone());
        }
        // An operation can be next only if it was invoked before every remaining one had returned.
        let candidates = operations.partition_point(|operation| operation.invoked <= responses[next_response].0);
        let mut successors = Vec::new();
        for index in (0..candidates).filter(|index| !node.contains(*index)) {
            let Some(state) = node.state.apply(&operations[index].operation) else { continue };
            // An operation without a response that changes nothing here is more useful later.
            if operations[index].returned.is_some() || state != node.state {
                successors.push((operations[index].returned.is_some(), node.extend(index, state)));
            }
        }
        // Try the operations without a response last, because most orders do not need them.
        successors.sort_by_key(|(has_response, _)| *has_response);
        pending.extend(successors.into_iter().map(|(_, next)| next).filter(|next| visited.insert(next.clone())));
    }
    let (deadline, stuck) = responses[furthest.0];
    let earlier = &operations[..operations.partition_point(|operation| operation.invoked <= deadline)];
    let context =
        earlier[earlier.len().saturating_sub(CONTEXT_OPERATIONS)..].iter().map(|operation| format!("\n  {operation:?}"));
    Err(format!(
        "no order explains {:?}, for example in the state {:?}; the last operations before its response were:{}",
        operations[stuck],
        furthest.1,
        context.collect::<String>()
    ))
}
