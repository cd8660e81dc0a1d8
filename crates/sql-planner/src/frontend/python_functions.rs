//! Registration of a job's Python functions in a session.

use std::collections::BTreeMap;

use datafusion::execution::SessionState;
use datafusion::logical_expr::ScalarUDF;
use datafusion::prelude::SessionContext;
use sheaf_errors::JobError;
use sheaf_sql_operators::python::{PythonFunc, PythonFuncSpec, find_user_code};
use sheaf_table_spec::python::PythonCall;

use super::{dialect_aliases, message};

/// Names that the parser or the planner handles before it looks for a function.
const RESERVED_NAMES: &str = "all any array case cast convert cube current_catalog current_user distinct exists extract false \
    interval map not null rollup safe_cast select session_user some true try_cast try_convert unnest user";

/// Returns a session that also has `functions`. The given session is unchanged.
///
/// # Errors
/// A name is invalid or already taken, or a return type is unknown.
pub fn with_python_functions(
    session: &SessionContext,
    functions: &BTreeMap<String, PythonCall>,
) -> Result<SessionContext, JobError> {
    if functions.is_empty() {
        return Ok(session.clone());
    }
    let state = session.state();
    let (runner, extended) = (find_user_code(state.config()), SessionContext::new_with_state(state.clone()));
    for (name, function) in functions {
        let path = format!("functions.{name}");
        // SQL converts an unquoted function name to lower case.
        let is_letter = |c: char| c.is_ascii_lowercase() || c == '_';
        if !name.starts_with(is_letter) || !name.chars().all(|c| is_letter(c) || c.is_ascii_digit()) {
            let error = JobError::at(path, format!("`{name}` is not a valid function name"));
            return Err(error.hint("use lower-case letters, digits and underscores"));
        }
        // Jobs could use names such as `soundex` before Spark's functions took them, so the job's function wins.
        if is_reserved(name) || (is_built_in(&state, name) && !sheaf_sql_functions::registry::is_plain_spark_name(&state, name)) {
            let error = JobError::at(path, format!("`{name}` is a built-in SQL function or keyword"));
            return Err(error.hint(format!("choose another name, such as `my_{name}`")));
        }
        let spec = PythonFuncSpec { name: name.clone(), function: function.clone(), scope: runner.scope.as_ref().clone() };
        let function = PythonFunc::try_new(spec, runner.host.clone());
        extended.register_udf(ScalarUDF::from(function.map_err(|e| JobError::at(format!("{path}.returns"), message(&e)))?));
    }
    Ok(extended)
}

fn is_built_in(state: &SessionState, name: &str) -> bool {
    state.scalar_functions().contains_key(name)
        || state.aggregate_functions().contains_key(name)
        || state.higher_order_functions().contains_key(name)
        || state.window_functions().contains_key(name)
}

fn is_reserved(name: &str) -> bool {
    dialect_aliases::is_alias(name) || RESERVED_NAMES.split(' ').any(|reserved| reserved == name)
}
