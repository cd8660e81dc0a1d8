//! Local job execution: `sheaf run` starts an embedded cluster, submits the job, and prints the result.

use std::path::Path;
use std::time::Duration;

use sheaf_dataflow::stores::StoreOptions;
use sheaf_job::JobError;
use sheaf_proto::v1;
use sheaf_records::exit::Exit;
use sheaf_records::job_result::JobResult;
use sheaf_records::observation::Observation;
use sheaf_records::order::Order;

use super::{print_result, setup};
use crate::cli::RunArgs;
use crate::embedded::{Client, Embedded, EmbeddedOptions};
use crate::failure::Failure;
use crate::render::Progress;
use crate::report;
use crate::watch::{CANCEL_GRACE, Ended, interrupted, watch};

/// Polling interval while waiting for workers to join.
const LOOK: Duration = Duration::from_millis(10);

/// Runs a job file.
pub async fn run(args: RunArgs) -> Result<Exit, Failure> {
    let loaded = setup::load(&args.file)?;
    let (workers, local) = (args.embedded.workers, &args.embedded.local);
    let store = setup::store(&local.store)?;
    let mut roots = args.roots.allow_root.clone();
    roots.push(loaded.folder.clone());
    let stores: StoreOptions = setup::store_options(&store, &roots)?;
    let progress = if local.quiet { Progress::quiet() } else { Progress::stderr() };
    let options = setup::embedded(&local.cluster, workers, store, stores);
    let order = Order::Run { job: loaded.file.job.clone() };
    let done = execute(options, &order, args.deadline, &progress).await?;
    match done {
        Done::Refused(errors) => Err(loaded.show_errors(&errors, Exit::Usage)),
        Done::Interrupted => Err(Failure::new(Exit::Interrupted, "interrupted; the job was cancelled")),
        Done::Ended(ended) => {
            if let Some(result) = &ended.result {
                if let Some(file) = &args.report {
                    write_report(file, result, &[])?;
                }
                print_result(local.output, result)?;
            }
            finish(ended, |error| loaded.show_errors(&[error], Exit::Usage))
        }
    }
}

/// Writes a job result as an HTML report.
pub fn write_report(file: &Path, result: &JobResult, observations: &[Observation]) -> Result<(), Failure> {
    std::fs::write(file, report::page(result, observations))
        .map_err(|e| Failure::new(Exit::Failed, format!("failed to write the report to {}: {e}", file.display())))
}

/// Outcome of a job request on an embedded cluster.
pub enum Done {
    /// The job failed validation.
    Refused(Vec<JobError>),
    /// The user pressed Ctrl-C.
    Interrupted,
    /// The job ran to its end, successfully or not.
    Ended(Ended),
}

/// Runs a job request on a new embedded cluster. The cluster's processes are stopped on every path, including errors.
pub async fn execute(
    options: EmbeddedOptions,
    order: &Order,
    deadline: Option<Duration>,
    progress: &Progress,
) -> Result<Done, Failure> {
    // Without speculative execution, every worker gets a full share from the first step, so wait for all of them.
    // Otherwise late workers join the running job.
    let wanted = if options.speculation { 0 } else { options.workers as usize };
    let mut cluster = Embedded::start(options).await?;
    let mut client = cluster.client().await?;
    let through = async {
        wait_for_workers(&mut client, wanted).await?;
        submit_and_watch(&mut client, order, deadline, progress).await
    };
    let result = tokio::select! {
        biased;
        result = through => result,
        () = interrupted() => cancel(&mut cluster).await,
        why = cluster.given_up() => Err(Failure::new(Exit::Failed, why)),
    };
    let stopped = cluster.stop().await;
    let done = result?;
    stopped?;
    Ok(done)
}

/// Waits until `wanted` workers have joined.
async fn wait_for_workers(client: &mut Client, wanted: usize) -> Result<(), Failure> {
    while wanted > 0 && client.get_cluster(v1::GetClusterRequest::default()).await?.into_inner().workers.len() < wanted {
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}

async fn submit_and_watch(
    client: &mut Client,
    order: &Order,
    deadline: Option<Duration>,
    progress: &Progress,
) -> Result<Done, Failure> {
    let order = serde_json::to_string(order).map_err(|e| Failure::new(Exit::Failed, format!("failed to serialize the job request: {e}")))?;
    let deadline_ms = deadline.map_or(0, |d| d.as_millis() as u64);
    let request =
        v1::SubmitJobRequest { idempotency_key: String::new(), order, priority: 0, namespace: "default".into(), deadline_ms };
    let accepted = client.submit_job(request).await?.into_inner();
    if !accepted.errors.is_empty() {
        return Ok(Done::Refused(accepted.errors.into_iter().map(domain_error).collect()));
    }
    Ok(Done::Ended(watch(client, &accepted.job, progress).await?))
}

/// Cancels all jobs after Ctrl-C. If a job succeeded in the meantime, returns its result instead.
async fn cancel(cluster: &mut Embedded) -> Result<Done, Failure> {
    let mut client = cluster.client().await?;
    let jobs = client.list_jobs(v1::ListJobsRequest::default()).await?.into_inner().jobs;
    for job in jobs {
        // Cancelling fails if the job has just ended. Its outcome is fetched below.
        let _ = client.cancel_job(v1::CancelJobRequest { job: job.job.clone() }).await;
        // A job that does not stop within the grace period is stopped with the cluster.
        let ended = tokio::time::timeout(CANCEL_GRACE, watch(&mut client, &job.job, &Progress::quiet())).await;
        if let Ok(Ok(ended)) = ended
            && ended.exit == Exit::Done
        {
            return Ok(Done::Ended(ended));
        }
    }
    Ok(Done::Interrupted)
}

/// Converts a job's outcome to an exit code or an error. `show` reports errors that have a location in the job file.
pub fn finish(ended: Ended, show: impl FnOnce(JobError) -> Failure) -> Result<Exit, Failure> {
    if ended.exit == Exit::Done {
        return Ok(Exit::Done);
    }
    match ended.error {
        Some(error) => Err(Failure { exit: ended.exit, ..show(domain_error(error)) }),
        None => Err(Failure::new(ended.exit, ended.message)),
    }
}

/// Converts a job error from its protobuf form.
pub fn domain_error(error: v1::JobError) -> JobError {
    let hint = (!error.hint.is_empty()).then_some(error.hint);
    JobError { hint, ..JobError::at(error.path, error.message) }
}
