//! Job management: `sheaf jobs list`, `show`, `report`, `logs` and `cancel`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sheaf_proto::v1;
use sheaf_records::exit::Exit;
use sheaf_records::job_result::{JobResult, PhaseTiming};

use super::run::write_report;
use super::submit::estimate_json;
pub use super::submit::watch;
use super::{print, print_json, print_raw, within};
use crate::cli::{CancelArgs, Format, JobsListArgs, LogsArgs, ReportArgs, ShowJobArgs};
use crate::connect::{connect, place};
use crate::embedded::Client;
use crate::failure::{Failure, is_transient};
use crate::render::jobs::{job_card, job_table, log_line};
use crate::render::queries::{question_card, question_json, question_table, stages_json};
use crate::render::{Look, Progress};
use crate::watch::{follow, interrupted, reconnect};

/// Number of log lines remembered for deduplication after a reconnect. The coordinator retains fewer than this.
const REMEMBERED: usize = 20_000;

/// Log levels in order of increasing severity.
const LEVELS: [&str; 5] = ["trace", "debug", "info", "warn", "error"];

/// Lists jobs.
pub async fn list(args: JobsListArgs) -> Result<Exit, Failure> {
    let mut client = connect(&place(&args.ask.connect)?).await?;
    let request = v1::ListJobsRequest {
        state: args.state.unwrap_or_default(),
        namespace: args.namespace.unwrap_or_default(),
        limit: args.limit,
        ended_questions: args.questions,
    };
    let listed = client.list_jobs(request).await?.into_inner();
    let (now_ms, look) = (super::setup::now_ms(), Look::stdout());
    let jobs = || job_table(&listed.jobs, listed.matched, now_ms, &look);
    let questions = || question_table(&listed.questions, now_ms, &look);
    match args.ask.output {
        Format::Json if args.questions => print_json(&listed.questions.iter().map(question_json).collect()),
        Format::Json => print_json(&Value::Array(listed.jobs.iter().map(job_json).collect())),
        Format::Table if args.questions => print(&questions()),
        Format::Table if listed.questions.is_empty() => print(&jobs()),
        Format::Table => print(&format!("{}\n\n{}", jobs().trim_end(), questions())),
    }
}

/// Shows the details of a job or an ad-hoc query.
pub async fn show(args: ShowJobArgs) -> Result<Exit, Failure> {
    let mut client = connect(&place(&args.ask.connect)?).await?;
    let answer = client.get_job(v1::GetJobRequest { job: args.job.clone() }).await?.into_inner();
    if let Some(question) = &answer.question {
        return match args.ask.output {
            Format::Json => print_json(&question_json(question)),
            Format::Table => print(&question_card(question, super::setup::now_ms(), &Look::stdout())),
        };
    }
    let job = job_of(answer, &args.job)?;
    let result = result_of(&job)?;
    let work: Option<Vec<PhaseTiming>> = parsed(&job.work, &job.job)?;
    match args.ask.output {
        Format::Json => {
            let mut value = job_json(&job);
            // A running job reports its stage timings directly. A finished job has them in its result.
            value["work"] = json!(work.or_else(|| result.as_ref()?.work.clone()));
            value["result"] = json!(result);
            print_json(&value)
        }
        Format::Table => print(&job_card(&job, result.as_ref(), super::setup::now_ms(), &Look::stdout())),
    }
}

/// Writes a job's HTML report.
pub async fn report(args: ReportArgs) -> Result<Exit, Failure> {
    let mut client = connect(&place(&args.connect)?).await?;
    let job = get(&mut client, &args.job).await?;
    let Some(result) = result_of(&job)? else {
        return Err(Failure::usage(format!("job {} is {} and has no result yet", job.job, job.state)));
    };
    let file = args.to.unwrap_or_else(|| PathBuf::from(format!("report-{}.html", job.job)));
    write_report(&file, &result, &[])?;
    print(&format!("wrote {}", file.display()))
}

/// Prints a job's log. With `--follow`, it reconnects if the coordinator restarts.
pub async fn logs(args: LogsArgs) -> Result<Exit, Failure> {
    tokio::select! {
        biased;
        () = interrupted() => Ok(Exit::Interrupted),
        printed = print_lines(&args) => printed,
    }
}

