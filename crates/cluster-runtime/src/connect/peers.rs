//! Connections to workers, for shuffle data and the partial results of training steps. They use the same credentials as
//! all other cluster traffic.

use tonic::Status;
use tonic::codegen::Bytes;
use tonic::service::interceptor::InterceptedService;

use super::direct::{self, DirectConnection};
use super::{
    ClusterChannel, ClusterCredentials, ConnectError, TransportStream, WORKER_KEEP_ALIVE_TIMEOUT, create_peer_dialer,
    open_channel,
};
use crate::role::PeerRole;

/// Opens connections to the workers of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterPeers {
    credentials: ClusterCredentials,
}

impl ClusterPeers {
    /// Creates the connector of a worker, which presents its own credentials.
    pub fn for_worker(credentials: ClusterCredentials) -> Self {
        Self { credentials }
    }

    /// Creates the connector of a coordinator. Workers only know the secret of their role, so it derives that one from
    /// the cluster secret.
    pub fn for_coordinator(credentials: ClusterCredentials) -> Self {
        match credentials {
            ClusterCredentials::Secret(secret) => {
                Self { credentials: ClusterCredentials::Secret(secret.for_role(PeerRole::Worker)) }
            }
            credentials => Self { credentials },
        }
    }

    /// Opens a connection to the worker at `HOST:PORT`.
    pub async fn open_channel(&self, address: &str) -> Result<ClusterChannel, Status> {
        let (dialer, interceptor) = create_peer_dialer(address, &self.credentials).map_err(describe_worker_error)?;
        let channel = open_channel(dialer, WORKER_KEEP_ALIVE_TIMEOUT).await.map_err(describe_worker_error)?;
        Ok(InterceptedService::new(channel, interceptor))
    }

    /// Opens a [direct connection](crate::connect::direct) to the worker at `HOST:PORT`.
    pub async fn open_direct(&self, address: &str) -> Result<DirectConnection<TransportStream>, Status> {
        let (dialer, interceptor) = create_peer_dialer(address, &self.credentials).map_err(describe_worker_error)?;
        let stream = dialer.dial().await.map_err(describe_worker_error)?.into_inner();
        let secret = interceptor.header.map(|header| Bytes::copy_from_slice(header.as_bytes())).unwrap_or_default();
        let refused = |reason| describe_worker_error(ConnectError::Refused { address: address.to_owned(), reason });
        direct::request(stream, secret).await.map_err(|error| refused(error.to_string()))
    }
}

/// Formats an error for a connection to a worker. The `Display` text of [`ConnectError`] refers to a coordinator.
fn describe_worker_error(error: ConnectError) -> Status {
    Status::unavailable(match error {
        ConnectError::Unreachable { address, reason } => format!("the worker at {address} cannot be reached: {reason}"),
        ConnectError::Refused { address, reason } => format!("the worker at {address} refused the connection: {reason}"),
        other => other.to_string(),
    })
}
