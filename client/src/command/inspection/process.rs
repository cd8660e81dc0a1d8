//! The subprocess in which a worker runs an inspection: the hidden command `sheaf inspection-task`.
//!
//! It reads one line of JSON from standard input, and writes the outcome to standard output.

use std::io::Write as _;
use std::time::Duration;

use sheaf_cluster_requests::inspection_task::InspectionProcessInput;
use sheaf_cluster_runtime::metrics::current_resident_bytes;
use sheaf_errors::{ExecutionError, ExitReason};
use sheaf_model_registry::models::ModelRegistry;
use sheaf_model_report::format;
use sheaf_model_score::sql_models::pin_job_models;
use sheaf_model_spec::user_code::UserCodeScope;
use sheaf_python_host::PythonOptions;

use super::wire;
use crate::command::inspection_context::{InspectionContext, InspectionError};
use crate::command::python::{LocalPython, create_scope};
use crate::command::setup;
use crate::error::CommandError;

/// The interval at which the process compares its resident memory with its limit.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the task on standard input.
pub async fn run_task() -> Result<ExitReason, CommandError> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(ExecutionError::internal)?;
    let input: InspectionProcessInput = serde_json::from_slice(line.as_bytes()).map_err(ExecutionError::internal)?;
    start_watchdogs(input.memory_bytes).map_err(ExecutionError::internal)?;
    let outcome = run_in_sandbox(input).await.or_else(|error| wire::encode_header(Err(&error)))?;
    let mut stdout = std::io::stdout();
    stdout.write_all(&outcome).and_then(|()| stdout.flush()).map_err(ExecutionError::internal)?;
    Ok(ExitReason::Success)
}

/// Runs the request with access to only the namespace's locations and a temporary directory, and encodes its report.
async fn run_in_sandbox(
    InspectionProcessInput { mut task, mut stores, memory_bytes, python_args }: InspectionProcessInput,
) -> Result<Vec<u8>, InspectionError> {
    let (mut request, style) = wire::decode_request(&task.request)?;
    let scratch = setup::create_scratch_dir("sheaf-compare-")?;
    stores.local_roots.push(scratch.path().to_owned());
    let stores = setup::open_stores(stores)?;
    task.allowed_locations.push(stores.canonical(&scratch.path().to_string_lossy())?);
    // Code runs only if both the coordinator and the worker allow it.
    let (namespace, options) = match task.python_namespace.zip(python_args) {
        Some((namespace, options)) => (namespace, serde_json::from_value(options).map_err(ExecutionError::internal)?),
        None => (String::new(), PythonOptions::default()),
    };
    let job_directory = Some(scratch.path().join("job").to_string_lossy().into_owned());
    let scope = UserCodeScope { namespace, job_directory, ..create_scope(&task.store, request.python_timeout_seconds()) };
    let python = LocalPython::new(options, &stores, scope);
    let stores = stores.narrow_to(&task.allowed_locations, task.access_hint);
    let stores = stores.with_stored_connections(task.stored_connections);
    let stores = stores.with_connections(|connection| task.connections.contains(&connection.name));
    request.resolve_tables(&ModelRegistry::new(stores.clone(), &task.store)).await?;
    if let Some(job) = request.unpinned_job() {
        pin_job_models(&ModelRegistry::new(stores.clone(), &task.store), job).await?;
    }
    let context = InspectionContext {
        execution: python.create_context(stores, &task.store),
        store_and_scratch: Some((&task.store, scratch.path())),
        query_memory_bytes: Some(memory_bytes as usize / 2),
        style,
    };
    wire::encode_report(request.run(&context).await?).await
}

/// Starts the threads that end the process when it exceeds its memory, or when the worker closes its standard input.
fn start_watchdogs(memory_bytes: u64) -> std::io::Result<()> {
    std::thread::Builder::new().name("input".into()).spawn(|| {
        // A read error also means that the worker is gone.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(ExitReason::Cancelled as i32);
    })?;
    std::thread::Builder::new().name("memory".into()).spawn(move || {
        while current_resident_bytes().is_none_or(|resident| resident <= memory_bytes) {
            std::thread::sleep(MEMORY_CHECK_INTERVAL);
        }
        eprintln!(
            "it needs more than {} of memory; select fewer rows or columns, or give the workers more memory",
            format::bytes(memory_bytes)
        );
        std::process::exit(ExitReason::Failed as i32);
    })?;
    Ok(())
}
