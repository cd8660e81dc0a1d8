//! Script jobs: prepares the rows that a training script reads, runs its gang, and publishes the folder that it wrote.

mod checkpoints;
mod gang;

use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::stage::StagePlan;
use sheaf_data_features::plan::plan;
use sheaf_data_features::script::folder::{FolderArtifact, StoredFolder};
use sheaf_data_features::script::messages::ScriptPlan;
use sheaf_data_features::script::row_blocks::{BlockTable, ShardBlocks};
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_data_shards::Dataset;
use sheaf_data_storage::documents::join;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_job_spec::script::ScriptSpec;
use sheaf_model_registry::job_result::ResultState;
use sheaf_model_registry::models::ModelRecord;
use sheaf_numeric::canonical_json::hash_bytes;

use self::checkpoints::ScriptCheckpoints;
use super::forecast::{CheckedRows, prepare_and_check};
use super::job_report::{JobReportBuilder, describe_failed_checks};
use super::job_rows::describe_recipe;
use super::{DatasetRole, DriverOutput, JobDriver, phases, publish, user_code, write_section};

/// The outcome of the `train` phase.
#[derive(Serialize, Deserialize)]
struct ScriptOutput {
    folder: StoredFolder,
    /// Whether the script has written no output, so that the files are those of its last checkpoint.
    is_checkpoint: bool,
}

/// Runs all phases of a job that has a script.
pub(super) async fn run(driver: &mut JobDriver, job: &Job) -> Result<DriverOutput, ExecutionError> {
    let script = job.script.as_deref().ok_or_else(|| ExecutionError::internal("the job has no script"))?;
    let planned = if job.is_script_without_rows() { None } else { Some(phases::plan_and_verify(driver, job).await?) };
    let python = Box::pin(user_code::describe_environment(driver, job)).await?;

    let mut report = JobReportBuilder::default();
    let mut tables = Vec::new();
    if let Some(planned) = planned {
        let CheckedRows { plan, dataset, checks, .. } = Box::pin(prepare_and_check(driver, job, planned)).await?;
        report = JobReportBuilder { checks, ..JobReportBuilder::new(&dataset) };
        if let Some(violation) = describe_failed_checks(&report.checks) {
            return Ok(DriverOutput {
                result: report.build_result(driver, job, ResultState::Failed),
                violation: Some(violation),
            });
        }
        write_section::write_prepared(driver, job, &plan, &dataset, &mut report).await?;
        tables.push(write_blocks(driver, None, dataset).await?);
    }
    prepare_tables(driver, job, script, &mut tables, &mut report).await?;
    report.recipe = Some(describe_recipe(job));

    let has_prepare = job.prepare.is_some();
    let plan = ScriptPlan { script: script.clone(), environment: job.python_environment(), seed: job.seed, tables, has_prepare };
    let ScriptOutput { folder, is_checkpoint } = train(driver, &plan, &report.data_fingerprint).await?;
    let packages = python.map(|python| python.packages).unwrap_or_default();
    let artifact = FolderArtifact { format_version: FolderArtifact::FORMAT_VERSION, folder, packages };
    publish_folder(driver, job, script, &artifact, is_checkpoint, report).await
}

/// Appends the script's further tables to the prepared rows, and includes them in the fingerprint of the data.
async fn prepare_tables(
    driver: &mut JobDriver,
    job: &Job,
    script: &ScriptSpec,
    tables: &mut Vec<BlockTable>,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    for (name, number) in script.tables.iter().zip(0..) {
        if job.prepares_table(name) {
            tables.push(BlockTable { name: Some(name.clone()), ..tables[0].clone() });
            continue;
        }
        driver.dataset_role = DatasetRole::ScriptTable(number);
        let table_job = job.select_script_table(name);
        let planned = Box::pin(plan(&table_job, &driver.context.execution, driver.now_ns)).await?;
        let dataset = phases::prepare_allowing_empty(driver, &table_job, &planned).await?;
        if dataset.rows() == 0 {
            return Err(JobError::at("script.tables", format!("table `{name}` has no rows")).hint("check its filters").into());
        }
        report.data_fingerprint = hash_bytes(format!("{} {}", report.data_fingerprint, dataset.fingerprint()).as_bytes());
        tables.push(write_blocks(driver, Some(name.clone()), dataset).await?);
        driver.dataset_role = DatasetRole::Job;
    }
    Ok(())
}

