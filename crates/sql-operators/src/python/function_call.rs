//! A call of a SQL function or of a table's function, with the settings that the runner applies to it.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use serde_json::{Value, json};
use sheaf_data_formats::columns::rowid::RowValues;
use sheaf_data_formats::types;
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::UserCodeRunner;
use sheaf_numeric::canonical_json;
use sheaf_table_spec::python::PythonCall;

use super::arrow_call::{ArrowCall, call_arrow};
use super::errors::to_query_error;
use super::group_key::encode_hashes;

/// A function, and the way in which it is called.
pub(super) struct FunctionCall<'a> {
    pub(super) function: &'a PythonCall,
    pub(super) handler: &'a str,
    /// An object with the arguments that only this handler has.
    pub(super) arguments: Value,
    pub(super) output: &'a SchemaRef,
    /// Whether the job stores the result.
    pub(super) is_stored: bool,
}

impl FunctionCall<'_> {
    /// Calls the function with `rows`, and blocks until it has finished.
    pub(super) fn run(self, runner: &UserCodeRunner, rows: &RecordBatch) -> Result<RecordBatch> {
        let Self { function, handler, mut arguments, output, is_stored } = self;
        let settings = &function.settings;
        arguments["call"] = json!(function.call);
        arguments["arguments"] = json!(function.arguments);
        arguments["is_stored"] = json!(is_stored && runner.scope.job_directory.is_some());
        arguments["is_nondeterministic"] = json!(settings.is_nondeterministic);
        arguments["concurrency"] = json!(settings.concurrency);
        arguments["retries"] = json!(settings.retries);
        arguments["interval"] = json!(settings.rate_limit.map(|limit| f64::from(limit.seconds) / f64::from(limit.calls)));

        // A model server or a preview has no job, and neither reads nor writes kept results.
        let mut input = rows.clone();
        if settings.keeps_results && runner.scope.job.is_some() {
            let keeps_errors = arguments["keeps_errors"] == true;
            arguments["kept"] = json!(identify_function(function, handler, rows.schema_ref(), keeps_errors)?);
            input = append_row_hashes(function, rows)?;
        }
        let call = ArrowCall {
            environment: &function.environment,
            handler,
            label: &function.call,
            arguments: &arguments,
            bundles: function.files.as_slice(),
            input: &input,
            output: Arc::clone(output),
            is_memoized: is_stored,
        };
        call_arrow(runner, call).map_err(to_query_error)
    }
}

/// Returns a hash of everything that determines the result for a row, apart from its values. It names stored data.
fn identify_function(function: &PythonCall, handler: &str, input: &Schema, keeps_errors: bool) -> Result<String> {
    let columns: Vec<_> = input.fields().iter().map(|field| (field.name(), types::name(field.data_type()))).collect();
    let PythonCall { environment, call, arguments, returns, files, .. } = function;
    // Kept results lack the column of errors, which is the last one.
    let returns = &returns[..returns.len() - usize::from(keeps_errors)];
    let identity = (environment, call, arguments, returns, files, handler, columns);
    let hash = canonical_json::hash(&identity).map_err(|error| DataFusionError::External(Box::new(error)))?;
    Ok(hash[..32].to_owned())
}

fn append_row_hashes(function: &PythonCall, rows: &RecordBatch) -> Result<RecordBatch> {
    let values = RowValues::new(rows.columns()).map_err(|error| {
        let hint = "cast the value to another type, or remove `keep_results`";
        to_query_error(UserCodeError::Failed(format!("cannot keep the results of `{}` ({error}); {hint}", function.call)))
    })?;
    let hashes = encode_hashes(values.hash_rows(rows.num_rows()))?;
    let mut fields = rows.schema_ref().fields().to_vec();
    fields.push(Arc::new(Field::new("__row_hash", hashes.data_type().clone(), false)));
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), [rows.columns(), &[hashes]].concat())?)
}
