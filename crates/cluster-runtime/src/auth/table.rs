//! Access control table: the roles that may call each gRPC method. Unlisted methods are denied to every caller.
//!
//! One table applies to certificates and secrets, and a second one to API tokens.

use crate::role::PeerRole::{self, Client, Coordinator, Worker};

/// The callers that may use a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MethodAccess {
    /// Any caller, even without a certificate. The method checks its own credentials.
    Open,
    /// Callers with one of these roles.
    Roles(&'static [PeerRole]),
}

/// The holders of API tokens that may use a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenAccess {
    /// Every user. The method checks the user's role in the namespace that the request concerns.
    AnyUser,
    /// Users with a role in at least one namespace.
    AnyRole,
    /// Users with the role `admin` on all namespaces.
    ClusterAdmin,
}

/// The access rule of every method, by gRPC path.
const TABLE: &[(&str, MethodAccess)] = &[
    ("/sheaf.v1.JobService/SubmitJob", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/WatchJob", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetJob", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/ListJobs", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/SearchJobs", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetJobActivity", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/CancelJob", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/RetryJob", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetJobLog", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetCluster", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetClusterHistory", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/GetUsage", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.JobService/DrainWorker", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.QueryService/RunQuery", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.TriggerService/PutTrigger", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.TriggerService/ListTriggers", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.TriggerService/RemoveTrigger", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/ListModels", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/GetModel", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/ReadModelDocument", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/ImportModel", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/GetAliases", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/SetAlias", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/ListObservations", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.ModelService/AddObservation", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/PlanJob", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/InspectData", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/ResolvePath", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/FindUpload", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/UploadTable", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/FindDocument", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/UploadDocument", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/CreateDownload", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/ReadDownload", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/DeleteDownload", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/ListKeptResults", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.DataService/RemoveKeptResults", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.MemberService/ListMembers", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.MemberService/AddMember", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.MemberService/RemoveMember", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.MemberService/MoveLeader", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.MemberService/CreateBackup", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/WhoAmI", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/CreateToken", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/ListTokens", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/RevokeToken", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/CreateNamespace", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/UpdateNamespace", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/PutConnection", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/RemoveConnection", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/ListConnections", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/ListNamespaces", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/GrantRole", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/RevokeRole", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/ListRoles", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.AccessService/ListAuditRecords", MethodAccess::Roles(&[Client])),
    ("/sheaf.v1.RaftService/AppendEntries", MethodAccess::Roles(&[Coordinator])),
    ("/sheaf.v1.RaftService/RequestVote", MethodAccess::Roles(&[Coordinator])),
    ("/sheaf.v1.RaftService/InstallSnapshot", MethodAccess::Roles(&[Coordinator])),
    ("/sheaf.v1.RaftService/GetStatus", MethodAccess::Roles(&[Coordinator])),
    ("/sheaf.v1.RaftService/GetReachability", MethodAccess::Roles(&[Coordinator])),
    ("/sheaf.v1.RaftService/TransferLeadership", MethodAccess::Roles(&[Coordinator])),
    ("/sheaf.v1.WorkerService/JoinCluster", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FetchDocument", MethodAccess::Roles(&[Worker])),
    // This method fetches the input of one step of a distributed algorithm.
    ("/sheaf.v1.WorkerService/FetchMessage", MethodAccess::Roles(&[Worker])),
    // This method fetches broadcast variables. Its name is kept for wire compatibility.
    ("/sheaf.v1.WorkerService/FetchChapters", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FetchVendedKeys", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/ReserveCall", MethodAccess::Roles(&[Worker])),
    // This method sends a worker's partial results to the coordinator.
    ("/sheaf.v1.WorkerService/PushBlocks", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/FollowQueries", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/LeaveQueries", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.WorkerService/InferSchemas", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.PeerService/FetchPartials", MethodAccess::Roles(&[Worker])),
    ("/sheaf.v1.PeerService/RelayPiece", MethodAccess::Roles(&[Worker])),
    // Only these Ballista and Arrow Flight methods are exposed: polling the coordinator for tasks, and fetching shuffle
    // data from workers.
    ("/ballista.protobuf.SchedulerGrpc/PollWork", MethodAccess::Roles(&[Worker])),
    ("/arrow.flight.protocol.FlightService/DoGet", MethodAccess::Roles(&[Worker, Coordinator])),
    ("/arrow.flight.protocol.FlightService/DoAction", MethodAccess::Roles(&[Worker, Coordinator])),
    // This method verifies a join token instead.
    ("/sheaf.v1.NodeService/EnrollNode", MethodAccess::Open),
    ("/sheaf.v1.NodeService/RenewCertificate", MethodAccess::Roles(&[Worker])),
    ("/grpc.health.v1.Health/Check", MethodAccess::Roles(&[Client, Worker, Coordinator])),
    ("/grpc.health.v1.Health/Watch", MethodAccess::Roles(&[Client, Worker, Coordinator])),
];

/// The methods that can be called with an API token, by gRPC path.
const TOKEN_TABLE: &[(&str, TokenAccess)] = &[
    ("/sheaf.v1.JobService/SubmitJob", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/WatchJob", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/GetJob", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/ListJobs", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/SearchJobs", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/GetJobActivity", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/CancelJob", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/RetryJob", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/GetJobLog", TokenAccess::AnyUser),
    ("/sheaf.v1.JobService/GetCluster", TokenAccess::AnyRole),
    ("/sheaf.v1.JobService/GetClusterHistory", TokenAccess::AnyRole),
    ("/sheaf.v1.JobService/GetUsage", TokenAccess::AnyRole),
    ("/sheaf.v1.JobService/DrainWorker", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.QueryService/RunQuery", TokenAccess::AnyUser),
    ("/sheaf.v1.TriggerService/PutTrigger", TokenAccess::AnyUser),
    ("/sheaf.v1.TriggerService/ListTriggers", TokenAccess::AnyUser),
    ("/sheaf.v1.TriggerService/RemoveTrigger", TokenAccess::AnyUser),
    ("/sheaf.v1.ModelService/ListModels", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/GetModel", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/ReadModelDocument", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/ImportModel", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/GetAliases", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/SetAlias", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/ListObservations", TokenAccess::AnyRole),
    ("/sheaf.v1.ModelService/AddObservation", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/PlanJob", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/InspectData", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/ResolvePath", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/FindUpload", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/UploadTable", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/FindDocument", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/UploadDocument", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/CreateDownload", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/ReadDownload", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/DeleteDownload", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/ListKeptResults", TokenAccess::AnyRole),
    ("/sheaf.v1.DataService/RemoveKeptResults", TokenAccess::AnyRole),
    ("/sheaf.v1.MemberService/ListMembers", TokenAccess::AnyRole),
    ("/sheaf.v1.MemberService/AddMember", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.MemberService/RemoveMember", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.MemberService/MoveLeader", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.MemberService/CreateBackup", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.AccessService/WhoAmI", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/CreateToken", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/ListTokens", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/RevokeToken", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/CreateNamespace", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.AccessService/UpdateNamespace", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.AccessService/PutConnection", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.AccessService/RemoveConnection", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.AccessService/ListConnections", TokenAccess::ClusterAdmin),
    ("/sheaf.v1.AccessService/ListNamespaces", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/GrantRole", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/RevokeRole", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/ListRoles", TokenAccess::AnyUser),
    ("/sheaf.v1.AccessService/ListAuditRecords", TokenAccess::AnyUser),
    // Leader discovery needs this. `Watch` is not listed, because its stream would outlast a revocation.
    ("/grpc.health.v1.Health/Check", TokenAccess::AnyUser),
];

/// The methods of `grpc.health.v1`, which is not one of Sheaf's own `.proto` files.
pub const HEALTH_METHODS: &[&str] = &["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];

/// The Ballista and Arrow Flight methods that the table lists.
pub const BALLISTA_METHODS: &[&str] = &[
    "/ballista.protobuf.SchedulerGrpc/PollWork",
    "/arrow.flight.protocol.FlightService/DoGet",
    "/arrow.flight.protocol.FlightService/DoAction",
];

/// Returns the access rule for a gRPC path, or `None` if nobody may call it.
pub fn find_access(path: &str) -> Option<MethodAccess> {
    TABLE.iter().find(|(method, _)| *method == path).map(|(_, access)| *access)
}

/// Returns the rule for API tokens of a gRPC path, or `None` if no token may call it.
pub fn find_token_access(path: &str) -> Option<TokenAccess> {
    TOKEN_TABLE.iter().find(|(method, _)| *method == path).map(|(_, access)| *access)
}

/// Returns the paths of all methods in the table.
pub fn listed_methods() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|(method, _)| *method)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_method_once_and_no_other() {
        let mut defined_methods: Vec<&str> =
            sheaf_proto::METHODS.iter().chain(HEALTH_METHODS).chain(BALLISTA_METHODS).copied().collect();
        let mut table: Vec<&str> = listed_methods().collect();
        defined_methods.sort_unstable();
        table.sort_unstable();
        assert_eq!(table, defined_methods, "every method needs one entry in the table, and every entry a method");
    }

    #[test]
    fn tokens_reach_only_client_methods() {
        for (method, _) in TOKEN_TABLE {
            assert!(matches!(find_access(method), Some(MethodAccess::Roles(roles)) if roles.contains(&Client)), "{method}");
        }
        for method in listed_methods().filter(|method| find_access(method) == Some(MethodAccess::Roles(&[Client]))) {
            assert!(find_token_access(method).is_some(), "decide which API tokens may call {method}");
        }
    }

    #[test]
    fn only_coordinators_may_call_raft_methods() {
        let methods = listed_methods().filter(|method| method.starts_with("/sheaf.v1.RaftService/"));
        let rules: Vec<Option<MethodAccess>> = methods.map(find_access).collect();
        assert_eq!(rules, [Some(MethodAccess::Roles(&[Coordinator])); 6]);
    }

    #[test]
    fn only_enrollment_is_unauthenticated() {
        let open: Vec<&str> = listed_methods().filter(|m| find_access(m) == Some(MethodAccess::Open)).collect();
        assert_eq!(open, ["/sheaf.v1.NodeService/EnrollNode"]);
        assert_eq!(find_access("/sheaf.v1.JobService/Submitjob"), None);
        assert_eq!(find_access(""), None);
    }
}
