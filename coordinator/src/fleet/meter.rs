//! Usage meter: adds each interval's worker time to the accounts of jobs, programs, namespaces and idle time.
//!
//! The accounts are totals in the Raft log, so writing them twice is harmless. A new leader counts the time of launched
//! machines since the last write as idle.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster_scheduler::autoscale::ORPHAN_TIMEOUT;
use sheaf_cluster_scheduler::id::{JobId, Millis, WorkerId};
use sheaf_cluster_scheduler::usage::{MeteredMachine, TRIAL_NAMESPACE, WorkerUsage, divide_usage};
use sheaf_errors::ExecutionError;
use sheaf_proto::v1;

use super::workloads::ActiveWorkload;
use super::{commit, encode_change};
use crate::background_tasks::key_value::scan_prefix;
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::monitoring::fleet_status::{JOB_ACCOUNT_PREFIX, format_month, idle_account, job_account, namespace_account};
use crate::monitoring::program_usage::is_expired;
use crate::replicated_state::ReplicatedJobs;

const ACCOUNT_PREFIX: &str = "usage/account/";

/// The key of the time up to which the accounts in the log are complete.
const METERED_UNTIL_KEY: &str = "usage/until";

/// The longest time for which usage is only in the leader's memory.
const SAVE_INTERVAL: Millis = Millis(10_000);

/// The time after the end of a month for which its usage by program is kept.
const PROGRAM_RETENTION: Millis = Millis(90 * 86_400_000);

pub(super) struct UsageMeter {
    worker_price: Option<f64>,
    metered_until: Millis,
    last_periodic_save: Millis,
    /// The accounts that differ from the log.
    changed: BTreeSet<String>,
}

impl UsageMeter {
    pub async fn load(context: &CoordinatorContext, worker_price: Option<f64>) -> Result<Self, ExecutionError> {
        let accounts = scan_prefix(context, ACCOUNT_PREFIX).await?;
        context.fleet.lock().accounts = accounts;
        let saved_until = scan_prefix::<Millis>(context, METERED_UNTIL_KEY).await?.into_values().next().unwrap_or_default();
        // However long there was no leader, launched machines have not outlived the last one by more than this.
        let metered_until = saved_until.max(now().since(ORPHAN_TIMEOUT));
        Ok(Self { worker_price, metered_until, last_periodic_save: now(), changed: BTreeSet::new() })
    }

    /// Accounts for the time up to `now` of the `launched` machines and the other workers, and updates the time that
    /// each job has used.
    pub fn charge(
        &mut self,
        context: &CoordinatorContext,
        mut launched: BTreeMap<String, MeteredMachine>,
        workers: &[v1::WorkerSummary],
        workloads: &mut [ActiveWorkload],
        now: Millis,
    ) {
        // A query in a pager pays for the launched workers that run only because of it.
        let launched_workers = workers.iter().filter(|worker| launched.contains_key(&worker.name));
        let mut unused: BTreeSet<WorkerId> = launched_workers.map(|worker| WorkerId(worker.worker)).collect();
        unused.retain(|worker| !workloads.iter().any(|workload| workload.workers.contains(worker)));
        for workload in workloads.iter_mut().filter(|workload| workload.waits_for_client) {
            workload.workers.extend(workload.pinned.intersection(&unused));
        }

        let mut machines = Vec::new();
        for worker in workers {
            let fixed = MeteredMachine { worker: None, since: Millis(worker.joined_ms), price_per_hour: self.worker_price };
            let machine = launched.remove(&worker.name).unwrap_or(fixed);
            machines.push(MeteredMachine { worker: Some(WorkerId(worker.worker)), ..machine });
        }
        machines.extend(launched.into_values());
        let mut charged: Vec<_> = workloads.iter_mut().filter(|workload| workload.namespace != TRIAL_NAMESPACE).collect();
        let consumers: Vec<_> = charged.iter().map(|workload| &workload.workers).collect();
        let (shares, idle) = divide_usage(&machines, &consumers, self.metered_until..now);
        self.metered_until = self.metered_until.max(now);

        let month = format_month(now);
        let mut status = context.fleet.lock();
        self.add(&mut status.accounts, idle_account(&month), idle);
        for (workload, share) in charged.iter_mut().zip(shares) {
            self.add(&mut status.accounts, namespace_account(&month, &workload.namespace), share);
            if let Some(origin) = &workload.origin {
                let account = origin.choose_account(&status.accounts, &month, &workload.namespace);
                self.add(&mut status.accounts, account, share);
            }
            if let Some(account) = workload.job.as_ref().map(job_account) {
                self.add(&mut status.accounts, account.clone(), share);
                workload.demand.used_worker_seconds = status.accounts.get(&account).map_or(0.0, |total| total.worker_seconds);
            }
        }
    }

    fn add(&mut self, accounts: &mut BTreeMap<String, WorkerUsage>, account: String, usage: WorkerUsage) {
        if usage.worker_seconds > 0.0 {
            *accounts.entry(account.clone()).or_default() += usage;
            self.changed.insert(account);
        }
    }

    /// Writes the changed accounts to the log, unless that ends with the process anyway.
    pub async fn save(&mut self, context: &CoordinatorContext) {
        let changed = std::mem::take(&mut self.changed);
        if changed.is_empty() || !context.is_durable {
            return;
        }
        // The time comes first, so that a failover between two entries cannot count an interval twice.
        let mut changes = vec![encode_change(METERED_UNTIL_KEY.to_owned(), Some(self.metered_until))];
        for account in changed {
            changes.push(encode_change(format!("{ACCOUNT_PREFIX}{account}"), context.fleet.lock().accounts.get(&account)));
        }
        commit(context, changes).await;
    }

    /// Saves the accounts if that is due, and removes those of old programs and of jobs that the log no longer lists.
    pub async fn save_periodically(&mut self, context: &CoordinatorContext) {
        if self.changed.is_empty() || now().since(self.last_periodic_save) < SAVE_INTERVAL {
            return;
        }
        self.last_periodic_save = now();
        let mut accounts: Vec<String> = context.fleet.lock().accounts.keys().cloned().collect();
        let first_month = format_month(now().since(PROGRAM_RETENTION));
        let find_evicted = move |jobs: &ReplicatedJobs| {
            let is_evicted = |job: &str| !jobs.0.jobs.contains_key(&JobId::from(job));
            accounts.retain(|account| {
                is_expired(account, &first_month) || account.strip_prefix(JOB_ACCOUNT_PREFIX).is_some_and(is_evicted)
            });
            accounts
        };
        // The read fails only if the term has ended.
        let Ok(evicted) = context.log.read_under_lease(find_evicted).await else { return };
        for account in evicted {
            context.fleet.lock().accounts.remove(&account);
            self.changed.insert(account);
        }
        self.save(context).await;
    }
}
