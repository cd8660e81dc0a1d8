//! The member service: lists and changes the members of the Raft group, and streams backups of its state.

use sheaf_proto::v1::{self, member_service_server::MemberService};
use sheaf_runtime::auth::AuthenticatedPeer;
use sheaf_runtime::connect::split_addresses;
use sheaf_runtime::leader::not_leader_status;
use tonic::{Request, Response, Status};
use tracing::info;

use crate::backup::encode_backup;
use crate::consensus::{ConsensusError, ConsensusLog, RaftNode};
use crate::replicated_state::ReplicatedJobs;

/// The size of the pieces of a backup, which is well below gRPC's default limit on a message.
const BACKUP_PIECE_BYTES: usize = 1 << 20;

/// Implements [`MemberService`] on a leader or a follower.
pub struct MemberServiceImpl {
    /// This coordinator's member of the group.
    pub node: RaftNode<ReplicatedJobs>,
    /// The log of the current term, or `None` on a follower.
    pub log: Option<ConsensusLog<ReplicatedJobs>>,
}

impl MemberServiceImpl {
    fn leader_log(&self) -> Result<&ConsensusLog<ReplicatedJobs>, Status> {
        self.log.as_ref().ok_or_else(|| self.to_status(&ConsensusError::NotLeader { leader: None }))
    }

    fn to_status(&self, error: &ConsensusError) -> Status {
        match error {
            ConsensusError::NotLeader { .. } => not_leader_status(self.node.leader_address().as_deref()),
            ConsensusError::Membership { reason } => Status::failed_precondition(reason),
            other => Status::unavailable(other.to_string()),
        }
    }
}

fn caller_name<T>(request: &Request<T>) -> String {
    request.extensions().get::<AuthenticatedPeer>().map_or_else(String::new, |peer| peer.name.clone())
}

#[tonic::async_trait]
impl MemberService for MemberServiceImpl {
    async fn list_members(&self, _: Request<v1::ListMembersRequest>) -> Result<Response<v1::ListMembersResponse>, Status> {
        Ok(Response::new(self.node.describe_group()))
    }

    async fn add_member(&self, request: Request<v1::AddMemberRequest>) -> Result<Response<v1::AddMemberResponse>, Status> {
        let (client, v1::AddMemberRequest { id, address }) = (caller_name(&request), request.into_inner());
        if !split_addresses(&address).is_ok_and(|addresses| addresses == [address.as_str()]) {
            return Err(Status::invalid_argument(format!(
                "the address of node {id}, `{}`, is not HOST:PORT",
                address.escape_debug()
            )));
        }
        info!(client, node = id, address, "adding a Raft member");
        self.leader_log()?.add_member(id, address).await.map_err(|error| self.to_status(&error))?;
        Ok(Response::new(v1::AddMemberResponse {}))
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberResponse>, Status> {
        let id = request.get_ref().id;
        info!(client = caller_name(&request), node = id, "removing a Raft member");
        self.leader_log()?.remove_member(id).await.map_err(|error| self.to_status(&error))?;
        Ok(Response::new(v1::RemoveMemberResponse {}))
    }

    type CreateBackupStream = tokio_stream::Iter<std::vec::IntoIter<Result<v1::CreateBackupResponse, Status>>>;

    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        let state = self.leader_log()?.export().await.map_err(|error| self.to_status(&error))?;
        info!(client = caller_name(&request), index = state.last_index, "sending a backup");
        let file = encode_backup(&state);
        let pieces: Vec<_> =
            file.chunks(BACKUP_PIECE_BYTES).map(|piece| v1::CreateBackupResponse { piece: piece.to_vec() }).map(Ok).collect();
        Ok(Response::new(tokio_stream::iter(pieces)))
    }
}
