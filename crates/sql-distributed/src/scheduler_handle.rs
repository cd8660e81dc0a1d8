//! A shared handle to Ballista's scheduler, whose type is cheap to compile.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

use ballista_scheduler::scheduler_server::SchedulerServer;
use datafusion_proto::protobuf::{LogicalPlanNode, PhysicalPlanNode};

/// Ballista's scheduler with the standard protobuf plan types.
type BallistaSchedulerServer = SchedulerServer<LogicalPlanNode, PhysicalPlanNode>;

/// Ballista's scheduler behind a trait object.
///
/// The scheduler's fields reach every type of DataFusion's plans and of the SQL syntax tree. Without the trait object,
/// rustc proves that all of them are `Send` and `Sync` again for each `async_trait` method of each service that holds the
/// scheduler, which takes seconds per method.
#[derive(Clone)]
pub(crate) struct SchedulerHandle(Arc<dyn Borrow<BallistaSchedulerServer> + Send + Sync>);

impl SchedulerHandle {
    pub(crate) fn new(server: BallistaSchedulerServer) -> Self {
        Self(Arc::new(server))
    }
}

impl Deref for SchedulerHandle {
    type Target = BallistaSchedulerServer;

    fn deref(&self) -> &BallistaSchedulerServer {
        Borrow::borrow(&*self.0)
    }
}
