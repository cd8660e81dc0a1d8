//! Table grants: the tables, views and databases that one namespace lets another read.
//!
//! They are in the replicated state and not in the owner's catalog, so that running work notices a revocation without a request.

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;
use tonic::Status;

use super::audit_log::{AuditAction, AuditEvent, build_detailed_change};
use super::entries::{self, AuditedUpdate, internal_status};
use crate::context::CoordinatorContext;

/// The key prefix of [`TableGrant`], which `GRANTEE/OWNER/OBJECT` follows.
const PREFIX: &str = "access/grant/";

/// The permission of a created namespace to read an object of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableGrant {
    pub grantee: String,
    pub owner: String,
    /// Whether the owner had its own catalog. A grant in the shared one must not pass to a namespace that is created later.
    pub is_owner_created: bool,
    /// `database`, or `database.name` for a table or view.
    pub object: String,
    pub granted_by: String,
}

impl TableGrant {
    /// Returns whether this grant allows reading `database.name` of a namespace.
    pub fn covers(&self, owner: &str, name: &str) -> bool {
        self.owner == owner && (self.object == name || name.split_once('.').is_some_and(|(database, _)| self.object == database))
    }
}

/// Returns the grants to a namespace, or to all.
pub async fn list_grants(context: &CoordinatorContext, grantee: Option<&str>) -> Result<Vec<TableGrant>, ExecutionError> {
    let prefix = grantee.map_or(PREFIX.to_owned(), |grantee| format!("{PREFIX}{grantee}/"));
    Ok(entries::read(context, |entries| entries::scan(entries, &prefix)).await?.into_values().collect())
}

/// Adds or removes a grant on behalf of `author`. Doing so again changes nothing.
pub async fn set_grant(context: &CoordinatorContext, author: &str, grant: &TableGrant, is_granted: bool) -> Result<(), Status> {
    let TableGrant { grantee, owner, object, .. } = grant;
    let decide = |old: Option<&TableGrant>| {
        let is_in_effect = old.is_some_and(|old| old.is_owner_created == grant.is_owner_created);
        if is_in_effect == is_granted {
            return Ok(None);
        }
        let action = if is_granted { AuditAction::TableGranted } else { AuditAction::TableRevoked };
        let event = AuditEvent { user: author.to_owned(), namespace: Some(owner.clone()), action, object: object.clone() };
        let audit_record = build_detailed_change(context, event, Some(grantee.clone())).map_err(internal_status)?;
        Ok(Some(AuditedUpdate { value: is_granted.then(|| grant.clone()), audit_record }))
    };
    entries::update(context, &format!("{PREFIX}{grantee}/{owner}/{object}"), decide).await.map(drop)
}