async fn print_lines(args: &LogsArgs) -> Result<Exit, Failure> {
    let place = place(&args.connect)?;
    let mut client = connect(&place).await?;
    let job = get(&mut client, &args.job).await?.job;
    let mut printer = Printer::new(args);
    loop {
        let request =
            v1::GetJobLogRequest { job: job.clone(), follow: args.follow, tail: printer.tail(), trace: args.level == "trace" };
        let lost = match attend(&mut client, request, &mut printer).await {
            Ok(true) => return Ok(Exit::Done),
            Ok(false) => "it closed the log stream".to_owned(),
            Err(Gone::Lost(status)) if args.follow => status.message().to_owned(),
            Err(Gone::Lost(status)) => return Err(status.into()),
            Err(Gone::Failed(failure)) => return Err(failure),
        };
        eprintln!("lost the connection to the coordinator at {} ({lost}); reconnecting", place.target.address);
        client = reconnect(&place, &lost).await?;
    }
}

/// The reason why a log stream stopped.
enum Gone {
    /// A transient connection failure.
    Lost(tonic::Status),
    /// A permanent failure that retrying cannot fix.
    Failed(Failure),
}

impl From<tonic::Status> for Gone {
    fn from(status: tonic::Status) -> Self {
        if is_transient(&status) { Gone::Lost(status) } else { Gone::Failed(status.into()) }
    }
}

/// Prints the log lines of one connection. Returns false if the stream closed while the followed job is still active.
async fn attend(client: &mut Client, request: v1::GetJobLogRequest, printer: &mut Printer) -> Result<bool, Gone> {
    let (job, follow) = (request.job.clone(), request.follow);
    let mut lines = client.get_job_log(request).await?.into_inner();
    while let Some(answer) = lines.message().await? {
        printer.print(answer.line.unwrap_or_default()).map_err(Gone::Failed)?;
    }
    if !follow {
        return Ok(true);
    }
    let job = client.get_job(v1::GetJobRequest { job }).await?.into_inner().job.unwrap_or_default();
    Ok(!matches!(job.state.as_str(), "queued" | "running"))
}

/// Prints log lines at or above a minimum level, skipping duplicates.
struct Printer {
    least: usize,
    output: Format,
    tail: u32,
    said: BTreeSet<(u64, String)>,
}

impl Printer {
    fn new(args: &LogsArgs) -> Self {
        let least = LEVELS.iter().position(|level| *level == args.level).unwrap_or(0);
        Self { least, output: args.output, tail: args.tail, said: BTreeSet::new() }
    }

    /// Returns the number of recent lines to request. After a reconnect it is 0 (all), so that no line is missed.
    fn tail(&self) -> u32 {
        if self.said.is_empty() { self.tail } else { 0 }
    }

    fn print(&mut self, line: v1::LogLine) -> Result<(), Failure> {
        // After a reconnect the whole log is sent again. Skip the lines that `--tail` excluded the first time.
        let early = self.tail > 0 && self.said.first().is_some_and(|(first, _)| line.time_ms < *first);
        if early || !self.said.insert((line.time_ms, line.text.clone())) {
            return Ok(());
        }
        if self.said.len() > REMEMBERED {
            self.said.pop_first();
        }
        if LEVELS.iter().position(|level| *level == line.level).is_none_or(|level| level >= self.least) {
            match self.output {
                Format::Json => print_raw(&line_json(&line).to_string())?,
                Format::Table => print(&log_line(&line))?,
            };
        }
        Ok(())
    }
}

/// Cancels a job or an ad-hoc query.
pub async fn cancel(args: CancelArgs) -> Result<Exit, Failure> {
    let place = place(&args.ask.connect)?;
    let mut client = connect(&place).await?;
    let answer = client.cancel_job(v1::CancelJobRequest { job: args.job.clone() }).await?.into_inner();
    let (job, was) = (answer.job, answer.state);
    let over = !matches!(was.as_str(), "queued" | "running");
    let kind = if answer.question { "query" } else { "job" };
    let now = if !over && answer.question {
        "cancelled".to_owned()
    } else if !over && args.wait {
        let goes_on = format!("job {job} is still being cancelled");
        within(args.patience.timeout, &goes_on, follow(&place, client.clone(), &job, &Progress::quiet())).await?;
        get(&mut connect(&place).await?, &job).await?.state
    } else {
        was.clone()
    };
    match args.ask.output {
        Format::Json => print_json(&json!({"job": job, "was": was, "state": now, "cancelling": !over})),
        Format::Table if over => print(&format!("{kind} {job} has already ended ({was})")),
        Format::Table if args.wait || answer.question => print(&format!("{kind} {job}: {now}")),
        Format::Table => print(&format!("job {job} is being cancelled")),
    }
}

