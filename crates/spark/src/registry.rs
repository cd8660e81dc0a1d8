//! Registration of Spark's functions in a session.
//!
//! Every function is called `spark_NAME`. It is also called `NAME` if the default dialect has no function of that name.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF};
use datafusion::prelude::SessionContext;

use crate::polymorphic::scalar_functions;
use crate::{aggregates, collections, functions, json, lambdas};

/// Adds Spark's functions to a session that has those of the default dialect. `is_reserved` excludes further plain names.
pub fn register_functions(session: &SessionContext, is_reserved: fn(&str) -> bool) {
    let names = list_names(session);
    let is_taken = |name: &str| names.contains(name) || is_reserved(name);
    let tables = collections::TABLES.into_iter().chain([json::FUNCTIONS]);
    for function in tables.flat_map(|table| scalar_functions(table, &is_taken)).chain(functions::scalar_functions(&is_taken)) {
        session.register_udf(function);
    }
    for function in lambdas::FUNCTIONS.iter().flat_map(|entry| entry.instantiate(&is_taken)) {
        session.register_higher_order_function(Arc::new(HigherOrderUDF::from(function)));
    }
    for function in aggregates::FUNCTIONS.iter().flat_map(|entry| entry.instantiate(&is_taken)) {
        session.register_udaf(AggregateUDF::from(function));
    }
}

fn list_names(session: &SessionContext) -> BTreeSet<String> {
    let state = session.state_ref();
    let state = state.read();
    let names = state.scalar_functions().keys().chain(state.higher_order_functions().keys());
    names.chain(state.aggregate_functions().keys()).chain(state.window_functions().keys()).cloned().collect()
}
