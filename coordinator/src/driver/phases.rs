//! Phases and stages shared by training and prediction: planning the input, preparing its rows as shards, and running
//! distributed algorithms over them.
//!
//! Shards are fixed ranges of the prepared rows, and are the same on every cluster. They either point into the source
//! files or are materialized, that is, written to the job's directory in the store.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use sheaf_cluster_scheduler::stage::StagePlan;
use sheaf_data_features::pipeline::FitRequest;
use sheaf_data_features::plan::preparation::{CountOutcome, apply_counts};
use sheaf_data_features::plan::{MATERIALIZED_SPLIT_WARNING, without_nested_training_types};
use sheaf_data_features::stage_spec::{StageSpecification, decode_outputs};
use sheaf_data_output::files::FragmentTarget;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::{DatasetPlan, RequiredPass};
use sheaf_data_shards::query::QueryProgress;
use sheaf_data_storage::documents::join;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::{Job, WriteSpec};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use sheaf_sql_distributed::{PrepareQueryOptions, PreparedRows, StageState};

use super::{DatasetRole, JobDriver};
use crate::event_loop::FinishedStage;
use crate::monitoring::query_registry::{QueryEndState, QueryOwner};
use crate::stages::aggregator_handle::StageOutput;

/// Returns the job's plan, and fails if the input tables have changed since the job was accepted.
pub async fn plan_and_verify(driver: &mut JobDriver, job: &Job) -> Result<DatasetPlan, ExecutionError> {
    let journaled: Option<String> = driver.enter_phase("plan", "").await?;
    let mut planned = Box::pin(driver.context.plans.take_or_plan(job, &driver.context.execution, driver.now_ns)).await?;
    let mut fingerprint = planned.dataset.fingerprint();
    if driver.repetition.number > 0 {
        driver.data_fingerprint = journaled.clone().unwrap_or_else(|| fingerprint.clone());
    }
    // The job may have been accepted by a release that did not convert nested columns for scoring.
    if fingerprint != driver.data_fingerprint
        && let Some(earlier_job) = without_nested_training_types(job)
    {
        match sheaf_data_features::plan::plan(&earlier_job, &driver.context.execution, driver.now_ns).await {
            Ok(earlier_plan) => {
                fingerprint = earlier_plan.dataset.fingerprint();
                planned = earlier_plan;
            }
            // Such a release would have rejected the job, so its input has changed.
            Err(DataError::Job(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if fingerprint != driver.data_fingerprint {
        return Err(input_changed_error());
    }
    if journaled.is_none() {
        driver.finish_phase(&fingerprint).await?;
    }
    for warning in &planned.warnings {
        driver.warn(warning.clone());
    }
    Ok(planned)
}

/// Returns the error for tables that differ from those that were validated.
pub fn input_changed_error() -> ExecutionError {
    let message = "input changed: the tables were modified after the job was accepted; submit it again";
    ExecutionError::new(ExecutionErrorKind::Data, message)
}

/// Prepares the planned rows as shards, and fails if there are no rows.
pub async fn prepare(driver: &mut JobDriver, job: &Job, planned: &DatasetPlan) -> Result<Dataset, ExecutionError> {
    let dataset = prepare_allowing_empty(driver, job, planned).await?;
    dataset.check_rows()?;
    Ok(dataset)
}

/// Prepares the planned rows as shards, counting filtered rows or materializing them as the plan requires.
pub async fn prepare_allowing_empty(driver: &mut JobDriver, job: &Job, planned: &DatasetPlan) -> Result<Dataset, ExecutionError> {
    if let Some(dataset) = driver.enter_phase::<Dataset>("prepare", "").await? {
        return relocate(driver, dataset).await;
    }
    let PreparedRows::Shards(dataset) = Box::pin(compute_rows(driver, job, planned, None)).await? else {
        return Err(ExecutionError::internal("the query wrote no shards"));
    };
    let mut dataset = Box::pin(write_content_ids(driver, *dataset)).await?;
    let repeated_keys = std::mem::take(&mut dataset.extras.repeated_keys);
    if repeated_keys > 0 && planned.fallback.as_deref().unwrap_or(planned).has_join {
        driver.warn(format!(
            "columns.key: {repeated_keys} of the {} prepared rows repeat the `{}` of another row; a join repeats a row for each \
             of its matches, so remove the duplicates from the joined table, or add the columns that distinguish the rows to the key",
            dataset.rows(),
            dataset.key.join(", ")
        ));
    }
    driver.finish_phase(&dataset).await?;
    Ok(dataset)
}

/// Finds the files of a journaled dataset. The store may have been restored from a backup since they were written.
pub async fn relocate(driver: &JobDriver, dataset: Dataset) -> Result<Dataset, ExecutionError> {
    Ok(dataset.relocate(&driver.context.execution.stores, &driver.context.store_root, &driver.prepared_directory()).await?)
}

/// Runs the pass that the plan requires. With an `output`, a query writes its fragments in place of shards.
pub async fn compute_rows(
    driver: &mut JobDriver,
    job: &Job,
    planned: &DatasetPlan,
    output: Option<&FragmentTarget>,
) -> Result<PreparedRows, ExecutionError> {
    let source = planned.dataset.clone();
    let dataset = match planned.required_pass {
        RequiredPass::NotNeeded => source,
        RequiredPass::Query => return run_prepare_query(driver, job, planned, None, output).await,
        RequiredPass::Count => {
            // Count the rows that pass the filter, with one task per row group.
            let plan = StagePlan::tasks(source.unit_count());
            let finished_stage =
                driver.run_next_stage(plan, StageSpecification::Count { dataset: source }, /* use_checkpoints */ false).await?;
            let (outcome, log_line) = apply_counts(planned, task_outputs(&finished_stage)?);
            driver.log(None, log_line);
            match outcome {
                CountOutcome::Ready(dataset) => dataset,
                CountOutcome::Query(fallback) => return Box::pin(run_prepare_query(driver, job, &fallback, None, output)).await,
                // An empty dataset needs no materialization. It is valid for checks and monitoring.
                CountOutcome::Materialize(dataset) if dataset.rows() == 0 => dataset,
                CountOutcome::Materialize(dataset) => {
                    if job.split.is_some() && job.columns.key.is_empty() {
                        driver.warn(MATERIALIZED_SPLIT_WARNING);
                    }
                    return materialize_filtered(driver, job, planned, dataset, output).await;
                }
            }
        }
    };
    Ok(PreparedRows::Shards(Box::new(dataset)))
}

/// Computes the row IDs of a dataset that is read in place, if they depend on the rows' content.
async fn write_content_ids(driver: &mut JobDriver, mut dataset: Dataset) -> Result<Dataset, ExecutionError> {
    let output_dir = join(&driver.context.store_root, &driver.prepared_directory());
    let Some(mut ids) = dataset.plan_content_ids(&output_dir) else { return Ok(dataset) };
    let spec = StageSpecification::HashRows { dataset: dataset.clone() };
    let hashed = driver.run_next_stage(StagePlan::tasks(ids.count_blocks()), spec, /* use_checkpoints */ false).await?;
    let spec = StageSpecification::FindDuplicates { ids: ids.clone(), prefix_counts: task_outputs(&hashed)? };
    let plan = StagePlan::tasks(ids.count_duplicate_tasks());
    ids.duplicate_file_sizes = task_outputs(&driver.run_next_stage(plan, spec, /* use_checkpoints */ false).await?)?;
    dataset.extras.content_ids = Some(ids);
    Ok(dataset)
}

/// Writes the rows that a selective filter keeps: with all workers for an output or a large table, otherwise in one task.
async fn materialize_filtered(
    driver: &mut JobDriver,
    job: &Job,
    planned: &DatasetPlan,
    counted: Dataset,
    output: Option<&FragmentTarget>,
) -> Result<PreparedRows, ExecutionError> {
    let Some((query, result_bytes)) = planned.as_distributed_filter(&counted, output.is_some()) else {
        return Ok(PreparedRows::Shards(Box::new(materialize(driver, counted).await?)));
    };
    let written = Box::pin(run_prepare_query(driver, job, &query, Some(result_bytes), output)).await?;
    if written.rows() != counted.rows() {
        return Err(ExecutionError::internal(format!(
            "the filter keeps {} rows, but {} were written",
            counted.rows(),
            written.rows()
        )));
    }
    Ok(written)
}

/// Writes the dataset's rows as shards in a single task.
async fn materialize(driver: &mut JobDriver, dataset: Dataset) -> Result<Dataset, ExecutionError> {
    let output_dir = join(&driver.context.store_root, &driver.prepared_directory());
    let finished_stage = driver
        .run_next_stage(
            StagePlan::one_task(),
            StageSpecification::Materialize { dataset, output_dir },
            /* use_checkpoints */ false,
        )
        .await?;
    let mut datasets: Vec<Dataset> = task_outputs(&finished_stage)?;
    datasets.pop().ok_or_else(|| ExecutionError::internal("the task that writes the shards returned no dataset"))
}

/// Runs the query on the distributed query engine and writes its rows as shards, or as the fragments of `output`.
async fn run_prepare_query(
    driver: &mut JobDriver,
    job: &Job,
    planned: &DatasetPlan,
    result_bytes: Option<u64>,
    output: Option<&FragmentTarget>,
) -> Result<PreparedRows, ExecutionError> {
    // Replicas of the query's shuffle data are stored under `exchange`.
    let replica_dir = format!("jobs/{}/exchange/{}-{}", driver.job, driver.phase_number, driver.context.epoch);
    let (output_dir, replica_dir) =
        (join(&driver.context.store_root, &driver.prepared_directory()), join(&driver.context.store_root, &replica_dir));
    let keeps_float_bits = driver.dataset_role == DatasetRole::MergeSource;
    // The bytes of an output depend on the format of the shards that it is written from.
    let is_only_trained_on = driver.dataset_role == DatasetRole::Job && job.train.is_some() && job.write == WriteSpec::default();
    let options = PrepareQueryOptions {
        output_dir,
        replica_dir,
        partitions: None,
        result_bytes,
        output: output.cloned(),
        keeps_float_bits,
        is_transient: is_only_trained_on && !driver.context.is_durable,
    };
    let registration = driver.context.query_registry.register(QueryOwner::Job(driver.job.clone()));
    driver.context.feeds.timelines.record_query(&driver.job, &registration.progress);
    let (queries, mut logged_waiting) = (driver.context.queries.with_progress_tracker(&registration.progress), false);
    // Deduplicate by log line rather than by stage, so that the stages of a restarted query are logged again.
    let mut logged = BTreeSet::new();
    let mut log_ended_stages = || {
        let ended_stages = registration
            .progress
            .snapshot()
            .stages
            .into_iter()
            .filter(|s| matches!(s.state, StageState::Done | StageState::Stopped));
        for line in ended_stages.map(|stage| stage.to_string()).filter(|line| logged.insert(line.clone())) {
            driver.log(None, line);
        }
    };
    let mut logged_events = 0;
    let mut log_task_events = || {
        for event in registration.progress.list_events(logged_events) {
            driver.log(None, event);
            logged_events += 1;
        }
    };
    let mut last_progress = QueryProgress::default();
    let prepared = queries.prepare(planned, &options, |progress: QueryProgress| {
        if progress == QueryProgress::default() && !logged_waiting {
            driver.log(None, "waiting for a worker to run the query".to_owned());
            logged_waiting = true;
        }
        log_task_events();
        if progress != last_progress {
            last_progress = progress;
            log_ended_stages();
            let (done, total) = (u64::from(progress.tasks_done), u64::from(progress.tasks));
            let phase = "prepare".to_owned();
            driver.emit(WatchEvent::PhaseProgress(v1::PhaseProgress { phase, done, total, ..Default::default() }));
        }
    });
    let prepared = prepared.await;
    log_task_events();
    log_ended_stages();
    registration.end(
        prepared
            .as_ref()
            .map_or_else(|e| QueryEndState::Failed(e.to_string()), |prepared| QueryEndState::Succeeded(prepared.rows())),
    );
    Ok(prepared?)
}

/// Returns the outputs of a stage of one-off tasks, in task order.
pub fn task_outputs<T: DeserializeOwned>(stage: &FinishedStage) -> Result<Vec<T>, ExecutionError> {
    let StageOutput::Outputs(bytes) = &stage.output else {
        return Err(ExecutionError::internal("a stage of one-off tasks returned no outputs"));
    };
    let outputs = decode_outputs(bytes)?;
    outputs
        .into_iter()
        .map(|o| {
            serde_json::from_slice(o.output.as_bytes())
                .map_err(|e| ExecutionError::internal(format!("read output of task {}: {e}", o.task)))
        })
        .collect()
}

/// Runs a distributed algorithm over the dataset, encoded as the request specifies.
pub async fn run_algorithm(
    driver: &mut JobDriver,
    dataset: &Dataset,
    request: FitRequest,
    use_checkpoints: bool,
) -> Result<(serde_json::Value, FinishedStage), ExecutionError> {
    let (plan, spec, label) = plan_algorithm_stage(dataset, request);
    extract_algorithm_result(driver.run_next_stage(plan, spec, use_checkpoints).await, &label)
}

/// Builds the plan, the specification and the label of a stage that runs a distributed algorithm.
pub fn plan_algorithm_stage(dataset: &Dataset, request: FitRequest) -> (StagePlan, StageSpecification, String) {
    // Derive a key from the data's fingerprint, so that stages over the same data get the same shard placement.
    let affinity_key = u64::from_str_radix(&dataset.fingerprint()[..16], 16).ok();
    let plan = StagePlan {
        row_offsets: dataset.shard_row_offsets(),
        can_divide_units: true,
        ..StagePlan::shards(dataset.shard_count(), dataset.boundaries(), affinity_key)
    };
    let spec = StageSpecification::Algorithm {
        dataset: dataset.clone(),
        encoding: Box::new(request.encoding),
        algorithm: request.program,
        blobs: None,
    };
    (plan, spec, request.label)
}

/// Moves the result out of a stage that ran a distributed algorithm, and adds `label` as context to errors.
pub fn extract_algorithm_result(
    stage: Result<FinishedStage, ExecutionError>,
    label: &str,
) -> Result<(serde_json::Value, FinishedStage), ExecutionError> {
    // Errors that already point into the job file need no label.
    let mut stage = stage.map_err(|error| if error.errors.is_empty() { error.context(label) } else { error })?;
    let StageOutput::Value(value) = &mut stage.output else {
        return Err(ExecutionError::internal("a stage of iterative steps returned no result"));
    };
    Ok((value.take(), stage))
}
