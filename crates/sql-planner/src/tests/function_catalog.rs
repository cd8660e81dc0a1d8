//! Tests of the catalog of functions.

use sheaf_sql_functions::default_dialect::catalog::SHEAF_FUNCTION_DOCS;

use crate::session::list_functions;

#[test]
fn every_function_has_a_usage_string() {
    let functions = list_functions();
    assert!(functions.len() > 200, "{}", functions.len());
    assert!(
        functions.iter().any(|f| f.name == "date_diff" && f.kind == "scalar") && functions.iter().any(|f| f.name == "stddev")
    );
    for (name, ..) in SHEAF_FUNCTION_DOCS {
        assert!(functions.iter().any(|function| function.name == *name), "{name}");
    }
    assert!(functions.iter().all(|function| function.name != "random" && function.usage.contains('(')), "{functions:?}");
}
