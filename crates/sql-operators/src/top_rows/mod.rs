//! Top rows per key: a filter such as `row_number() OVER (PARTITION BY …) <= 3`, also with `rank` or `dense_rank`.
//!
//! A row that is not among the top rows of some part of the input is not among those of all input. Dropping it does not
//! change the rank of any top row. A *partial* operator therefore drops such rows before the shuffle, and the window ranks the
//! rest. For `row_number() = 1`, a *final* operator with a hash table replaces the window and its sort.

mod candidates;
mod exec;
mod reducer;
mod rule;
mod selection;

pub use exec::TopRowsExec;
pub(crate) use rule::TopRowsRule;
pub use selection::TopRowsSpec;
