//! Registration of Spark's functions in a session.
//!
//! Every function is called `spark_NAME`. It is also called `NAME` if the default dialect has no function of that name.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF};
use datafusion::prelude::SessionContext;

use crate::aggregates::spark;
use crate::polymorphic::scalar_functions;
use crate::text_formats::{csv, json};
use crate::{collections, lambdas, operators, scalar};

/// Adds Spark's functions to a session that has those of the default dialect. `is_reserved` excludes further plain names.
pub fn register_functions(session: &SessionContext, is_reserved: fn(&str) -> bool) {
    let names = list_names(session);
    let is_taken = |name: &str| names.contains(name) || is_reserved(name);
    let tables = collections::TABLES.into_iter().chain([
        csv::FUNCTIONS,
        json::FUNCTIONS,
        json::OPERATORS,
        operators::plain_names::FUNCTIONS,
        operators::aggregation::ADJUSTMENTS,
        operators::session::OPERATORS,
    ]);
    for function in tables.flat_map(|table| scalar_functions(table, &is_taken)).chain(scalar::scalar_functions(&is_taken)) {
        session.register_udf(function);
    }
    for function in lambdas::FUNCTIONS.iter().flat_map(|entry| entry.instantiate(&is_taken)) {
        session.register_higher_order_function(Arc::new(HigherOrderUDF::from(function)));
    }
    for function in spark::FUNCTIONS.iter().flat_map(|entry| entry.instantiate(&is_taken)) {
        session.register_udaf(AggregateUDF::from(function));
    }
}

/// Returns whether `name` is only the plain name of `spark_NAME`, in which case both have the same catalog entry.
pub fn is_plain_spark_name(state: &SessionState, name: &str) -> bool {
    let [plain, prefixed] = [name.to_owned(), format!("spark_{name}")].map(|name| {
        let scalar = state.scalar_functions().get(&name).and_then(|function| function.documentation());
        let higher_order = state.higher_order_functions().get(&name).and_then(|function| function.documentation());
        scalar.or(higher_order).or(state.aggregate_functions().get(&name).and_then(|function| function.documentation()))
    });
    plain.is_some() && plain == prefixed
}

/// Returns the types to which a scalar or aggregate function casts its arguments.
pub fn find_argument_types(name: &str, types: &[DataType], constants: &[Option<&ScalarValue>]) -> Result<Vec<DataType>> {
    if let Some(entry) = collections::TABLES.into_iter().flatten().find(|entry| entry.name() == name) {
        return Ok(entry.resolve_types(types, constants)?.0);
    }
    if let Some(entry) = spark::FUNCTIONS.iter().find(|entry| entry.name() == name) {
        return Ok(entry.resolve_types(types, constants)?.0);
    }
    scalar::find_argument_types(name, types, constants)
}

fn list_names(session: &SessionContext) -> BTreeSet<String> {
    let state = session.state_ref();
    let state = state.read();
    let names = state.scalar_functions().keys().chain(state.higher_order_functions().keys());
    names.chain(state.aggregate_functions().keys()).chain(state.window_functions().keys()).cloned().collect()
}
