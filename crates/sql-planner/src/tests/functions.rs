//! Tests that a session has only reproducible scalar functions.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use crate::session::create_session;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

use datafusion::logical_expr::ScalarUDF;
use sheaf_sql_functions::default_dialect::{RejectedFunc, scalar_functions};
use sheaf_sql_functions::scalar::ieee_math::MathFunc;

/// DataFusion's math functions that are already bit-for-bit reproducible, because they use only a single IEEE 754
/// operation, rounding, comparisons or integer arithmetic. `round` and `trunc` with a number of digits scale by a
/// power of ten that is computed by multiplication.
const EXACT: [&str; 16] = [
    "abs",
    "ceil",
    "degrees",
    "factorial",
    "floor",
    "gcd",
    "isnan",
    "iszero",
    "lcm",
    "nanvl",
    "pi",
    "radians",
    "round",
    "signum",
    "sqrt",
    "trunc",
];

fn registered_functions() -> HashMap<String, Arc<ScalarUDF>> {
    create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), 0).state().scalar_functions().clone()
}

fn is_implemented_by<T: Any>(function: &ScalarUDF) -> bool {
    (function.inner().as_ref() as &dyn Any).is::<T>()
}

#[test]
fn no_math_function_calls_the_platform_libm() {
    let (builtins, session_functions) = (datafusion::functions::math::functions(), registered_functions());
    assert!(builtins.len() > 30, "expected DataFusion's built-in math functions to be available");
    for function in builtins {
        for name in std::iter::once(function.name()).chain(function.aliases().iter().map(String::as_str)) {
            let implementation = &session_functions[name];
            let is_reproducible = is_implemented_by::<MathFunc>(implementation)
                || is_implemented_by::<RejectedFunc>(implementation)
                || EXACT.contains(&name);
            assert!(is_reproducible, "{name} is a DataFusion built-in: override it, reject it, or add it to EXACT");
        }
    }
}

#[test]
fn every_function_is_registered_under_all_its_aliases() {
    let session_functions = registered_functions();
    for function in scalar_functions(0) {
        for name in std::iter::once(function.name()).chain(function.aliases().iter().map(String::as_str)) {
            assert_eq!(session_functions[name].inner().as_ref().type_id(), function.inner().as_ref().type_id(), "{name}");
            assert_eq!(session_functions[name].name(), function.name(), "{name}");
        }
    }
    assert_eq!(session_functions["pow"].name(), "power");
}
