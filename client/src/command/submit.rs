//! Job submission: `sheaf submit`, `sheaf jobs retry` and `sheaf jobs watch`.
//!
//! Every request carries an idempotency key, so it can be retried after a connection failure and still creates exactly
//! one job.

use std::time::{Duration, Instant};

use serde_json::json;
use sheaf_job::JobError;
use sheaf_proto::v1;
use sheaf_records::error::ExecutionError;
use sheaf_records::exit::ExitReason;
use sheaf_records::job_request::JobRequest;
use tonic::Status;

use super::run::{job_error_from_proto, job_exit};
use super::{print, print_job_result, print_json, setup, with_timeout};
use crate::cli::{OutputFormat, RetryArgs, SubmitArgs, WatchArgs};
use crate::connect::{ClusterConnection, connect, resolve_connection};
use crate::embedded::JobClient;
use crate::error::{CommandError, is_transient};
use crate::render::ProgressReporter;
use crate::render::jobs::estimate_text;
use crate::watch::{WatchOutcome, follow, interrupted};

/// Total time for which a submission is retried after connection failures.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Submits a job file.
pub async fn submit(args: SubmitArgs) -> Result<ExitReason, CommandError> {
    if args.wait_args.timeout.is_some() && !args.watch && !args.wait {
        return Err(CommandError::usage("--timeout requires --wait or --watch"));
    }
    let loaded = setup::load_job_file(&args.file)?;
    let connection = resolve_connection(&args.request.connect)?;
    let mut job = loaded.file.job.clone();
    if let Some(name) = &args.name {
        job.name.clone_from(name);
    }
    let request_json = serde_json::to_string(&JobRequest::Run { job })
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to serialize the job request: {e}")))?;
    // The protocol's `order` field holds the job request as JSON.
    let request = v1::SubmitJobRequest {
        idempotency_key: args.key.clone().unwrap_or_else(new_idempotency_key),
        order: request_json,
        priority: args.priority,
        namespace: args.namespace.clone().unwrap_or_else(|| connection.namespace.clone()),
        deadline_ms: args.deadline.map_or(0, |d| d.as_millis() as u64),
    };
    let mut client = connect(&connection).await?;
    let response = send_with_retries(&connection, &mut client, |mut client| {
        let request = request.clone();
        async move { Ok(client.submit_job(request).await?.into_inner()) }
    });
    let response = response.await?;
    let report_errors = |errors: Vec<v1::JobError>| {
        let errors: Vec<JobError> = errors.into_iter().map(job_error_from_proto).collect();
        loaded.report_job_errors(&errors, ExitReason::Usage)
    };
    if !response.errors.is_empty() {
        return Err(report_errors(response.errors));
    }
    let submitted = SubmittedJob { job: response.job, is_new: response.fresh, estimate: response.estimate, retry_of: None };
    let quiet = args.quiet;
    submitted.announce(quiet);
    if !args.watch && !args.wait {
        return submitted.print(args.request.output);
    }
    let waiter = JobWaiter { timeout: args.wait_args.timeout, output: args.request.output, quiet: quiet || args.wait };
    waiter.wait_for(&connection, client, &submitted.job, |error| loaded.report_job_errors(&[error], ExitReason::Usage)).await
}

/// Resubmits the request of an earlier job as a new job.
pub async fn retry(args: RetryArgs) -> Result<ExitReason, CommandError> {
    let connection = resolve_connection(&args.request.connect)?;
    let mut client = connect(&connection).await?;
    let request =
        v1::RetryJobRequest { job: args.job.clone(), idempotency_key: args.key.clone().unwrap_or_else(new_idempotency_key) };
    let response = send_with_retries(&connection, &mut client, |mut client| {
        let request = request.clone();
        async move { Ok(client.retry_job(request).await?.into_inner()) }
    });
    let response = response.await?;
    if !response.errors.is_empty() {
        return Err(CommandError {
            exit: ExitReason::Usage,
            ..ExecutionError::job(response.errors.into_iter().map(job_error_from_proto).collect()).into()
        });
    }
    let retry_of = Some(response.retry_of);
    let submitted = SubmittedJob { job: response.job, is_new: response.fresh, estimate: response.estimate, retry_of };
    submitted.announce(args.quiet);
    if !args.watch {
        return submitted.print(args.request.output);
    }
    let waiter = JobWaiter { timeout: None, output: args.request.output, quiet: args.quiet };
    waiter.wait_for(&connection, client, &submitted.job, |error| ExecutionError::from(error).into()).await
}