/// Runs the phase that writes a table in the form that `sheaf.dataset` reads.
async fn write_blocks(driver: &mut JobDriver, name: Option<String>, dataset: Dataset) -> Result<BlockTable, ExecutionError> {
    if let Some(table) = driver.enter_phase("write blocks", name.as_deref().unwrap_or_default()).await? {
        return Ok(table);
    }
    let directory = format!("{}/blocks", driver.prepared_directory());
    let tasks = StagePlan::tasks(dataset.boundaries().len() as u32);
    let spec = StageSpecification::WriteBlocks { dataset, output_dir: join(&driver.context.store_root, &directory) };
    let stage = driver.run_next_stage(tasks, spec, /* use_checkpoints */ false).await?;
    let shards = phases::task_outputs::<Vec<ShardBlocks>>(&stage)?.concat();

    let table = BlockTable { name, directory, shards };
    driver.finish_phase(&table).await?;
    Ok(table)
}

/// Runs the `train` phase, and returns the script's output.
async fn train(driver: &mut JobDriver, plan: &ScriptPlan, data_fingerprint: &str) -> Result<ScriptOutput, ExecutionError> {
    if let Some(output) = driver.enter_phase("train", &plan.script.file).await? {
        return Ok(output);
    }
    let plan_file = format!("{}/script.json", driver.run_directory());
    driver.context.registry.json_store().write(&plan_file, plan).await?;

    let mut checkpoints = ScriptCheckpoints::open(driver, plan, data_fingerprint).await?;
    let mut folder = Box::pin(gang::run(driver, plan, plan_file, &mut checkpoints)).await?;
    let is_checkpoint = folder.0.is_empty();
    if is_checkpoint {
        folder = checkpoints.preserve(&plan.script.checkpoints, &driver.context.documents).await?;
    }
    let output = ScriptOutput { folder, is_checkpoint };
    driver.finish_phase(&output).await?;
    Ok(output)
}

/// Runs the `publish` phase. A checkpoint may not be the final state, so it is only stored with the job.
async fn publish_folder(
    driver: &mut JobDriver,
    job: &Job,
    script: &ScriptSpec,
    artifact: &FolderArtifact,
    is_checkpoint: bool,
    mut report: JobReportBuilder,
) -> Result<DriverOutput, ExecutionError> {
    let mut violation = None;
    if is_checkpoint {
        let flag = if driver.context.is_durable { " --remote" } else { "" };
        let outcome = match artifact.folder.0.is_empty() {
            true => "the job has no model".to_owned(),
            false => {
                format!("its last checkpoint is kept for `sheaf models export {} --format folder --out DIR{flag}`", driver.job)
            }
        };
        let message = format!(
            "the script has written no file to `{}`, so {outcome}; set `script.output` to the folder or file in which it \
             saves its model",
            script.output
        );
        match job.publish {
            Some(_) => violation = Some(message),
            None => driver.warn(message),
        }
    }
    let state = if violation.is_some() { ResultState::Failed } else { ResultState::Succeeded };
    if artifact.folder.0.is_empty() {
        return Ok(DriverOutput { result: report.build_result(driver, job, state), violation });
    }
    if let Some(result) = publish::enter_publish_phase(driver).await? {
        return Ok(DriverOutput { result, violation });
    }

    report.sha256 = artifact.sha256()?;
    report.model = Some(publish::identify_unpublished(&report));
    let document = driver.context.documents.put(artifact).await?;
    let record = ModelRecord { blobs: artifact.list_blobs(job), ..publish::create_record(driver, job, &report, document, state) };
    driver.context.registry.store_with_job(&record).await?;
    if let (Some(section), None) = (&job.publish, &violation) {
        driver.decide_commit(None).await?;
        publish::register(driver, job, section.model.as_ref().unwrap_or(&job.name), record, &mut report).await?;
    }
    driver.finish_phase(&report.build_result(driver, job, state)).await?;
    Ok(DriverOutput { result: report.build_result(driver, job, state), violation })
}
