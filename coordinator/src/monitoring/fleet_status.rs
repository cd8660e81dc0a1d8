//! Fleet status: what services and job drivers share with the task that meters and scales the workers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sheaf_cluster_providers::WorkerPool;
use sheaf_cluster_scheduler::autoscale::WorkloadDemand;
use sheaf_cluster_scheduler::capabilities::format_pool;
use sheaf_cluster_scheduler::id::{JobId, Millis, WorkerId};
use sheaf_cluster_scheduler::usage::WorkerUsage;
use sheaf_proto::v1;
use tokio::sync::{mpsc, oneshot};

use crate::clock::now;
use crate::monitoring::program_usage::ProgramAction;

/// The prefix of the usage accounts of jobs.
pub const JOB_ACCOUNT_PREFIX: &str = "job/";

/// The number of a failed machine's log lines that waiting work shows.
const QUOTED_LOG_LINES: usize = 6;

/// Returns the name of a job's usage account.
pub fn job_account(job: &JobId) -> String {
    format!("{JOB_ACCOUNT_PREFIX}{job}")
}

/// Returns the name of a namespace's usage account for a month.
pub fn namespace_account(month: &str, namespace: &str) -> String {
    format!("namespace/{month}/{namespace}")
}

/// Returns the name of the account for a month's idle time.
pub fn idle_account(month: &str) -> String {
    format!("idle/{month}")
}

/// Returns the calendar month in UTC, such as `2026-03`.
pub fn format_month(time: Millis) -> String {
    chrono::DateTime::from_timestamp_millis(time.0 as i64).unwrap_or_default().format("%Y-%m").to_string()
}

/// Converts an amount of usage to protobuf.
pub fn usage_to_proto(usage: &WorkerUsage) -> v1::WorkerUsage {
    v1::WorkerUsage { worker_seconds: usage.worker_seconds, cost: usage.cost }
}

/// Removes the log of a worker that has joined, which can name the jobs and files of any namespace.
pub fn hide_private_log(launch: &mut v1::LaunchSummary) {
    if launch.joined_ms.is_some() {
        launch.log_tail.clear();
    }
}

/// Returns the end of a launch's log as a clause that any user may see, or nothing.
pub fn quote_log(launch: &v1::LaunchSummary) -> String {
    let lines: Vec<&str> = launch.log_tail.lines().map(str::trim).collect();
    match (lines.len(), launch.joined_ms) {
        (0, _) => String::new(),
        (_, Some(_)) => "; `sheaf cluster status` shows its last output to administrators".to_owned(),
        (count, None) => format!("; its last output: {}", lines[count.saturating_sub(QUOTED_LOG_LINES)..].join(" | ")),
    }
}

/// Returns the status of a whole cluster from those of its pools.
pub fn combine_pools(pools: &BTreeMap<String, v1::AutoscalerStatus>) -> v1::AutoscalerStatus {
    let mut total = v1::AutoscalerStatus::default();
    let mut problems = Vec::new();
    for (name, pool) in pools {
        total.provider.clone_from(&pool.provider);
        total.min_workers = total.min_workers.saturating_add(pool.min_workers);
        total.max_workers = total.max_workers.saturating_add(pool.max_workers);
        total.desired_workers += pool.desired_workers;
        total.starting_workers += pool.starting_workers;
        total.outdated_workers += pool.outdated_workers;
        total.workers_awaiting_replacement += pool.workers_awaiting_replacement;
        total.launch_failures += pool.launch_failures;
        if total.failed_launch.is_none() {
            total.failed_launch.clone_from(&pool.failed_launch);
        }
        if !pool.problem.is_empty() {
            let prefix = if pools.len() > 1 { format!("pool {}: ", format_pool(name)) } else { String::new() };
            problems.push(format!("{prefix}{}", pool.problem));
        }
        // A launch's log is private, and is hidden only in the total.
        total.pools.push(v1::AutoscalerStatus { pool: name.clone(), failed_launch: None, ..pool.clone() });
    }
    total.problem = problems.join("; ");
    total
}

/// A message from a job's driver.
pub enum FleetMessage {
    /// The job has started, with the demand that its size suggests.
    JobStarted { job: JobId, namespace: String, origin: Option<ProgramAction>, demand: WorkloadDemand },
    /// The job needs no more workers. The reply follows once its usage is in the log.
    JobEnding { job: JobId, reply: oneshot::Sender<()> },
}

