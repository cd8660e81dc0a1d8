//! The memory that a worker needs for a job's PyTorch or Keras module, as `sheaf plan` shows it.

use serde_json::json;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::ExecutionError;
use sheaf_learn::algorithms::user_module::read_definition;
use sheaf_learn::networks::user_module::ModuleMemory;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_report::format;
use sheaf_model_spec::user_code::ComputeDevice;

use super::host::{LocalPython, create_scope};
use super::snapshot::pin_job;
use crate::cli::PythonArgs;
use crate::command::setup::{self, LoadedJobFile};
use crate::error::CommandError;

/// Constructs the module in a local subprocess. `schema` has the job's features before fitting, if it has a module.
pub async fn measure_module(loaded: &LoadedJobFile, schema: Option<EncodedSchema>) -> Result<ModuleMemory, CommandError> {
    let mut job = loaded.file.job.clone();
    let code = pin_job(loaded, &mut job).await?;
    let (Some(train), Some(schema)) = (&job.train, schema) else {
        return Err(CommandError::usage("`--measure-module` needs a job with `algorithm: torch` or `keras`"));
    };
    let mut spec = ProgramSpec { name: train.algorithm.clone(), params: json!(train.params), schema };
    let mut definition = read_definition(&spec).map_err(ExecutionError::from)?;
    definition.environment.device = ComputeDevice::Cpu;
    // The classes are known only after a pass over the rows.
    if definition.task.predicts_class() {
        spec.schema.classes = vec!["0".to_owned(), "1".to_owned()];
    }
    let scratch = setup::create_scratch_dir("sheaf-plan-")?;
    let store = scratch.path().to_string_lossy().into_owned();
    let stores = setup::open_stores(setup::store_options(&store, &[])?)?;
    code.store(&DocumentStore::new(stores.clone(), &store)).await?;
    let options = PythonArgs::default().allow_all().to_options(1);
    let python = LocalPython::new(options, &stores, create_scope(&store, job.python_timeout_seconds()));
    Ok(definition.measure(&spec.schema, &python.runner()).map_err(ExecutionError::from)?)
}

/// Returns the lines of a plan that describe the memory for a module, which may not have been measured.
pub fn describe_module_memory(memory: Option<ModuleMemory>) -> String {
    let Some(ModuleMemory { parameters, bytes_per_thread }) = memory else {
        return "a worker needs about 28 bytes per trainable parameter of the module for each thread; `--measure-module` counts them\n"
            .to_owned();
    };
    format!(
        "the module has {} trainable parameters, without those that depend on fitted categories, classes or vectors\n\
         a worker needs about {} for each thread, and the activations of one block\n",
        format::count(parameters),
        format::bytes(bytes_per_thread)
    )
}
