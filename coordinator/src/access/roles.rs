//! Roles, and their grants to users per namespace. A user without a grant has no access.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;
use tonic::Status;

use super::audit_log::{AuditAction, AuditEvent, build_detailed_change};
use super::entries::{self, AuditedUpdate, KeyValues, internal_status};
use super::namespaces::{find_namespace, namespace_not_found};
use crate::context::CoordinatorContext;

/// The name under which a role is granted on all namespaces.
pub const ALL_NAMESPACES: &str = "*";

/// The key prefix of a user's [`RoleGrants`].
const PREFIX: &str = "access/roles/";

/// The maximum length of a user name, in bytes.
const MAX_USER_BYTES: usize = 64;

/// A role in a namespace. Each role includes the permissions of the lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NamespaceRole {
    /// May read jobs, their logs, triggers and queries.
    Viewer,
    /// May also run queries that change nothing and run no code.
    Analyst,
    /// May also submit, cancel and retry jobs, and change tables and triggers.
    Editor,
    /// May also grant and revoke roles and tables, and read the audit log.
    Admin,
}

impl fmt::Display for NamespaceRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Analyst => "analyst",
            Self::Editor => "editor",
            Self::Admin => "admin",
        })
    }
}

impl FromStr for NamespaceRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role = [Self::Viewer, Self::Analyst, Self::Editor, Self::Admin].into_iter().find(|role| role.to_string() == text);
        role.ok_or_else(|| format!("unknown role `{text:.100}`; expected viewer, analyst, editor or admin"))
    }
}

/// The roles of one user, by namespace or [`ALL_NAMESPACES`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleGrants(pub BTreeMap<String, NamespaceRole>);

impl RoleGrants {
    /// Returns the higher of the roles that are granted on the namespace and on all namespaces.
    pub fn role_in(&self, namespace: &str) -> Option<NamespaceRole> {
        self.0.get(namespace).max(self.0.get(ALL_NAMESPACES)).copied()
    }

    /// Returns whether these grants allow everything that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(namespace, role)| self.role_in(namespace) >= Some(*role))
    }
}

/// Returns the roles of a user.
pub(super) fn get_grants(entries: &KeyValues, user: &str) -> Result<RoleGrants, ExecutionError> {
    Ok(entries::get(entries, &format!("{PREFIX}{user}"))?.unwrap_or_default())
}

/// Returns the roles of all users that have one.
pub async fn list_grants(context: &CoordinatorContext) -> Result<BTreeMap<String, RoleGrants>, ExecutionError> {
    entries::read(context, |entries| entries::scan(entries, PREFIX)).await
}

/// Sets the role of `user` in a namespace, or revokes it for `None`, on behalf of `author`.
pub async fn set_role(
    context: &CoordinatorContext,
    author: &str,
    user: &str,
    namespace: &str,
    role: Option<NamespaceRole>,
) -> Result<(), Status> {
    check_user_name(user)?;
    // A namespace that was never created is not isolated from the others, so a role in it would not be a restriction.
    if namespace != ALL_NAMESPACES && find_namespace(context, namespace).await.map_err(internal_status)?.is_none() {
        return Err(namespace_not_found(namespace));
    }
    let decide = |old: Option<&RoleGrants>| {
        let mut grants = old.cloned().unwrap_or_default();
        let (action, changed_role) = match (role, grants.0.remove(namespace)) {
            (Some(role), previous) if previous != Some(role) => (AuditAction::RoleGranted, role),
            (None, Some(previous)) => (AuditAction::RoleRevoked, previous),
            _ => return Ok(None),
        };
        grants.0.extend(role.map(|role| (namespace.to_owned(), role)));
        let event =
            AuditEvent { user: author.to_owned(), namespace: Some(namespace.to_owned()), action, object: user.to_owned() };
        let audit_record = build_detailed_change(context, event, Some(changed_role.to_string())).map_err(internal_status)?;
        Ok(Some(AuditedUpdate { value: Some(grants).filter(|grants| !grants.0.is_empty()), audit_record }))
    };
    // Version 1 of this map is implied, because every key in it is a namespace.
    let encode = |grants: &RoleGrants| serde_json::to_string(grants).map_err(ExecutionError::internal);
    entries::update_with_encoding(context, &format!("{PREFIX}{user}"), encode, decide).await.map(drop)
}

/// Checks the name of a user. The error does not repeat the name, which may be a token that was pasted by mistake.
pub(super) fn check_user_name(user: &str) -> Result<(), Status> {
    let is_valid_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@' | '+');
    if !(1..=MAX_USER_BYTES).contains(&user.len()) || !user.chars().all(is_valid_char) {
        return Err(Status::invalid_argument(format!(
            "invalid user name; use 1 to {MAX_USER_BYTES} letters, digits, `-`, `_`, `.`, `@` and `+`"
        )));
    }
    if user == sheaf_cluster_runtime::auth::SECRET_HOLDER_NAME {
        return Err(Status::invalid_argument(format!("the user name `{user}` stands for the cluster's secret; choose another")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::NamespaceRole::{Admin, Editor, Viewer};
    use super::*;

    fn grants(roles: &[(&str, NamespaceRole)]) -> RoleGrants {
        RoleGrants(roles.iter().map(|(namespace, role)| ((*namespace).to_owned(), *role)).collect())
    }

    #[test]
    fn the_higher_of_the_specific_and_the_wildcard_role_applies() {
        let roles = grants(&[("a", Viewer), ("b", Admin), ("*", Editor)]);
        assert_eq!(["a", "b", "c", "*"].map(|name| roles.role_in(name)), [Editor, Admin, Editor, Editor].map(Some));
        assert_eq!(["b", "*", ""].map(|name| grants(&[("a", Admin)]).role_in(name)), [None; 3]);
    }

    #[test]
    fn only_a_lowered_or_revoked_role_is_a_loss_of_access() {
        let before = grants(&[("a", Editor)]);
        assert!(grants(&[("a", Admin), ("b", Viewer)]).includes(&before) && grants(&[("*", Editor)]).includes(&before));
        assert!(!grants(&[("a", Viewer)]).includes(&before) && !grants(&[]).includes(&before));
        assert!(!before.includes(&grants(&[("*", Viewer)])));
    }

    #[test]
    fn role_and_user_names_are_validated() {
        assert_eq!("editor".parse(), Ok(Editor));
        assert!("owner".parse::<NamespaceRole>().is_err_and(|error| error.contains("`owner`")));
        assert!(check_user_name("ada.lovelace+ci@example.net").is_ok());
        for name in ["", "a b", "a/b", "*", "local", &"a".repeat(MAX_USER_BYTES + 1)] {
            assert!(check_user_name(name).is_err(), "{name}");
        }
    }
}