/// A job that waits for its first workers until this is dropped.
pub struct HeldJob {
    pub pool: String,
    pub demand: WorkloadDemand,
    pub since: Millis,
    _release: oneshot::Sender<()>,
}

/// The state that the fleet task publishes.
#[derive(Default)]
pub struct FleetStatus {
    /// The usage by account, including what is not in the log yet.
    pub accounts: BTreeMap<String, WorkerUsage>,
    /// The status of all pools together.
    pub autoscaler: Option<v1::AutoscalerStatus>,
    pub pools: BTreeMap<String, v1::AutoscalerStatus>,
    /// The pools of the running jobs that are not in the default pool.
    pub job_pools: BTreeMap<JobId, String>,
    pub held_jobs: BTreeMap<JobId, HeldJob>,
    pub launches: Vec<v1::LaunchSummary>,
    /// The outdated launches whose workers could fail a job or change its result, and so may not join.
    pub incompatible_launches: BTreeSet<String>,
    /// The jobs that launched workers cannot run, for which none are launched or kept, by pool.
    pub unsuitable_jobs: BTreeMap<String, BTreeSet<JobId>>,
    /// The names of the workers that operators have drained since the last sample.
    pub drained_workers: Vec<String>,
    /// Whether no worker was connected at the last sample.
    pub lacks_workers: bool,
    pub samples: VecDeque<v1::LoadSample>,
    pub departures: VecDeque<v1::WorkerDeparture>,
    /// The reservations that were made or held since the last sample.
    reservations: Vec<Arc<()>>,
    /// The namespaces and workers of the previews that ran since the last sample.
    previews: Vec<Arc<(String, WorkerId)>>,
}

/// A handle to the fleet task. It is cheap to clone.
#[derive(Clone)]
pub struct FleetHandle {
    status: Arc<Mutex<FleetStatus>>,
    messages: mpsc::UnboundedSender<FleetMessage>,
    /// The pools of the cluster file. The default pool has the empty name.
    pub pools: Arc<BTreeMap<String, WorkerPool>>,
    /// The time that a launched worker of the default pool may take to join, if the cluster launches any.
    pub join_timeout: Option<Duration>,
    /// Whether workers have a price, which budgets need.
    pub has_price: bool,
    /// Whether a spent budget also stops running work.
    pub has_hard_budgets: bool,
    /// The highest cost of all workers in a month.
    pub spending_limit: Option<f64>,
}

impl FleetHandle {
    /// Creates the handle, and the inbox of the fleet task. `pools` is empty for a cluster of fixed size.
    pub fn new(
        pools: BTreeMap<String, WorkerPool>,
        has_price: bool,
        has_hard_budgets: bool,
    ) -> (Self, mpsc::UnboundedReceiver<FleetMessage>) {
        let (messages, inbox) = mpsc::unbounded_channel();
        let pool = pools.get("");
        let join_timeout = pool.map(|pool| pool.join_timeout);
        let spending_limit = pool.and_then(|pool| pool.monthly_spending_limit);
        (
            Self {
                status: Arc::default(),
                messages,
                pools: Arc::new(pools),
                join_timeout,
                has_price,
                has_hard_budgets,
                spending_limit,
            },
            inbox,
        )
    }

    pub fn lock(&self) -> MutexGuard<'_, FleetStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the pool of a running job.
    pub fn find_pool(&self, job: &JobId) -> String {
        self.lock().job_pools.get(job).cloned().unwrap_or_default()
    }

    pub fn find_usage(&self, account: &str) -> Option<v1::WorkerUsage> {
        self.lock().accounts.get(account).map(usage_to_proto)
    }

    /// Returns the cost of a namespace in this month.
    pub fn find_monthly_cost(&self, namespace: &str) -> f64 {
        self.find_usage(&namespace_account(&format_month(now()), namespace)).and_then(|usage| usage.cost).unwrap_or(0.0)
    }

    /// Returns the cost of all workers in this month.
    pub fn sum_monthly_cost(&self) -> f64 {
        let month = format_month(now());
        let prefix = namespace_account(&month, "");
        let status = self.lock();
        let idle = status.accounts.get(&idle_account(&month)).and_then(|usage| usage.cost).unwrap_or(0.0);
        let namespaces = status.accounts.range(prefix.clone()..).take_while(|(account, _)| account.starts_with(&prefix));
        idle + namespaces.filter_map(|(_, usage)| usage.cost).sum::<f64>()
    }

