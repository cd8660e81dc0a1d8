//! Namespace settings: the data locations, quota and permissions of each namespace that an administrator has created.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;
use tonic::Status;

use super::audit_log::{AuditAction, AuditEvent, build_detailed_change};
use super::entries::{self, AuditedUpdate, internal_status};
use crate::context::CoordinatorContext;

/// The key prefix of [`NamespaceSettings`].
const PREFIX: &str = "access/namespace/";

/// The maximum length of a namespace's name, in bytes.
const MAX_NAME_BYTES: usize = 63;

/// The maximum size of the stored settings, which keeps an update well below the limit of a log entry.
const MAX_SETTINGS_BYTES: usize = 16 << 10;

/// The default limits of a created namespace. All other namespaces together have the same limit on queries.
const DEFAULT_RUNNING_QUERIES: usize = 16;
const DEFAULT_UPLOAD_BYTES: u64 = 100 << 30;

/// The settings of a namespace that has been created.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NamespaceSettings {
    /// The directories and object store prefixes that its jobs, queries and triggers may read and write.
    pub allowed_locations: Vec<String>,
    /// The maximum number of its jobs that run concurrently.
    pub max_running_jobs: Option<usize>,
    /// The maximum number of its jobs that wait in the queue.
    pub max_queued_jobs: Option<usize>,
    /// Whether its jobs and previews may run Python code on the workers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_python: bool,
    /// The maximum number of its ad-hoc queries that run concurrently, if that is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_running_queries: Option<usize>,
    /// The maximum total size of its uploaded tables in bytes, if that is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_upload_bytes: Option<u64>,
    /// The cost per calendar month from which it can start no more jobs or queries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monthly_budget: Option<f64>,
    /// The time after which its ad-hoc queries and statements fail, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_query_ms: Option<u64>,
}

impl NamespaceSettings {
    /// Returns the maximum number of concurrently running ad-hoc queries.
    pub fn query_limit(&self) -> usize {
        self.max_running_queries.unwrap_or(DEFAULT_RUNNING_QUERIES)
    }

    /// Returns the maximum total size of the uploaded tables in bytes.
    pub fn upload_limit(&self) -> u64 {
        self.max_upload_bytes.unwrap_or(DEFAULT_UPLOAD_BYTES)
    }
}

/// Returns the settings of a namespace, or `None` if it was never created. It sends no message to other members.
pub async fn find_namespace(context: &CoordinatorContext, name: &str) -> Result<Option<NamespaceSettings>, ExecutionError> {
    entries::read(context, |entries| entries::get(entries, &format!("{PREFIX}{name}"))).await
}

/// Returns the settings of all namespaces that have been created, by name. It sends no message to other members.
pub async fn list_namespaces(context: &CoordinatorContext) -> Result<BTreeMap<String, NamespaceSettings>, ExecutionError> {
    entries::read(context, |entries| entries::scan(entries, PREFIX)).await
}

/// Creates a namespace on behalf of `author`. Creating it again with the same settings succeeds.
pub async fn create_namespace(
    context: &CoordinatorContext,
    author: &str,
    name: &str,
    settings: &NamespaceSettings,
) -> Result<(), Status> {
    check_namespace_name(name)?;
    let decide = |old: Option<&NamespaceSettings>| match old {
        None => build_update(context, author, name, AuditAction::NamespaceCreated, settings.clone()).map(Some),
        Some(old) if old == settings => Ok(None),
        Some(_) => Err(Status::already_exists(format!(
            "namespace `{name}` already exists with other settings; change them with `sheaf namespaces update`"
        ))),
    };
    entries::update(context, &format!("{PREFIX}{name}"), decide).await.map(drop)
}

/// Applies `change` to the settings of a namespace on behalf of `author`, and returns the new settings.
pub async fn update_namespace(
    context: &CoordinatorContext,
    author: &str,
    name: &str,
    change: impl Fn(&mut NamespaceSettings) + Send + Sync,
) -> Result<NamespaceSettings, Status> {
    let decide = |old: Option<&NamespaceSettings>| {
        let Some(old) = old else { return Ok(None) };
        let mut settings = old.clone();
        change(&mut settings);
        (settings != *old).then(|| build_update(context, author, name, AuditAction::NamespaceUpdated, settings)).transpose()
    };
    entries::update(context, &format!("{PREFIX}{name}"), decide).await?.ok_or_else(|| namespace_not_found(name))
}

fn build_update(
    context: &CoordinatorContext,
    author: &str,
    name: &str,
    action: AuditAction,
    settings: NamespaceSettings,
) -> Result<AuditedUpdate<NamespaceSettings>, Status> {
    let text = entries::encode(&settings).map_err(internal_status)?;
    if text.len() > MAX_SETTINGS_BYTES {
        return Err(Status::invalid_argument(format!(
            "the allowed locations are longer than {MAX_SETTINGS_BYTES} bytes in total; allow a common parent instead"
        )));
    }
    let event = AuditEvent { user: author.to_owned(), namespace: Some(name.to_owned()), action, object: name.to_owned() };
    let audit_record = build_detailed_change(context, event, Some(text)).map_err(internal_status)?;
    Ok(AuditedUpdate { value: Some(settings), audit_record })
}

pub(super) fn namespace_not_found(name: &str) -> Status {
    Status::not_found(format!("namespace `{name:.100}` has not been created; create it with `sheaf namespaces create`"))
}

/// Checks the name of a new namespace. It becomes the name of a directory in the store, so it must not be `.` or `..`.
fn check_namespace_name(name: &str) -> Result<(), Status> {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid_char = |c: char| is_alphanumeric(c) || matches!(c, '-' | '_' | '.');
    if name.len() <= MAX_NAME_BYTES && name.starts_with(is_alphanumeric) && name.chars().all(is_valid_char) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "invalid namespace `{name:.100}`; use at most {MAX_NAME_BYTES} characters from a-z, 0-9, `-`, `_` and `.`, and start \
         with a letter or a digit"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_older_releases_keep_their_form_and_allow_no_code() -> serde_json::Result<()> {
        let stored = r#"{"allowed_locations":["/data"],"max_running_jobs":2,"max_queued_jobs":null}"#;
        let settings: NamespaceSettings = serde_json::from_str(stored)?;
        assert!(!settings.allow_python);
        assert_eq!(serde_json::to_string(&settings)?, stored);
        Ok(())
    }

    #[test]
    fn a_name_is_a_single_directory_name() {
        assert!(["team-a", "7", "a.b_c"].into_iter().all(|name| check_namespace_name(name).is_ok()));
        for name in ["", ".", "..", "a/b", "*", "Team", "-a", &"a".repeat(MAX_NAME_BYTES + 1)] {
            assert!(check_namespace_name(name).is_err(), "{name}");
        }
    }
}
