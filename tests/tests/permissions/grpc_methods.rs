//! Authorization matrix: every gRPC method, called with every kind of missing, invalid and valid API token.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use sheaf_cluster_requests::trigger::{JobTemplate, JobTrigger, TriggerCondition};
use sheaf_cluster_runtime::api_token::ApiToken;
use sheaf_cluster_runtime::auth::listed_methods;
use sheaf_cluster_runtime::connect::{ClusterChannel, ClusterCredentials, ConnectionTarget, connect, connect_for_enrollment};
use sheaf_cluster_runtime::pki::CertificateAuthority;
use sheaf_cluster_runtime::tls::TlsFiles;
use sheaf_errors::DiagnosticCode;
use sheaf_proto::v1;
use sheaf_proto::v1::access_service_client::AccessServiceClient;
use sheaf_proto::v1::data_service_client::DataServiceClient;
use sheaf_proto::v1::job_service_client::JobServiceClient;
use sheaf_proto::v1::member_service_client::MemberServiceClient;
use sheaf_proto::v1::model_service_client::ModelServiceClient;
use sheaf_proto::v1::query_service_client::QueryServiceClient;
use sheaf_proto::v1::trigger_service_client::TriggerServiceClient;
use sheaf_tests::process::{run_to_completion, wait_for};
use sheaf_tests::{ClusterOptions, TestCluster, WorkerLaunchOptions};
use tonic::{Code, Status};

use self::Requirement::{AnyRole, ClusterAdmin, NodeCertificate, Open, RoleForObject, RoleInNamespace, TokenOwner, ValidToken};
use self::Role::{Admin, Analyst, Editor, Viewer};
use super::harness::{OPERATOR, TeamCluster, cluster_options, text_of};
use crate::security::call;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Viewer,
    Analyst,
    Editor,
    Admin,
}

/// The permission that a method needs. Every request concerns the namespace `red`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requirement {
    /// None, because the method checks a join token.
    Open,
    /// A valid token, even without a role.
    ValidToken,
    /// A role in some namespace.
    AnyRole,
    /// This role in the namespace that the request names.
    RoleInNamespace(Role),
    /// This role in the namespace of a job or a trigger, which is hidden from callers without a role there.
    RoleForObject(Role),
    /// Being the user of the token that the request names, or a cluster administrator. Others do not see the token.
    TokenOwner,
    ClusterAdmin,
    /// A certificate or a secret. `security.rs` checks which.
    NodeCertificate,
}

