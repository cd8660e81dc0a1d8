//! Access control table: the roles that may call each gRPC method. Unlisted methods are denied to every caller.

use crate::role::Role::{self, Client, Coordinator, Worker};

/// The callers that may use a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Any caller, even without a certificate. The method checks its own credentials.
    Open,
    /// Callers with one of these roles.
    Roles(&'static [Role]),
}

/// The access rule of every method, by gRPC path.
const TABLE: &[(&str, Access)] = &[
    ("/sheaf.v1.JobService/SubmitJob", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/WatchJob", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetJob", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/ListJobs", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/CancelJob", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/RetryJob", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetJobLog", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetCluster", Access::Roles(&[Client])),
    ("/sheaf.v1.JobService/DrainWorker", Access::Roles(&[Client])),
    ("/sheaf.v1.QueryService/RunQuery", Access::Roles(&[Client])),
    ("/sheaf.v1.TriggerService/PutTrigger", Access::Roles(&[Client])),
    ("/sheaf.v1.TriggerService/ListTriggers", Access::Roles(&[Client])),
    ("/sheaf.v1.TriggerService/RemoveTrigger", Access::Roles(&[Client])),
    ("/sheaf.v1.WorkerService/JoinCluster", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FetchDocument", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FetchMessage", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FetchChapters", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/PushBlocks", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FollowQueries", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/LeaveQueries", Access::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/InferSchemas", Access::Roles(&[Worker])),
    ("/sheaf.v1.PeerService/FetchPartials", Access::Roles(&[Worker])),
    ("/sheaf.v1.PeerService/RelayPiece", Access::Roles(&[Worker])),
    // Only these Ballista and Arrow Flight methods are exposed: polling the coordinator for tasks, and fetching shuffle
    // data from workers.
    ("/ballista.protobuf.SchedulerGrpc/PollWork", Access::Roles(&[Worker])),
    ("/arrow.flight.protocol.FlightService/DoGet", Access::Roles(&[Worker, Coordinator])),
    ("/arrow.flight.protocol.FlightService/DoAction", Access::Roles(&[Worker, Coordinator])),
    // This method verifies a join token instead.
    ("/sheaf.v1.NodeService/EnrollNode", Access::Open),
    ("/sheaf.v1.NodeService/RenewCertificate", Access::Roles(&[Worker])),
    ("/grpc.health.v1.Health/Check", Access::Roles(&[Client, Worker, Coordinator])),
    ("/grpc.health.v1.Health/Watch", Access::Roles(&[Client, Worker, Coordinator])),
];

/// The methods of `grpc.health.v1`, which is not one of Sheaf's own `.proto` files.
pub const HEALTH_METHODS: &[&str] = &["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];

/// The Ballista and Arrow Flight methods that the table lists.
pub const ENGINE_METHODS: &[&str] = &[
    "/ballista.protobuf.SchedulerGrpc/PollWork",
    "/arrow.flight.protocol.FlightService/DoGet",
    "/arrow.flight.protocol.FlightService/DoAction",
];

/// Returns the access rule for a gRPC path, or `None` if nobody may call it.
pub fn allowed(path: &str) -> Option<Access> {
    TABLE.iter().find(|(method, _)| *method == path).map(|(_, access)| *access)
}

/// Returns the paths of all methods in the table.
pub fn listed() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|(method, _)| *method)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_method_once_and_no_other() {
        let mut ours: Vec<&str> = sheaf_proto::METHODS.iter().chain(HEALTH_METHODS).chain(ENGINE_METHODS).copied().collect();
        let mut table: Vec<&str> = listed().collect();
        ours.sort_unstable();
        table.sort_unstable();
        assert_eq!(table, ours, "every method needs one entry in the table, and every entry a method");
    }

    #[test]
    fn only_enrolling_is_open() {
        let open: Vec<&str> = listed().filter(|m| allowed(m) == Some(Access::Open)).collect();
        assert_eq!(open, ["/sheaf.v1.NodeService/EnrollNode"]);
        assert_eq!(allowed("/sheaf.v1.JobService/Submitjob"), None);
        assert_eq!(allowed(""), None);
    }
}
