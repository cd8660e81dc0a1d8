//! A point-in-time snapshot of a cluster's jobs, queries and workers, fetched from the coordinator.

use serde::{Serialize, Serializer};
use sheaf_proto::v1;

use crate::embedded::JobClient;
use crate::render::queries::{query_json, stages_json, submitter_name};

/// Maximum number of jobs to request. Unfinished jobs come first, then the newest.
const MAX_JOBS: u32 = 200;

/// Maximum number of finished jobs that are shown.
const MAX_FINISHED_JOBS: usize = 20;

/// Number of log lines that are fetched for the selected job.
const LOG_TAIL_LINES: u32 = 100;

/// The state of a cluster at one moment. `sheaf top --once -o json` prints it.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ClusterSnapshot {
    /// The coordinator's address.
    pub address: String,
    /// The coordinator's version.
    pub version: String,
    /// The coordinator's Raft term.
    pub term: u64,
    /// The location of the store, the directory or object store prefix that holds models and job files.
    pub store: String,
    /// The jobs, with running jobs first.
    pub jobs: Vec<JobRow>,
    /// The number of queued jobs.
    pub queued_jobs: u64,
    /// The number of running jobs.
    pub running_jobs: u64,
    /// The workers, ordered by number.
    pub workers: Vec<WorkerRow>,
    /// The latest log lines of the selected job.
    pub log: Vec<LogRow>,
    /// The running ad-hoc queries, newest first. The JSON key and the gRPC API call them questions, for compatibility.
    #[serde(serialize_with = "serialize_queries")]
    #[serde(rename = "questions")]
    pub queries: Vec<v1::QuestionSummary>,
    /// The time of the snapshot, in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub now_ms: u64,
}

impl ClusterSnapshot {
    /// Returns the rows of the jobs table: running jobs, then ad-hoc queries, then the other jobs.
    pub fn job_table_rows(&self) -> Vec<JobRow> {
        let (running, rest) = self.jobs.split_at(self.jobs.iter().take_while(|job| job.state == "running").count());
        running.iter().cloned().chain(self.queries.iter().map(query_row)).chain(rest.iter().cloned()).collect()
    }

    /// Returns the ad-hoc query with this ID.
    pub fn find_query(&self, id: &str) -> Option<&v1::QuestionSummary> {
        self.queries.iter().find(|query| query.question == id)
    }

    /// Returns the number of lines that are needed to show every query with all of its stages.
    pub fn query_line_count(&self) -> usize {
        let job_stage_counts = self.jobs.iter().map(|job| job.stages.len()).filter(|stages| *stages > 0);
        // Each query needs a title line in addition to its stages.
        job_stage_counts.chain(self.queries.iter().map(|query| query.stages.len())).map(|stages| stages + 1).sum()
    }
}

/// A row of the jobs table.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct JobRow {
    /// The job's ID.
    pub job: String,
    /// The job's name.
    pub name: String,
    /// The namespace whose share of the cluster the job counts against.
    pub namespace: String,
    /// Within a namespace, jobs with a higher priority run first.
    pub priority: i32,
    /// `queued`, `running`, `succeeded`, `failed` or `cancelled`.
    pub state: String,
    /// The current phase.
    pub phase: String,
    /// The number of completed shards in the current step.
    pub done: u64,
    /// The total number of shards in the current step.
    pub total: u64,
    /// The average throughput of the current phase.
    pub rows_per_second: f64,
    /// The number of completed training steps.
    pub step: Option<u64>,
    /// The loss after the last step.
    pub loss: Option<f64>,
    /// The reason why the job is waiting, or its error.
    #[serde(rename = "note")]
    pub status_message: String,
    /// The stages of the job's running query.
    #[serde(serialize_with = "write_stages")]
    pub stages: Vec<v1::QueryStage>,
}

/// A row of the workers table.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct WorkerRow {
    /// The worker's number.
    pub worker: u64,
    /// The worker's display name.
    pub name: String,
    /// `preparing`, `ready` or `draining`.
    pub state: String,
    /// The number of compute threads.
    pub threads: u32,
    /// The memory budget for cached shards.
    pub memory_bytes: u64,
    /// The size of the encoded shards in memory.
    pub cache_bytes: u64,
    /// The size of the encoded shards that were spilled to disk.
    pub spilled_bytes: u64,
    /// The number of assigned shards that are still outstanding. The JSON key is kept for compatibility.
    #[serde(rename = "owed_shards")]
    pub assigned_shards: u64,
    /// The number of running query tasks.
    pub query_tasks: u32,
    /// The throughput over the last few seconds.
    pub rows_per_second: f64,
    /// The time per activity since the worker joined. The JSON key is kept for compatibility.
    #[serde(rename = "spent")]
    pub activity_times: ActivityTimes,
    /// The reason why the worker was last excluded from scheduling, or an empty string. The JSON key is kept for
    /// compatibility.
    #[serde(rename = "trouble")]
    pub exclusion_reason: String,
}

/// The time that a worker spent on each activity, in nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct ActivityTimes {
    /// Reading and encoding shards.
    pub read_ns: u64,
    /// Computing partial results.
    pub compute_ns: u64,
    /// Merging partial results.
    pub merge_ns: u64,
    /// Waiting within steps.
    pub wait_ns: u64,
}

impl ActivityTimes {
    /// Returns the times in the order read, compute, merge, wait.
    pub fn to_array(&self) -> [u64; 4] {
        [self.read_ns, self.compute_ns, self.merge_ns, self.wait_ns]
    }

