//! Access to connections: their lookup by name, limited to those of a namespace.

use super::StoreRegistry;
use crate::connections::{CONNECTIONS_VARIABLE, ConnectionConfig};
use crate::error::DataError;

impl StoreRegistry {
    /// Returns a connection that this handle may use.
    pub fn connection(&self, name: &str) -> Result<&ConnectionConfig, DataError> {
        let allowed = self.list_allowed_connections();
        let found = self.connections.iter().find(|connection| connection.name == name && allowed.contains(&connection.name));
        found.ok_or_else(|| {
            let available = if allowed.is_empty() { "none".to_owned() } else { allowed.join(", ") };
            let remedy = format!(
                "add it to {CONNECTIONS_VARIABLE} on every node, or create this namespace and add it to the connection's \
                 `namespaces` (available: {available})"
            );
            DataError::not_allowed(&format!("connection `{name}`"), "not configured for this namespace", &remedy)
        })
    }

    /// Returns the names of the connections that this handle may use.
    pub fn list_allowed_connections(&self) -> Vec<String> {
        match &self.allowed_connections {
            Some(names) => names.to_vec(),
            None => self.connections.iter().map(|connection| connection.name.clone()).collect(),
        }
    }

    /// Returns a handle that may use exactly those connections of this process for which `is_allowed` holds.
    #[must_use]
    pub fn with_connections(&self, is_allowed: impl Fn(&ConnectionConfig) -> bool) -> Self {
        let allowed = self.connections.iter().filter(|connection| is_allowed(connection));
        Self { allowed_connections: Some(allowed.map(|connection| connection.name.clone()).collect()), ..self.clone() }
    }
}