/// The expected rule of every method. It is deliberately not derived from the server's access control table.
const CASES: &[(&str, Requirement)] = &[
    ("/sheaf.v1.JobService/SubmitJob", RoleInNamespace(Editor)),
    ("/sheaf.v1.JobService/WatchJob", RoleForObject(Viewer)),
    ("/sheaf.v1.JobService/GetJob", RoleForObject(Viewer)),
    ("/sheaf.v1.JobService/ListJobs", AnyRole),
    ("/sheaf.v1.JobService/SearchJobs", AnyRole),
    ("/sheaf.v1.JobService/GetJobActivity", RoleForObject(Viewer)),
    ("/sheaf.v1.JobService/CancelJob", RoleForObject(Editor)),
    ("/sheaf.v1.JobService/RetryJob", RoleForObject(Editor)),
    ("/sheaf.v1.JobService/GetJobLog", RoleForObject(Viewer)),
    ("/sheaf.v1.JobService/GetCluster", AnyRole),
    ("/sheaf.v1.JobService/GetClusterHistory", AnyRole),
    ("/sheaf.v1.JobService/GetUsage", AnyRole),
    ("/sheaf.v1.JobService/DrainWorker", ClusterAdmin),
    ("/sheaf.v1.QueryService/RunQuery", RoleInNamespace(Analyst)),
    ("/sheaf.v1.TriggerService/PutTrigger", RoleInNamespace(Editor)),
    ("/sheaf.v1.TriggerService/ListTriggers", AnyRole),
    ("/sheaf.v1.TriggerService/RemoveTrigger", RoleForObject(Editor)),
    ("/sheaf.v1.ModelService/ListModels", RoleInNamespace(Viewer)),
    ("/sheaf.v1.ModelService/GetModel", RoleInNamespace(Viewer)),
    ("/sheaf.v1.ModelService/ReadModelDocument", RoleInNamespace(Viewer)),
    ("/sheaf.v1.ModelService/ImportModel", RoleInNamespace(Editor)),
    ("/sheaf.v1.ModelService/GetAliases", RoleInNamespace(Viewer)),
    ("/sheaf.v1.ModelService/SetAlias", RoleInNamespace(Editor)),
    ("/sheaf.v1.ModelService/ListObservations", RoleInNamespace(Viewer)),
    ("/sheaf.v1.ModelService/AddObservation", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/PlanJob", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/InspectData", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/ResolvePath", RoleInNamespace(Analyst)),
    ("/sheaf.v1.DataService/FindUpload", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/UploadTable", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/FindDocument", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/UploadDocument", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/CreateDownload", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/ReadDownload", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/DeleteDownload", RoleInNamespace(Editor)),
    ("/sheaf.v1.DataService/ListKeptResults", RoleInNamespace(Viewer)),
    ("/sheaf.v1.DataService/RemoveKeptResults", RoleInNamespace(Editor)),
    ("/sheaf.v1.MemberService/ListMembers", AnyRole),
    ("/sheaf.v1.MemberService/AddMember", ClusterAdmin),
    ("/sheaf.v1.MemberService/RemoveMember", ClusterAdmin),
    ("/sheaf.v1.MemberService/MoveLeader", ClusterAdmin),
    ("/sheaf.v1.MemberService/CreateBackup", ClusterAdmin),
    ("/sheaf.v1.AccessService/WhoAmI", ValidToken),
    // The request is for another user's token.
    ("/sheaf.v1.AccessService/CreateToken", ClusterAdmin),
    ("/sheaf.v1.AccessService/ListTokens", ValidToken),
    ("/sheaf.v1.AccessService/RevokeToken", TokenOwner),
    ("/sheaf.v1.AccessService/CreateNamespace", ClusterAdmin),
    ("/sheaf.v1.AccessService/UpdateNamespace", ClusterAdmin),
    ("/sheaf.v1.AccessService/PutConnection", ClusterAdmin),
    ("/sheaf.v1.AccessService/RemoveConnection", ClusterAdmin),
    ("/sheaf.v1.AccessService/ListConnections", ClusterAdmin),
    ("/sheaf.v1.AccessService/ListNamespaces", ValidToken),
    ("/sheaf.v1.AccessService/GrantRole", RoleInNamespace(Admin)),
    ("/sheaf.v1.AccessService/RevokeRole", RoleInNamespace(Admin)),
    ("/sheaf.v1.AccessService/ListRoles", ValidToken),
    ("/sheaf.v1.AccessService/ListAuditRecords", RoleInNamespace(Admin)),
    ("/sheaf.v1.RaftService/AppendEntries", NodeCertificate),
    ("/sheaf.v1.RaftService/RequestVote", NodeCertificate),
    ("/sheaf.v1.RaftService/InstallSnapshot", NodeCertificate),
    ("/sheaf.v1.RaftService/GetStatus", NodeCertificate),
    ("/sheaf.v1.RaftService/GetReachability", NodeCertificate),
    ("/sheaf.v1.RaftService/TransferLeadership", NodeCertificate),
    ("/sheaf.v1.WorkerService/JoinCluster", NodeCertificate),
    ("/sheaf.v1.WorkerService/FetchDocument", NodeCertificate),
    ("/sheaf.v1.WorkerService/FetchMessage", NodeCertificate),
    ("/sheaf.v1.WorkerService/FetchChapters", NodeCertificate),
    ("/sheaf.v1.WorkerService/FetchVendedKeys", NodeCertificate),
    ("/sheaf.v1.WorkerService/ReserveCall", NodeCertificate),
    ("/sheaf.v1.WorkerService/PushBlocks", NodeCertificate),
    ("/sheaf.v1.WorkerService/FollowQueries", NodeCertificate),
    ("/sheaf.v1.WorkerService/LeaveQueries", NodeCertificate),
    ("/sheaf.v1.WorkerService/InferSchemas", NodeCertificate),
    ("/sheaf.v1.PeerService/FetchPartials", NodeCertificate),
    ("/sheaf.v1.PeerService/RelayPiece", NodeCertificate),
    ("/ballista.protobuf.SchedulerGrpc/PollWork", NodeCertificate),
    ("/arrow.flight.protocol.FlightService/DoGet", NodeCertificate),
    ("/arrow.flight.protocol.FlightService/DoAction", NodeCertificate),
    ("/sheaf.v1.NodeService/EnrollNode", Open),
    ("/sheaf.v1.NodeService/RenewCertificate", NodeCertificate),
    ("/grpc.health.v1.Health/Check", ValidToken),
    ("/grpc.health.v1.Health/Watch", NodeCertificate),
];

/// The users that have a role: the name, the role and the namespace.
const USERS: &[(&str, Role, &str)] = &[
    ("red-viewer", Viewer, "red"),
    ("red-analyst", Analyst, "red"),
    ("red-editor", Editor, "red"),
    ("red-admin", Admin, "red"),
    ("blue-admin", Admin, "blue"),
    ("global-viewer", Viewer, "*"),
    ("global-editor", Editor, "*"),
    ("global-admin", Admin, "*"),
];

/// The user whose token the `RevokeToken` request names.
const TOKEN_OWNER: &str = "red-viewer";

#[test]
fn every_method_has_a_case() {
    let methods: BTreeSet<&str> = sheaf_proto::METHODS.iter().copied().chain(listed_methods()).collect();
    let cases: BTreeSet<&str> = CASES.iter().map(|(method, _)| *method).collect();
    let different: Vec<&&str> = methods.symmetric_difference(&cases).collect();
    assert!(different.is_empty(), "`CASES` must list exactly the existing methods: {different:?}");
}

/// Returns the status with which the server must reject a valid token, or `None` if it must accept it.
fn find_rejection(requirement: Requirement, user: &str, grant: Option<(Role, &str)>) -> Option<Code> {
    let role_in_red = grant.filter(|(_, namespace)| ["red", "*"].contains(namespace)).map(|(role, _)| role);
    let is_cluster_admin = grant == Some((Admin, "*"));
    let (is_allowed, rejection) = match requirement {
        Open | ValidToken => return None,
        AnyRole => (grant.is_some(), Code::PermissionDenied),
        RoleForObject(_) if role_in_red.is_none() => (false, Code::NotFound),
        RoleInNamespace(role) | RoleForObject(role) => (role_in_red >= Some(role), Code::PermissionDenied),
        TokenOwner => (is_cluster_admin || user == TOKEN_OWNER, Code::NotFound),
        ClusterAdmin => (is_cluster_admin, Code::PermissionDenied),
        NodeCertificate => (false, Code::PermissionDenied),
    };
    (!is_allowed).then_some(rejection)
}

/// Counts an error as success if it has a message that only a caller with the permission can get.
fn accept_error<T>(result: Result<T, Status>, message: &str) -> Result<(), Status> {
    result.map(drop).or_else(|status| if status.message().contains(message) { Ok(()) } else { Err(status) })
}

/// The objects that the requests refer to.
struct RequestFixture {
    /// The channel of the client certificate.
    operator: ClusterChannel,
    /// The coordinator's address.
    address: String,
    job_request: String,
    cancelled_job: String,
    trigger: v1::PutTriggerRequest,
    /// The ID of a spare token of [`TOKEN_OWNER`].
    token_id: String,
    /// A location that a namespace may be given.
    location: String,
}

impl RequestFixture {
    fn new(teams: &TeamCluster, operator: ClusterChannel) -> Self {
        let cancelled_job = teams.submit(OPERATOR, "red");
        teams.json(OPERATOR, &format!("jobs cancel {cancelled_job} --wait"));
        let condition = TriggerCondition::JobSucceeded { name: "never".to_owned() };
        let trigger = JobTrigger { name: "nightly".into(), condition, namespace: "red".into(), priority: 0, deadline_ms: None };
        let template = JobTemplate {
            file: "red.yaml".to_owned(),
            text: std::fs::read_to_string(teams.folder().join("red.yaml")).unwrap(),
            base: teams.folder().to_owned(),
            set: Vec::new(),
            tables: Vec::new(),
            env: BTreeMap::new(),
            python: None,
        };
        let (trigger, template) = (serde_json::to_string(&trigger).unwrap(), serde_json::to_string(&template).unwrap());
        Self {
            operator,
            address: teams.cluster.member_address(1),
            job_request: teams.cluster.job_request("red.yaml"),
            cancelled_job,
            trigger: v1::PutTriggerRequest { trigger, template },
            token_id: teams.tokens["spare"].id.clone(),
            location: teams.folder().join("data/red").display().to_string(),
        }
    }

    /// Calls a method with a request that succeeds for a caller with enough permissions, and that can be repeated.
    async fn send(&self, channel: &ClusterChannel, method: &'static str) -> Code {
        let (service, name) = method.rsplit_once('/').unwrap();
        let result = match service {
            "/sheaf.v1.JobService" => self.call_job_service(channel.clone(), name).await,
            "/sheaf.v1.QueryService" => Self::call_query_service(channel.clone()).await,
            "/sheaf.v1.TriggerService" => self.call_trigger_service(channel.clone(), name).await,
            "/sheaf.v1.MemberService" => self.call_member_service(channel.clone(), name).await,
            "/sheaf.v1.AccessService" => self.call_access_service(channel.clone(), name).await,
            "/sheaf.v1.ModelService" => Self::call_model_service(channel.clone(), name).await,
            "/sheaf.v1.DataService" => Self::call_data_service(channel.clone(), name).await,
            _ => return call(channel, method).await,
        };
        result.map_or_else(|status| status.code(), |()| Code::Ok)
    }

    async fn call_job_service(&self, channel: ClusterChannel, method: &str) -> Result<(), Status> {
        let (mut client, job) = (JobServiceClient::new(channel), self.cancelled_job.clone());
        match method {
            "SubmitJob" => {
                let (idempotency_key, order, namespace) = ("submit".to_owned(), self.job_request.clone(), "red".to_owned());
                let request = v1::SubmitJobRequest { idempotency_key, order, namespace, ..Default::default() };
                client.submit_job(request).await.map(|response| assert_eq!(response.into_inner().errors, []))
            }
            "WatchJob" => client.watch_job(v1::WatchJobRequest { job }).await.map(drop),
            "GetJob" => client.get_job(v1::GetJobRequest { job }).await.map(drop),
            "ListJobs" => client.list_jobs(v1::ListJobsRequest::default()).await.map(drop),
            "SearchJobs" => client.search_jobs(v1::SearchJobsRequest { search: "{}".to_owned() }).await.map(drop),
            "GetJobActivity" => client.get_job_activity(v1::GetJobActivityRequest { job }).await.map(drop),
            "CancelJob" => client.cancel_job(v1::CancelJobRequest { job }).await.map(drop),
            "RetryJob" => client.retry_job(v1::RetryJobRequest { job, idempotency_key: "retry".to_owned() }).await.map(drop),
            "GetJobLog" => client.get_job_log(v1::GetJobLogRequest { job, ..Default::default() }).await.map(drop),
            "GetCluster" => client.get_cluster(v1::GetClusterRequest {}).await.map(drop),
            "GetClusterHistory" => client.get_cluster_history(v1::GetClusterHistoryRequest {}).await.map(drop),
            "GetUsage" => client.get_usage(v1::GetUsageRequest::default()).await.map(drop),
            // The cluster has no worker, which only a caller with the permission can find out.
            "DrainWorker" => match client.drain_worker(v1::DrainWorkerRequest { worker: 7 }).await {
                Err(status) if status.code() != Code::NotFound => Err(status),
                _ => Ok(()),
            },
            _ => panic!("add a request for {method}"),
        }
    }

    async fn call_query_service(channel: ClusterChannel) -> Result<(), Status> {
        let (sql, tables, namespace) = ("SELECT 1".to_owned(), "[]".to_owned(), "red".to_owned());
        QueryServiceClient::new(channel)
            .run_query(v1::RunQueryRequest { sql, tables, namespace, ..Default::default() })
            .await
            .map(drop)
    }

    async fn call_model_service(channel: ClusterChannel, method: &str) -> Result<(), Status> {
        let (mut client, namespace, name) = (ModelServiceClient::new(channel), "red".to_owned(), "absent".to_owned());
        let not_found = "model `absent";
        match method {
            "ListModels" => client.list_models(v1::ListModelsRequest { namespace, ..Default::default() }).await.map(drop),
            "GetModel" => accept_error(client.get_model(v1::GetModelRequest { namespace, reference: name }).await, not_found),
            "ReadModelDocument" => {
                let request = v1::ReadModelDocumentRequest { namespace, reference: name, ..Default::default() };
                accept_error(client.read_model_document(request).await, not_found)
            }
            "ImportModel" => {
                let request = v1::ImportModelRequest { namespace, name, piece: "{".into() };
                accept_error(client.import_model(futures::stream::iter([request])).await, "corrupt or truncated")
            }
            "GetAliases" => client.get_aliases(v1::GetAliasesRequest { namespace, name, include_history: true }).await.map(drop),
            "SetAlias" => {
                let request = v1::SetAliasRequest { namespace, name, alias: "best".to_owned(), version: 1, ..Default::default() };
                accept_error(client.set_alias(request).await, not_found)
            }
            "ListObservations" => {
                client.list_observations(v1::ListObservationsRequest { namespace, name, limit: 1 }).await.map(drop)
            }
            "AddObservation" => {
                let request = v1::AddObservationRequest { namespace, observation: String::new() };
                accept_error(client.add_observation(request).await, "malformed observation")
            }
            _ => panic!("add a request for {method}"),
        }
    }

    async fn call_data_service(channel: ClusterChannel, method: &str) -> Result<(), Status> {
        let (mut client, namespace, id, path) =
            (DataServiceClient::new(channel), "red".to_owned(), "0".repeat(64), "a.csv".to_owned());
        match method {
            "PlanJob" => {
                accept_error(client.plan_job(v1::PlanJobRequest { namespace, job: String::new() }).await, "malformed job")
            }
            "InspectData" => {
                let request = v1::InspectDataRequest { namespace, request: String::new() };
                accept_error(client.inspect_data(request).await, "malformed request")
            }
            "ResolvePath" => client.resolve_path(v1::ResolvePathRequest { namespace, path }).await.map(drop),
            "FindUpload" => client.find_upload(v1::FindUploadRequest { namespace, digest: id, file_count: 1 }).await.map(drop),
            "UploadTable" => {
                let request = v1::UploadTableRequest { namespace, path, piece: "x\n1\n".into() };
                client.upload_table(futures::stream::iter([request])).await.map(drop)
            }
            // No role replaces the namespace's permission to run code.
            "FindDocument" => {
                let status = client.find_document(v1::FindDocumentRequest { namespace, hash: id }).await.unwrap_err();
                accept_error::<()>(Err(status), "may not run Python code")
            }
            "UploadDocument" => {
                let request = v1::UploadDocumentRequest { namespace, piece: "code".into() };
                let status = client.upload_document(futures::stream::iter([request])).await.unwrap_err();
                accept_error::<()>(Err(status), "may not run Python code")
            }
            "CreateDownload" => client.create_download(v1::CreateDownloadRequest { namespace }).await.map(drop),
            "ReadDownload" => {
                let request = v1::ReadDownloadRequest { namespace, id, file: path, offset: 0 };
                accept_error(client.read_download(request).await, "a.csv not found")
            }
            "ListKeptResults" => client.list_kept_results(v1::ListKeptResultsRequest { namespace }).await.map(drop),
            "RemoveKeptResults" => {
                client.remove_kept_results(v1::RemoveKeptResultsRequest { namespace, name: id }).await.map(drop)
            }
            "DeleteDownload" => client.delete_download(v1::DeleteDownloadRequest { namespace, id }).await.map(drop),
            _ => panic!("add a request for {method}"),
        }
    }

    async fn call_trigger_service(&self, channel: ClusterChannel, method: &str) -> Result<(), Status> {
        let mut client = TriggerServiceClient::new(channel);
        match method {
            "PutTrigger" => client.put_trigger(self.trigger.clone()).await.map(drop),
            "ListTriggers" => client.list_triggers(v1::ListTriggersRequest {}).await.map(drop),
            "RemoveTrigger" => {
                TriggerServiceClient::new(self.operator.clone()).put_trigger(self.trigger.clone()).await.unwrap();
                client
                    .remove_trigger(v1::RemoveTriggerRequest { name: "nightly".into(), namespace: "red".into() })
                    .await
                    .map(drop)
            }
            _ => panic!("add a request for {method}"),
        }
    }

    async fn call_member_service(&self, channel: ClusterChannel, method: &str) -> Result<(), Status> {
        let mut client = MemberServiceClient::new(channel);
        match method {
            "ListMembers" => client.list_members(v1::ListMembersRequest {}).await.map(drop),
            // Adding a present member and removing an absent one succeed without a change.
            "AddMember" => client.add_member(v1::AddMemberRequest { id: 1, address: self.address.clone() }).await.map(drop),
            "RemoveMember" => client.remove_member(v1::RemoveMemberRequest { id: 9 }).await.map(drop),
            "MoveLeader" => client.move_leader(v1::MoveLeaderRequest { id: 1 }).await.map(drop),
            "CreateBackup" => client.create_backup(v1::CreateBackupRequest {}).await.map(drop),
            _ => panic!("add a request for {method}"),
        }
    }

    async fn call_access_service(&self, channel: ClusterChannel, method: &str) -> Result<(), Status> {
        let (mut client, user, namespace) = (AccessServiceClient::new(channel), "newcomer".to_owned(), "red".to_owned());
        match method {
            "WhoAmI" => client.who_am_i(v1::WhoAmIRequest {}).await.map(drop),
            "CreateToken" => {
                let digest = ApiToken::generate().unwrap().digest();
                client.create_token(v1::CreateTokenRequest { user, digest, lifetime_ms: 60_000 }).await.map(drop)
            }
            "ListTokens" => client.list_tokens(v1::ListTokensRequest {}).await.map(drop),
            "RevokeToken" => client.revoke_token(v1::RevokeTokenRequest { id: self.token_id.clone() }).await.map(drop),
            "CreateNamespace" => {
                let allowed_locations = vec![self.location.clone()];
                let namespace = Some(v1::NamespaceSummary { name: "green".to_owned(), allowed_locations, ..Default::default() });
                client.create_namespace(v1::CreateNamespaceRequest { namespace }).await.map(drop)
            }
            "UpdateNamespace" => {
                let request = v1::UpdateNamespaceRequest { name: namespace, max_queued_jobs: Some(50), ..Default::default() };
                client.update_namespace(request).await.map(drop)
            }
            "ListNamespaces" => client.list_namespaces(v1::ListNamespacesRequest {}).await.map(drop),
            "GrantRole" => client.grant_role(v1::GrantRoleRequest { user, namespace, role: "viewer".to_owned() }).await.map(drop),
            "RevokeRole" => client.revoke_role(v1::RevokeRoleRequest { user, namespace }).await.map(drop),
            "PutConnection" => {
                let connection = r#"{"name": "crm", "driver": "sqlite", "uri": "crm.db"}"#.to_owned();
                client.put_connection(v1::PutConnectionRequest { connection }).await.map(drop)
            }
            "RemoveConnection" => {
                client.remove_connection(v1::RemoveConnectionRequest { name: "crm".to_owned() }).await.map(drop)
            }
            "ListConnections" => client.list_connections(v1::ListConnectionsRequest {}).await.map(drop),
            "ListRoles" => client.list_roles(v1::ListRolesRequest {}).await.map(drop),
            "ListAuditRecords" => client.list_audit_records(v1::ListAuditRecordsRequest { namespace, limit: 1 }).await.map(drop),
            _ => panic!("add a request for {method}"),
        }
    }

    /// Calls every method, and describes each outcome that is not the expected one.
    async fn find_mismatches(
        &self,
        caller: &str,
        channel: &ClusterChannel,
        expect: impl Fn(Requirement) -> Option<Code>,
    ) -> Vec<String> {
        let mut mismatches = Vec::new();
        for (method, requirement) in CASES {
            let (actual, expected) = (self.send(channel, method).await, expect(*requirement).unwrap_or(Code::Ok));
            match requirement {
                // An API token is no substitute for a join token.
                Open => assert_ne!(actual, Code::Ok, "{method} by {caller}"),
                _ if actual != expected => mismatches.push(format!("{method} by {caller}: {actual:?} instead of {expected:?}")),
                _ => {}
            }
        }
        mismatches
    }
}

#[test]
fn every_method_checks_the_token_the_role_and_the_namespace() {
    let mut teams = TeamCluster::start(cluster_options(1));
    // The invalid tokens are those of a cluster administrator, so nothing else can be the reason for rejecting them.
    teams.create_token(OPERATOR, "expired", "--user global-admin --expires 1s");
    teams.create_token(OPERATOR, "revoked", "--user global-admin");
    teams.json(OPERATOR, &format!("tokens revoke {}", teams.tokens["revoked"].id));
    teams.create_token(OPERATOR, "spare", &format!("--user {TOKEN_OWNER}"));
    teams.create_token(OPERATOR, "no-role", "--user no-role");
    for (user, role, namespace) in USERS {
        teams.add_user(user, &format!("{role:?}").to_lowercase(), namespace);
    }
    wait_for("the token to expire", || teams.run("expired", "whoami").stderr.contains("has expired").then_some(()));

    let (address, file) = (teams.cluster.member_address(1), |name: &str| teams.folder().join("tls").join(name));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let open = |credentials| runtime.block_on(connect(&ConnectionTarget { address: address.clone(), credentials })).unwrap();
    let open_with_token = |token| open(ClusterCredentials::Token { token, ca: Some(file("ca.pem")) });
    let open_as = |name: &str| open_with_token(ApiToken::parse(&teams.tokens[name].text).unwrap());
    let certificate = TlsFiles { ca: file("ca.pem"), certificate: file("client.pem"), key: file("client.key") };
    let fixture = RequestFixture::new(&teams, open(ClusterCredentials::Tls(certificate)));

    let fingerprint = CertificateAuthority::open(&teams.folder().join("pki")).unwrap().fingerprint();
    let mut mismatches = Vec::new();
    for (caller, channel) in [
        ("a caller without a token", runtime.block_on(connect_for_enrollment(&address, &fingerprint)).unwrap()),
        ("an unknown token", open_with_token(ApiToken::generate().unwrap())),
        ("an expired token", open_as("expired")),
        ("a revoked token", open_as("revoked")),
    ] {
        mismatches.extend(runtime.block_on(fixture.find_mismatches(caller, &channel, |_| Some(Code::Unauthenticated))));
    }
    let grants = USERS.iter().map(|(user, role, namespace)| (*user, Some((*role, *namespace))));
    for (user, grant) in grants.chain([("no-role", None)]) {
        let (channel, expect) = (open_as(user), |requirement| find_rejection(requirement, user, grant));
        mismatches.extend(runtime.block_on(fixture.find_mismatches(user, &channel, expect)));
    }
    // A client certificate needs no grant.
    for (method, _) in CASES.iter().filter(|(_, requirement)| !matches!(requirement, Open | NodeCertificate)) {
        assert_eq!(runtime.block_on(fixture.send(&fixture.operator, method)), Code::Ok, "{method} with a client certificate");
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
    teams.finish();
}

#[test]
fn a_token_works_on_loopback_without_tls_but_not_on_a_worker() {
    let mut cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(0));
    cluster.allow_warnings(&[DiagnosticCode::CallRejected]);
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let arguments = vec!["--listen".to_owned(), address.clone()];
    cluster.start_worker_with(1, WorkerLaunchOptions { arguments, ..WorkerLaunchOptions::default() });
    cluster.wait_joined(1);
    let token = text_of(&cluster.run(&["tokens", "create", "--user", "ada", "-o", "json"]).succeeded().json()["token"]);
    cluster.run(&["roles", "grant", "ada", "admin", "--namespace", "*"]).succeeded();
    let mut whoami = cluster.command(&["whoami", "-o", "json"]);
    whoami.env("SHEAF_API_TOKEN", &token);
    let identity = run_to_completion(whoami).succeeded().json();
    assert!(identity["user"] == "ada" && identity["cluster_admin"] == true, "{identity}");

    let credentials = ClusterCredentials::Token { token: ApiToken::parse(&token).unwrap(), ca: None };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let channel = connect(&ConnectionTarget { address, credentials }).await.unwrap();
        for (method, _) in CASES.iter().filter(|(_, requirement)| *requirement != Open) {
            assert_eq!(call(&channel, method).await, Code::Unauthenticated, "{method} on a worker");
        }
    });
    cluster.finish();
}