async fn get(client: &mut Client, job: &str) -> Result<v1::JobSummary, Failure> {
    let answer = client.get_job(v1::GetJobRequest { job: job.to_owned() }).await?.into_inner();
    job_of(answer, job)
}

fn job_of(answer: v1::GetJobResponse, job: &str) -> Result<v1::JobSummary, Failure> {
    if answer.question.is_some() {
        return Err(Failure::usage(format!("{job} is an ad-hoc query, not a job; queries can only be shown or cancelled")));
    }
    answer.job.ok_or_else(|| Failure::new(Exit::Failed, format!("the coordinator returned no information for job {job}")))
}

fn result_of(job: &v1::JobSummary) -> Result<Option<JobResult>, Failure> {
    parsed(&job.result, &job.job)
}

/// Parses a JSON field of a job summary. Returns `None` for an empty string.
fn parsed<T: DeserializeOwned>(text: &str, job: &str) -> Result<Option<T>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let value = serde_json::from_str(text);
    value.map(Some).map_err(|e| Failure::new(Exit::Failed, format!("failed to parse the coordinator's response for job {job}: {e}")))
}

/// Returns a job summary as JSON.
pub fn job_json(job: &v1::JobSummary) -> Value {
    let time = |ms: u64| if ms == 0 { Value::Null } else { json!(ms) };
    let text = |text: &str| if text.is_empty() { Value::Null } else { json!(text) };
    json!({
        "job": job.job,
        "name": job.name,
        "namespace": job.namespace,
        "priority": job.priority,
        "state": job.state,
        "phase": text(&job.phase),
        "waiting": text(&job.waiting),
        "progress": job.progress.as_ref().map(progress_json),
        "submitted_ms": job.submitted_ms,
        "started_ms": time(job.started_ms),
        "ended_ms": time(job.ended_ms),
        "deadline_ms": time(job.deadline_ms),
        "cancel_requested": job.cancel_requested,
        "restarts": job.restarts,
        "retry_of": text(&job.retry_of),
        "error": text(&job.error),
        "error_kind": text(kind_name(job.error_kind())),
        "phases": job.phases.iter().map(phase_json).collect::<Vec<_>>(),
        "stages": stages_json(&job.stages),
        "estimate": job.estimate.as_ref().map(estimate_json),
    })
}

fn progress_json(p: &v1::JobProgress) -> Value {
    json!({
        "done": p.done,
        "total": p.total,
        "rows": p.rows,
        "rows_per_second": p.rows_per_second,
        "step": p.step,
        "loss": p.loss,
        "workers": p.workers,
    })
}

fn phase_json(phase: &v1::PhaseSummary) -> Value {
    let ended = (phase.ended_ms > 0).then_some(phase.ended_ms);
    let seconds = ended.map(|ended| ended.saturating_sub(phase.started_ms) as f64 / 1e3);
    json!({"phase": phase.phase, "started_ms": phase.started_ms, "ended_ms": ended, "seconds": seconds})
}

fn line_json(line: &v1::LogLine) -> Value {
    json!({
        "time_ms": line.time_ms,
        "level": line.level,
        "phase": if line.phase.is_empty() { Value::Null } else { json!(line.phase) },
        "step": line.step,
        "worker": line.worker,
        "text": line.text,
    })
}

/// Returns the JSON name of a failure kind.
fn kind_name(kind: v1::FailKind) -> &'static str {
    match kind {
        v1::FailKind::Unspecified => "",
        v1::FailKind::Job => "job",
        v1::FailKind::Data => "data",
        v1::FailKind::Limit => "limit",
        v1::FailKind::Deadline => "deadline",
        v1::FailKind::Internal => "internal",
    }
}
