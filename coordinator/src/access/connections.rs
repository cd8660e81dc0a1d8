//! Stored connections: the databases and table catalogs that an administrator has added to the cluster. They have no secrets.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::connections::{CONNECTIONS_VARIABLE, ConnectionConfig};
use sheaf_errors::ExecutionError;
use tonic::Status;

use super::audit_log::{AuditAction, AuditEvent, build_audit_change};
use super::entries::{self, AuditedUpdate, internal_status};
use crate::context::CoordinatorContext;

/// The key prefix of [`ConnectionRecord`], which the connection's name follows.
const PREFIX: &str = "access/connection/";

/// The maximum size of a connection's JSON.
const MAX_DEFINITION_BYTES: usize = 16 << 10;

/// Keeps the record's format version apart from the settings, which may have any key.
#[derive(PartialEq, Serialize, Deserialize)]
struct ConnectionRecord {
    connection: ConnectionConfig,
}

/// Returns the stored connections in the order of their names.
pub async fn list_connections(context: &CoordinatorContext) -> Result<Vec<ConnectionConfig>, ExecutionError> {
    let records = entries::read(context, |entries| entries::scan::<ConnectionRecord>(entries, PREFIX)).await?;
    Ok(records.into_values().map(|record| record.connection).collect())
}

/// Adds or replaces a connection, which is given as JSON, on behalf of `author`.
pub async fn put_connection(context: &CoordinatorContext, author: &str, definition: &str) -> Result<(), Status> {
    // The parser's own message would quote the offending value.
    let parsed = serde_json::from_slice::<ConnectionConfig>(definition.as_bytes())
        .ok()
        .filter(|_| definition.len() <= MAX_DEFINITION_BYTES);
    let connection = parsed.ok_or_else(|| {
        Status::invalid_argument(format!(
            "a connection is a JSON object of up to {MAX_DEFINITION_BYTES} bytes, with a `name` and a `driver`"
        ))
    })?;
    connection.check_storable().map_err(Status::invalid_argument)?;
    let name = connection.name.clone();
    if context.execution.stores.connection(&name).is_ok() {
        return Err(Status::already_exists(format!(
            "the coordinator has a connection `{name}` in {CONNECTIONS_VARIABLE}; remove it there, or choose another name"
        )));
    }
    set_connection(context, author, &name, Some(connection)).await
}

/// Stores the connection of a name, or removes it for `None`.
pub async fn set_connection(
    context: &CoordinatorContext,
    author: &str,
    name: &str,
    connection: Option<ConnectionConfig>,
) -> Result<(), Status> {
    let decide = |old: Option<&ConnectionRecord>| {
        let value = connection.clone().map(|connection| ConnectionRecord { connection });
        if old == value.as_ref() {
            return Ok(None);
        }
        let action = if value.is_some() { AuditAction::ConnectionPut } else { AuditAction::ConnectionRemoved };
        let event = AuditEvent { user: author.to_owned(), namespace: None, action, object: name.to_owned() };
        Ok(Some(AuditedUpdate { value, audit_record: build_audit_change(context, event).map_err(internal_status)? }))
    };
    entries::update(context, &format!("{PREFIX}{name}"), decide).await.map(drop)
}