    /// Returns the refusal of all work, if the cluster has reached its spending limit.
    pub fn describe_spending_limit(&self) -> Option<String> {
        (self.spending_limit? <= self.sum_monthly_cost()).then(|| {
            format!(
                "the cluster has reached its spending limit for {}; ask its operator to raise `workers.monthly_spending_limit`",
                format_month(now())
            )
        })
    }

    /// Returns the autoscaler's status for a caller with or without a role in all namespaces.
    pub fn describe_autoscaler(&self, can_view_all: bool) -> Option<v1::AutoscalerStatus> {
        let mut status = self.lock().autoscaler.clone()?;
        if can_view_all {
            status.monthly_spending_limit = self.spending_limit;
            status.monthly_spending = self.has_price.then(|| self.sum_monthly_cost());
        } else if let Some(launch) = &mut status.failed_launch {
            hide_private_log(launch);
        }
        Some(status)
    }

    /// Announces a job. If its pool is elastic, it then waits until the autoscaler lets it begin.
    pub async fn start_job(&self, job: JobId, namespace: String, origin: Option<ProgramAction>, demand: WorkloadDemand) {
        let (release, released) = oneshot::channel();
        let pool = self.find_pool(&job);
        if self.pools.contains_key(&pool) {
            self.lock().held_jobs.insert(job.clone(), HeldJob { pool, demand, since: now(), _release: release });
        } else {
            drop(release);
        }
        // The inbox is closed only once the term has ended.
        let _ = self.messages.send(FleetMessage::JobStarted { job, namespace, origin, demand });
        let _ = released.await;
    }

    /// Waits until a job's usage is complete and in the log, or the term has ended.
    pub async fn end_job(&self, job: &JobId) {
        self.lock().held_jobs.remove(job);
        let (reply, done) = oneshot::channel();
        let _ = self.messages.send(FleetMessage::JobEnding { job: job.clone(), reply });
        let _ = done.await;
        self.lock().job_pools.remove(job);
    }

    /// Asks for a worker for work outside jobs and queries. No worker is drained while the result is held.
    pub fn reserve_worker(&self) -> Arc<()> {
        let reservation = Arc::new(());
        self.lock().reservations.push(Arc::clone(&reservation));
        reservation
    }

    /// Returns whether a reservation was held at any time since the last call.
    pub fn poll_reservations(&self) -> bool {
        let mut status = self.lock();
        let was_reserved = !status.reservations.is_empty();
        status.reservations.retain(|reservation| Arc::strong_count(reservation) > 1);
        was_reserved
    }

    /// Charges a namespace for a worker while the result is held.
    pub fn meter_preview(&self, namespace: &str, worker: WorkerId) -> Arc<(String, WorkerId)> {
        let preview = Arc::new((namespace.to_owned(), worker));
        self.lock().previews.push(Arc::clone(&preview));
        preview
    }

    /// Returns the previews that ran at any time since the last call.
    pub fn poll_previews(&self) -> Vec<(String, WorkerId)> {
        let mut status = self.lock();
        let previews = status.previews.iter().map(|preview| preview.as_ref().clone()).collect();
        status.previews.retain(|preview| Arc::strong_count(preview) > 1);
        previews
    }

    /// Returns whether launches of the default pool have failed, and none is under way.
    pub fn is_blocked(&self) -> bool {
        self.lock().pools.get("").is_some_and(|status| status.starting_workers == 0 && !status.problem.is_empty())
    }

    /// Returns what the autoscaler is doing for work that has no worker in its pool, if anything.
    pub fn describe_wait(&self, pool: &str) -> Option<String> {
        if let Some(refusal) = self.describe_spending_limit() {
            return Some(format!("waits for a worker, but {refusal}"));
        }
        let status = self.lock().pools.get(pool)?.clone();
        let place = if pool.is_empty() { String::new() } else { format!(" in the pool {pool}") };
        let log = status.failed_launch.as_ref().map(quote_log).unwrap_or_default();
        match (status.starting_workers, status.problem.as_str()) {
            (0, "") => None,
            (1, "") => Some(format!("waits for a launch: 1 worker is starting{place}")),
            (count, "") => Some(format!("waits for a launch: {count} workers are starting{place}")),
            (_, problem) => Some(format!("waits for the {} provider to start a worker{place}: {problem}{log}", status.provider)),
        }
    }
}
