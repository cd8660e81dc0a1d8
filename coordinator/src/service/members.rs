//! The member service: lists and changes the members of the Raft group, and streams backups of its state.
//!
//! Changes and backups are for cluster administrators, and are recorded in the audit log.

use sheaf_cluster_consensus::{ConsensusError, RaftNode};
use sheaf_cluster_runtime::connect::split_addresses;
use sheaf_cluster_runtime::leader::not_leader_status;
use sheaf_proto::v1;
use sheaf_proto::v1::member_service_server::MemberService;
use tonic::{Request, Response, Status};
use tracing::info;

use crate::access::{AuditAction, AuditEvent, Caller, audit};
use crate::backups::export::encode_backup;
use crate::context::CoordinatorContext;
use crate::replicated_state::ReplicatedJobs;

/// The size of the pieces of a backup, which is well below gRPC's default limit on a message.
const BACKUP_PIECE_BYTES: usize = 1 << 20;

/// Implements [`MemberService`] on a leader or a follower.
pub struct MemberServiceImpl {
    /// This coordinator's member of the group.
    pub node: RaftNode<ReplicatedJobs>,
    /// The context of the current term, or `None` on a follower.
    pub context: Option<CoordinatorContext>,
}

impl MemberServiceImpl {
    /// Returns the leader's context and the caller's name, if the caller is a cluster administrator.
    fn authorize<T>(&self, request: &Request<T>) -> Result<(CoordinatorContext, String), Status> {
        let caller = Caller::from_request(request)?;
        let context = self.context.clone().ok_or_else(|| not_leader_status(self.node.leader_address().as_deref()))?;
        caller.require_cluster_admin()?;
        Ok((context, caller.name().to_owned()))
    }
}

fn to_status(context: &CoordinatorContext, error: &ConsensusError) -> Status {
    match error {
        ConsensusError::NotLeader { .. } => not_leader_status(context.leadership.leader_address().as_deref()),
        ConsensusError::Membership { reason } => Status::failed_precondition(reason),
        other => Status::unavailable(other.to_string()),
    }
}

/// Records an action on the cluster. If that fails, the client repeats its request, and with it the record.
async fn record_action(context: &CoordinatorContext, user: String, action: AuditAction, object: String) -> Result<(), Status> {
    audit(context, AuditEvent { user, namespace: None, action, object }).await.map_err(|error| Status::unavailable(error.message))
}

/// Runs a change as a separate task, so that a client disconnect cannot come between it and its audit record.
async fn run_to_completion(change: impl Future<Output = Result<(), Status>> + Send + 'static) -> Result<(), Status> {
    tokio::spawn(change).await.map_err(|error| Status::unavailable(error.to_string()))?
}

#[tonic::async_trait]
impl MemberService for MemberServiceImpl {
    async fn list_members(&self, _: Request<v1::ListMembersRequest>) -> Result<Response<v1::ListMembersResponse>, Status> {
        Ok(Response::new(self.node.describe_group()))
    }

    async fn add_member(&self, request: Request<v1::AddMemberRequest>) -> Result<Response<v1::AddMemberResponse>, Status> {
        let ((context, client), v1::AddMemberRequest { id, address }) = (self.authorize(&request)?, request.into_inner());
        if !split_addresses(&address).is_ok_and(|addresses| addresses == [address.as_str()]) {
            return Err(Status::invalid_argument(format!(
                "the address of node {id}, `{}`, is not HOST:PORT",
                address.escape_debug()
            )));
        }
        info!(client, node = id, address, "adding a Raft member");
        let add = async move {
            context.log.add_member(id, address.clone()).await.map_err(|error| to_status(&context, &error))?;
            record_action(&context, client, AuditAction::MemberAdded, format!("{id}={address}")).await
        };
        run_to_completion(add).await?;
        Ok(Response::new(v1::AddMemberResponse {}))
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberResponse>, Status> {
        let ((context, client), id) = (self.authorize(&request)?, request.get_ref().id);
        info!(client, node = id, "removing a Raft member");
        let remove = async move {
            context.log.remove_member(id).await.map_err(|error| to_status(&context, &error))?;
            record_action(&context, client, AuditAction::MemberRemoved, id.to_string()).await
        };
        run_to_completion(remove).await?;
        Ok(Response::new(v1::RemoveMemberResponse {}))
    }

    async fn move_leader(&self, request: Request<v1::MoveLeaderRequest>) -> Result<Response<v1::MoveLeaderResponse>, Status> {
        let ((context, client), id) = (self.authorize(&request)?, request.get_ref().id);
        if id != self.node.describe_group().node_id {
            info!(client, node = id, "transferring the leadership");
            // The record comes first, because the term ends with the transfer.
            record_action(&context, client, AuditAction::LeaderMoved, id.to_string()).await?;
            self.node.transfer_leadership(id).map_err(|error| to_status(&context, &error))?;
        }
        Ok(Response::new(v1::MoveLeaderResponse {}))
    }

    type CreateBackupStream = tokio_stream::Iter<std::vec::IntoIter<Result<v1::CreateBackupResponse, Status>>>;

    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        let (context, client) = self.authorize(&request)?;
        let state = context.log.export().await.map_err(|error| to_status(&context, &error))?;
        info!(client, index = state.last_index, "sending a backup");
        record_action(&context, client, AuditAction::BackupCreated, state.last_index.to_string()).await?;
        let file = encode_backup(&state);
        let pieces: Vec<_> =
            file.chunks(BACKUP_PIECE_BYTES).map(|piece| v1::CreateBackupResponse { piece: piece.to_vec() }).map(Ok).collect();
        Ok(Response::new(tokio_stream::iter(pieces)))
    }
}
