//! Budget watch: exports the spending, marks the work of namespaces beyond their budget, and stops it if budgets are hard.

use std::collections::BTreeMap;
use std::time::Instant;

use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_errors::DiagnosticCode;
use tracing::{debug, warn};

use super::workloads::ActiveWorkload;
use crate::access;
use crate::context::CoordinatorContext;
use crate::event_loop::LoopInput;
use crate::tenancy::{SPENDING_CHECK_INTERVAL, describe_spent_budget};

#[derive(Default)]
pub(super) struct BudgetWatch {
    last_check: Option<Instant>,
    /// The namespaces that have a budget, each with the refusal of its work if that is spent.
    refusals: BTreeMap<String, Option<String>>,
}

impl BudgetWatch {
    pub async fn apply(&mut self, context: &CoordinatorContext, workloads: &mut [ActiveWorkload]) {
        // A job is stopped only by a budget that has just been read, because it may have been raised.
        let is_fresh = self.last_check.is_none_or(|time| time.elapsed() >= SPENDING_CHECK_INTERVAL) && self.check(context).await;
        for workload in workloads {
            let Some(Some(refusal)) = self.refusals.get(&workload.namespace) else { continue };
            workload.demand.is_over_budget = true;
            // No worker is launched beyond the budget, so a gang that lacks one would keep the others idle.
            let is_stuck = workload.gang_slots.is_some_and(|slots| slots.total < slots.needed)
                && workload.pool.as_ref().is_some_and(|pool| context.fleet.pools.contains_key(pool));
            if let Some(job) = workload.job.clone().filter(|_| is_fresh && (context.fleet.has_hard_budgets || is_stuck)) {
                let message = format!("the job was stopped, because {refusal}");
                context.events.send(LoopInput::Event(SchedulerEvent::LimitReached { job, message }));
            }
        }
    }

    /// Compares the budgets with the accounts. Returns false if they cannot be read.
    async fn check(&mut self, context: &CoordinatorContext) -> bool {
        self.last_check = Some(Instant::now());
        let namespaces = match access::list_namespaces(context).await {
            Ok(namespaces) => namespaces,
            Err(error) => {
                debug!(%error, "could not read the budgets, as at the end of a term");
                return false;
            }
        };
        let metrics = context.metrics.fleet();
        metrics.spending.set(context.fleet.sum_monthly_cost());
        metrics.spending_limit.set(context.fleet.spending_limit.unwrap_or(0.0));

        let mut previous = std::mem::take(&mut self.refusals);
        for (namespace, settings) in namespaces {
            let Some(budget) = settings.monthly_budget else { continue };
            metrics.budgets.with_labels([namespace.as_str()]).set(budget);
            metrics.budget_spending.with_labels([namespace.as_str()]).set(context.fleet.find_monthly_cost(&namespace));
            let refusal = describe_spent_budget(context, &namespace, budget);
            let was_spent = previous.remove(&namespace).flatten().is_some();
            if refusal.is_some() && !was_spent && context.fleet.has_hard_budgets {
                warn!(code = %DiagnosticCode::SpendingLimitReached, namespace, budget, "a namespace has spent its budget; stopping its work");
            }
            self.refusals.insert(namespace, refusal);
        }
        for namespace in previous.keys() {
            metrics.budgets.remove([namespace.as_str()]);
            metrics.budget_spending.remove([namespace.as_str()]);
        }
        true
    }
}
