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
                "add it with `sheaf connections add` or to {CONNECTIONS_VARIABLE} on every node, or create this namespace and \
                 add it to the connection's `namespaces` (available: {available})"
            );
            DataError::not_allowed(&format!("connection `{name}`"), "not configured for this namespace", &remedy)
        })
    }

    /// Like [`Self::connection`], with the current secrets in place of its references.
    pub async fn resolve_connection(&self, name: &str) -> Result<ConnectionConfig, DataError> {
        let connection = self.connection(name)?;
        if !connection.is_stored {
            return Ok(connection.clone());
        }
        connection.resolve_secrets(&self.secrets).await.map_err(|reason| DataError::input(format!("connection `{name}`"), reason))
    }

    /// Returns a handle with these connections of the cluster. One of this process hides any that has its name.
    #[must_use]
    pub fn with_stored_connections(&self, stored: Vec<ConnectionConfig>) -> Self {
        let mut connections: Vec<_> = self.connections.iter().filter(|connection| !connection.is_stored).cloned().collect();
        for mut connection in stored {
            connection.is_stored = true;
            if connections.iter().all(|own| own.name != connection.name) {
                connections.push(connection);
            }
        }
        Self { connections: connections.into(), ..self.clone() }
    }

    /// Returns a handle through which the tables of connections can be read, but not the result of a user's own SQL.
    #[must_use]
    pub fn without_connection_sql(&self) -> Self {
        Self { may_send_sql: false, ..self.clone() }
    }

    /// Returns whether a connection may be sent a user's own SQL.
    pub fn may_send_sql(&self) -> bool {
        self.may_send_sql
    }

    /// Returns the connections of the cluster that this handle may use.
    pub fn list_stored_connections(&self) -> Vec<ConnectionConfig> {
        let allowed = self.list_allowed_connections();
        self.connections.iter().filter(|connection| connection.is_stored && allowed.contains(&connection.name)).cloned().collect()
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