/// Watches an existing job until it ends.
pub async fn watch(args: WatchArgs) -> Result<ExitReason, CommandError> {
    let connection = resolve_connection(&args.request.connect)?;
    let mut client = connect(&connection).await?;
    let response = client.get_job(v1::GetJobRequest { job: args.job.clone() }).await?.into_inner();
    let job = response.job.map_or(args.job, |job| job.job);
    let waiter = JobWaiter { timeout: args.wait_args.timeout, output: args.request.output, quiet: args.quiet };
    waiter.wait_for(&connection, client, &job, |error| ExecutionError::from(error).into()).await
}

/// Returns a unique idempotency key, so that the job is created only once however often the request is sent.
fn new_idempotency_key() -> String {
    format!("once-{}", ulid::Ulid::new())
}

/// Sends a request, and reconnects and retries after transient errors. The idempotency key makes that safe.
async fn send_with_retries<T, F>(
    connection: &ClusterConnection,
    client: &mut JobClient,
    call: impl Fn(JobClient) -> F,
) -> Result<T, CommandError>
where
    F: Future<Output = Result<T, Status>>,
{
    let start = Instant::now();
    loop {
        let status = match call(client.clone()).await {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        if !is_transient(&status) || start.elapsed() > RETRY_TIMEOUT {
            return Err(status.into());
        }
        eprintln!(
            "lost the connection to the coordinator at {} ({}); retrying with the same idempotency key",
            connection.target.address,
            status.message()
        );
        tokio::time::sleep(RETRY_DELAY).await;
        match connect(connection).await {
            Ok(new_client) => *client = new_client,
            Err(failure) if failure.exit != ExitReason::Unreachable || start.elapsed() > RETRY_TIMEOUT => return Err(failure),
            // The next attempt fails on the old connection and reports the error.
            Err(_) => {}
        }
    }
}

/// A job that the cluster has accepted.
struct SubmittedJob {
    /// The job ID.
    job: String,
    /// False if a job with the same idempotency key already existed.
    is_new: bool,
    estimate: Option<v1::JobEstimate>,
    /// The ID of the job that this one retries.
    retry_of: Option<String>,
}

impl SubmittedJob {
    /// Prints the job ID and the resource estimate to standard error.
    fn announce(&self, quiet: bool) {
        if quiet {
            return;
        }
        match (&self.retry_of, self.is_new) {
            (_, false) => eprintln!("job {} was already submitted with this key", self.job),
            (Some(original_job), true) => eprintln!("job {} is a retry of {original_job}", self.job),
            (None, true) => eprintln!("job {}", self.job),
        }
        if let Some(estimate) = &self.estimate {
            eprintln!("estimate: {}", estimate_text(estimate));
        }
    }

    /// Prints the job ID on standard output. In JSON, `fresh` is true if this request created the job.
    fn print(&self, output: OutputFormat) -> Result<ExitReason, CommandError> {
        match output {
            OutputFormat::Table => print(&self.job),
            OutputFormat::Json => print_json(&json!({
                "job": self.job,
                "fresh": self.is_new,
                "retry_of": self.retry_of,
                "estimate": self.estimate.as_ref().map(estimate_json),
            })),
        }
    }
}

/// Returns a resource estimate as JSON. The key `units` is the number of load units (Parquet row groups).
pub fn estimate_json(estimate: &v1::JobEstimate) -> serde_json::Value {
    json!({
        "rows": estimate.rows,
        "units": estimate.units,
        "shards": estimate.shards,
        "encoded_bytes": estimate.encoded_bytes,
        "workers": estimate.workers,
        "memory_bytes": estimate.memory_bytes,
        "spills": estimate.spills,
    })
}

/// Settings for waiting on a job.
struct JobWaiter {
    timeout: Option<Duration>,
    output: OutputFormat,
    quiet: bool,
}

impl JobWaiter {
    /// Waits until the job ends, the timeout expires or the user detaches with Ctrl-C. Prints the result if the job
    /// ended.
    async fn wait_for(
        self,
        connection: &ClusterConnection,
        client: JobClient,
        job: &str,
        report_error: impl FnOnce(JobError) -> CommandError,
    ) -> Result<ExitReason, CommandError> {
        let progress = if self.quiet { ProgressReporter::quiet() } else { ProgressReporter::stderr() };
        let consequence = format!("the job is still running; reattach with `sheaf jobs watch {job}`");
        let outcome = tokio::select! {
            biased;
            outcome = with_timeout(self.timeout, &consequence, follow(connection, client, job, &progress)) => outcome?,
            () = interrupted() => {
                eprintln!("detached: {consequence}");
                return Ok(ExitReason::Interrupted);
            }
        };
        self.print_job_result(&outcome)?;
        job_exit(outcome, report_error)
    }

    fn print_job_result(&self, outcome: &WatchOutcome) -> Result<(), CommandError> {
        if let Some(result) = &outcome.result {
            print_job_result(self.output, result)?;
        }
        Ok(())
    }
}
