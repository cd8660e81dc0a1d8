//! Raft network transport. It is a stub that reports every peer as unreachable.
//!
//! A one-member group never sends anything. A real transport has to implement the three calls of [`RaftPeer`]: encode
//! the request, send it to `address` within `option.hard_ttl()`, and decode the response. It should return
//! [`Unreachable`] when there is no connection, which makes openraft back off. The receiving side passes requests to
//! `Raft::append_entries`, `Raft::vote` and `Raft::install_snapshot`.

use openraft::error::{InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetwork, RaftNetworkFactory};

use crate::consensus::state_machine::Types;

type RpcFailure<E = openraft::error::Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

/// Creates a [`RaftPeer`] for each other member.
#[derive(Debug, Default)]
pub(crate) struct RaftPeerFactory;

/// The client for one other member.
#[derive(Debug)]
pub(crate) struct RaftPeer {
    id: u64,
    address: String,
}

/// The error returned by every call, because no transport is implemented.
#[derive(Debug, thiserror::Error)]
#[error("member {id} at {address:?} cannot be reached: this version supports only one-member Raft groups")]
struct NoTransport {
    id: u64,
    address: String,
}

impl RaftPeer {
    fn unreachable(&self) -> Unreachable {
        Unreachable::new(&NoTransport { id: self.id, address: self.address.clone() })
    }
}

impl RaftNetworkFactory<Types> for RaftPeerFactory {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftPeer {
        RaftPeer { id: target, address: node.addr.clone() }
    }
}

impl RaftNetwork<Types> for RaftPeer {
    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcFailure> {
        Err(self.unreachable().into())
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcFailure<InstallSnapshotError>> {
        Err(self.unreachable().into())
    }

    async fn vote(&mut self, _: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, RpcFailure> {
        Err(self.unreachable().into())
    }
}
