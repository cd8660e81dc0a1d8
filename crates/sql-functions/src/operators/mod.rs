//! The functions that translated operators and syntax call. The translator has already cast their arguments.

pub(crate) mod aggregation;
pub mod arithmetic;
pub(crate) mod plain_names;
pub mod range_value;
pub(crate) mod session;
mod time;

use datafusion::logical_expr::ScalarUDF;
pub use range_value::range_value;

/// Returns the scalar functions.
pub fn operator_functions() -> Vec<ScalarUDF> {
    [arithmetic::functions(), time::functions()].concat()
}
