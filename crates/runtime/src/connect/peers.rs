//! Connections to workers, for shuffle data and partials. They use the same credentials as all other cluster traffic.

use tonic::Status;

use super::{Channel, ConnectError, Target, Trust, connect_peer};
use crate::role::Role;

/// Opens connections to the workers of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterPeers {
    trust: Trust,
}

impl ClusterPeers {
    /// Creates the connector of a worker, which presents its own credentials.
    pub fn of_worker(trust: Trust) -> Self {
        Self { trust }
    }

    /// Creates the connector of a coordinator. Workers only know the secret of their role, so it derives that one from
    /// the cluster secret.
    pub fn of_coordinator(trust: Trust) -> Self {
        match trust {
            Trust::Secret(secret) => Self { trust: Trust::Secret(secret.of(Role::Worker)) },
            tls @ Trust::Tls(_) => Self { trust: tls },
        }
    }

    /// Opens a connection to the worker at `HOST:PORT`.
    pub async fn open_channel(&self, address: &str) -> Result<Channel, Status> {
        let target = Target { address: address.to_owned(), trust: self.trust.clone() };
        connect_peer(&target).await.map_err(|error| Status::unavailable(of_worker(&error)))
    }
}

/// Formats an error for a connection to a worker. The `Display` text of [`ConnectError`] refers to a coordinator.
fn of_worker(error: &ConnectError) -> String {
    match error {
        ConnectError::Unreachable { address, reason } => format!("the worker at {address} cannot be reached: {reason}"),
        ConnectError::Refused { address, reason } => format!("the worker at {address} refused the connection: {reason}"),
        other => other.to_string(),
    }
}
