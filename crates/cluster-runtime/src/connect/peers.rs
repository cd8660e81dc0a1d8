//! Connections to workers, for shuffle data and the partial results of training steps. They use the same credentials as
//! all other cluster traffic.

use tonic::Status;

use super::{ClusterChannel, ClusterCredentials, ConnectError, ConnectionTarget, connect_peer};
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
        let target = ConnectionTarget { address: address.to_owned(), credentials: self.credentials.clone() };
        connect_peer(&target).await.map_err(|error| Status::unavailable(describe_worker_error(&error)))
    }
}

/// Formats an error for a connection to a worker. The `Display` text of [`ConnectError`] refers to a coordinator.
fn describe_worker_error(error: &ConnectError) -> String {
    match error {
        ConnectError::Unreachable { address, reason } => format!("the worker at {address} cannot be reached: {reason}"),
        ConnectError::Refused { address, reason } => format!("the worker at {address} refused the connection: {reason}"),
        other => other.to_string(),
    }
}