    /// Returns the time spent since `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            read_ns: self.read_ns.saturating_sub(earlier.read_ns),
            compute_ns: self.compute_ns.saturating_sub(earlier.compute_ns),
            merge_ns: self.merge_ns.saturating_sub(earlier.merge_ns),
            wait_ns: self.wait_ns.saturating_sub(earlier.wait_ns),
        }
    }
}

/// A line of a job's log.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct LogRow {
    /// Milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// `debug`, `info`, `warn` or `error`.
    pub level: String,
    /// The phase in which the line was logged.
    pub phase: String,
    /// The message.
    pub text: String,
}

/// Fetches a snapshot of the cluster, with the log of the `selected` job or else of the first job.
pub async fn fetch_snapshot(
    client: &mut JobClient,
    address: &str,
    selected: Option<&str>,
) -> Result<ClusterSnapshot, tonic::Status> {
    let cluster = client.get_cluster(v1::GetClusterRequest {}).await?.into_inner();
    let response = client.list_jobs(v1::ListJobsRequest { limit: MAX_JOBS, ..Default::default() }).await?.into_inner();
    let jobs = job_rows(response.jobs);
    let log_job = selected.filter(|id| jobs.iter().any(|job| job.job == *id)).or(jobs.first().map(|job| job.job.as_str()));
    let log = match log_job {
        Some(job) => fetch_log_tail(client, job).await?,
        None => Vec::new(),
    };
    Ok(ClusterSnapshot {
        address: address.to_owned(),
        version: cluster.version,
        term: cluster.term,
        store: cluster.store,
        jobs,
        queued_jobs: cluster.queued_jobs,
        running_jobs: cluster.running_jobs,
        workers: cluster.workers.into_iter().map(worker_row).collect(),
        log,
        queries: response.questions,
        now_ms: chrono::Utc::now().timestamp_millis().unsigned_abs(),
    })
}

async fn fetch_log_tail(client: &mut JobClient, job: &str) -> Result<Vec<LogRow>, tonic::Status> {
    let request = v1::GetJobLogRequest { job: job.to_owned(), follow: false, tail: LOG_TAIL_LINES, trace: false };
    let mut stream = client.get_job_log(request).await?.into_inner();
    let mut rows = Vec::new();
    while let Some(response) = stream.message().await? {
        if let Some(line) = response.line {
            rows.push(LogRow { time_ms: line.time_ms, level: line.level, phase: line.phase, text: line.text });
        }
    }
    Ok(rows)
}

/// Orders jobs as running, queued and finished, each newest first, and limits the number of finished jobs.
fn job_rows(jobs: Vec<v1::JobSummary>) -> Vec<JobRow> {
    let rank = |state: &str| match state {
        "running" => 0,
        "queued" => 1,
        _ => 2,
    };
    let mut jobs: Vec<JobRow> = jobs.into_iter().map(job_row).collect();
    jobs.sort_by_key(|job| rank(&job.state));
    let unfinished = jobs.iter().filter(|job| rank(&job.state) < 2).count();
    jobs.truncate(unfinished + MAX_FINISHED_JOBS);
    jobs
}

fn job_row(job: v1::JobSummary) -> JobRow {
    let progress = job.progress.unwrap_or_default();
    let status_message = if job.waiting.is_empty() { job.error } else { job.waiting };
    JobRow {
        job: job.job,
        name: job.name,
        namespace: job.namespace,
        priority: job.priority,
        state: job.state,
        phase: job.phase,
        done: progress.done,
        total: progress.total,
        rows_per_second: progress.rows_per_second,
        step: progress.step,
        loss: progress.loss,
        status_message,
        stages: job.stages,
    }
}

fn worker_row(worker: v1::WorkerSummary) -> WorkerRow {
    WorkerRow {
        worker: worker.worker,
        name: worker.name,
        state: worker.state,
        threads: worker.threads,
        memory_bytes: worker.memory_bytes,
        cache_bytes: worker.cache_bytes,
        spilled_bytes: worker.spilled_bytes,
        assigned_shards: worker.owed_shards,
        query_tasks: worker.query_tasks,
        exclusion_reason: worker.trouble,
        rows_per_second: worker.rows_per_second,
        activity_times: ActivityTimes {
            read_ns: worker.read_ns,
            compute_ns: worker.compute_ns,
            merge_ns: worker.merge_ns,
            wait_ns: worker.wait_ns,
        },
    }
}

/// Converts an ad-hoc query to a row of the jobs table.
fn query_row(query: &v1::QuestionSummary) -> JobRow {
    JobRow {
        job: query.question.clone(),
        name: submitter_name(query),
        state: query.state.clone(),
        phase: "sql".to_owned(),
        done: query.stages.iter().map(|stage| u64::from(stage.tasks_done)).sum(),
        total: query.stages.iter().map(|stage| u64::from(stage.tasks)).sum(),
        status_message: query.waiting.clone(),
        stages: query.stages.clone(),
        ..JobRow::default()
    }
}

/// Serializes ad-hoc queries in the JSON format of `sheaf jobs`.
fn serialize_queries<S: Serializer>(queries: &[v1::QuestionSummary], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(queries.iter().map(query_json))
}

/// Serializes query stages in the JSON format of `sheaf jobs`.
fn write_stages<S: Serializer>(stages: &[v1::QueryStage], serializer: S) -> Result<S::Ok, S::Error> {
    stages_json(stages).serialize(serializer)
}
