//! The planning deadline, which bounds the time that one query can keep a thread of the coordinator busy.
//!
//! Planning never awaits anything, so a timer cannot interrupt it. Instead, the deadline is checked at each table in a
//! FROM clause, and before each application of an optimizer rule. Each phase (SQL planning, logical optimization and
//! physical planning) has its own deadline, and its own limit on the constants that it computes.

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;

use crate::blocking::run_blocking;

/// The time that one phase of planning may take.
const PHASE_TIMEOUT: Duration = Duration::from_secs(300);
/// The total size of the values that functions may generate in one phase. Larger constants are left to the workers.
const MAX_CONSTANT_BYTES: u128 = 64 << 20;

tokio::task_local! {
    /// The time by which the current phase of planning must end.
    pub static DEADLINE: Instant;
    /// The size of the values that functions have generated in this phase.
    static CONSTANT_BYTES: Cell<u128>;
}

/// Runs a phase of planning with a deadline. Other tasks of the runtime keep running meanwhile.
pub async fn with_deadline<T>(phase: impl Future<Output = T>) -> T {
    let mut phase = pin!(DEADLINE.scope(Instant::now() + PHASE_TIMEOUT, CONSTANT_BYTES.scope(Cell::new(0), phase)));
    poll_fn(|context| run_blocking(|| phase.as_mut().poll(context))).await
}

/// Optimizes a logical plan with a deadline.
pub fn optimize(session: &SessionContext, plan: &LogicalPlan) -> Result<LogicalPlan> {
    let optimize = || CONSTANT_BYTES.sync_scope(Cell::new(0), || session.state().optimize(plan));
    run_blocking(|| DEADLINE.sync_scope(Instant::now() + PHASE_TIMEOUT, optimize))
}

/// Fails if a function that is called during planning may not generate this many bytes. The optimizer then keeps the call.
pub fn reserve_constant(bytes: u128) -> Result<()> {
    let reserve = |used: &Cell<u128>| {
        let total = used.get().saturating_add(bytes);
        (total <= MAX_CONSTANT_BYTES).then(|| used.set(total)).is_some()
    };
    match CONSTANT_BYTES.try_with(reserve) {
        Ok(false) => plan_err!("the constants of the query exceed {} MiB; put the values into a table", MAX_CONSTANT_BYTES >> 20),
        Ok(true) | Err(_) => Ok(()),
    }
}

/// Fails if the deadline of the current phase has passed.
pub fn check() -> Result<()> {
    if DEADLINE.try_with(|deadline| Instant::now() >= *deadline).unwrap_or(false) {
        return plan_err!(
            "planning the query takes more than {} seconds: select fewer columns, use fewer subqueries and windows, or split it \
             into several jobs",
            PHASE_TIMEOUT.as_secs()
        );
    }
    Ok(())
}

/// Wraps an optimizer rule so that it checks the deadline first. The wrapper has the name and the `Debug` output of the
/// wrapped rule.
pub struct DeadlineRule<R: ?Sized>(pub Arc<R>);

impl<R: fmt::Debug + ?Sized> fmt::Debug for DeadlineRule<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl OptimizerRule for DeadlineRule<dyn OptimizerRule + Send + Sync> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        check()?;
        self.0.rewrite(plan, config)
    }
}

impl PhysicalOptimizerRule for DeadlineRule<dyn PhysicalOptimizerRule + Send + Sync> {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        check()?;
        self.0.optimize(plan, config)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}
