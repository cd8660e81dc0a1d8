//! Python user-defined functions (UDFs) in SQL: scalar functions, and tables that are computed per group or per batch.
//!
//! Return types are declared, so planning runs no code. A plan names the code and its scope, and the process that
//! executes the plan supplies the subprocess.

mod arrow_call;
pub(crate) mod batch_exec;
mod errors;
mod function_call;
mod group_buffer;
pub(crate) mod group_key;
pub(crate) mod row_size;
mod scalar;
mod table_exec;
mod table_node;

use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::prelude::SessionConfig;
use sheaf_data_formats::types;
use sheaf_model_spec::user_code::UserCodeRunner;
use sheaf_table_spec::python::PythonCall;

pub use arrow_call::{ArrowCall, call_arrow};
pub use batch_exec::{PythonBatchExec, PythonBatchSpec};
pub use errors::PythonQueryError;
pub use group_key::GroupKeyExec;
pub(crate) use scalar::check_copied_samples;
pub use scalar::{PythonFunc, PythonFuncSpec};
pub use scalar::{check_single_samples, is_python_call, keep_case_lazy, list_python_calls};
pub use table_exec::{PythonTableExec, PythonTableSpec, reads_whole_python_table};
pub use table_node::is_python_table;
pub use table_node::{apply_python_table, plan_python_table};

/// Returns the runner of a session, or one that runs nothing.
pub fn find_user_code(config: &SessionConfig) -> UserCodeRunner {
    config.get_extension::<UserCodeRunner>().map(Arc::unwrap_or_clone).unwrap_or_default()
}

/// Returns the schema that a function declares, or a message if it has an unknown type.
pub fn output_schema(call: &PythonCall) -> Result<SchemaRef, String> {
    let to_field = |(name, kind): &(String, String)| match types::parse(kind) {
        Some(data_type) => Ok(Field::new(name, data_type, true)),
        None => Err(format!("unknown type `{kind}`; use one of {}, binary", types::DECLARABLE_TYPES)),
    };
    Ok(Arc::new(Schema::new(call.returns.iter().map(to_field).collect::<Result<Vec<_>, _>>()?)))
}
