//! Warm-up of SQL functions in Python: a call without rows builds the environment and loads the function.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema};
use serde_json::json;
use sheaf_errors::UserCodeError;
use sheaf_job_spec::Job;
use sheaf_model_spec::user_code::UserCodeRunner;
use sheaf_sql_operators::python::{ArrowCall, call_arrow};

/// Loads the SQL functions whose names occur in a job's queries.
pub(crate) fn load_functions(job: &Job, runner: &UserCodeRunner) -> Result<(), UserCodeError> {
    let queries = job.prepare.iter().chain(job.tables.iter().flat_map(|table| &table.sql));
    let queries: Vec<String> = queries.map(|sql| sql.to_lowercase()).collect();
    let input = RecordBatch::new_empty(Arc::new(Schema::new(vec![Field::new("value", DataType::Int64, true)])));
    for (name, function) in job.functions.iter().filter(|(name, _)| queries.iter().any(|sql| sql.contains(name.as_str()))) {
        let call = ArrowCall {
            environment: &function.environment,
            handler: "functions.map_rows",
            label: name,
            arguments: &json!({"call": function.call, "arguments": function.arguments}),
            bundles: function.files.as_slice(),
            input: &input,
            output: input.schema(),
            is_memoized: false,
        };
        call_arrow(runner, call)?;
    }
    Ok(())
}
