//! Multi-tenancy: isolates the data, models and jobs of the namespaces that an administrator has created.
//!
//! Isolation rests on one mechanism. All work for a created namespace uses a *scoped context*: a `CoordinatorContext`
//! whose store is `STORE/namespaces/NAME`, and whose object stores allow only that directory and the namespace's
//! locations. Validation, planning and the job drivers are unaware of namespaces, and cannot reach anything else.
//!
//! Workers may access more than one namespace, but they never choose a location. They read the files that the scoped
//! context has pinned, and write to the directories that it has resolved. An inspection task resolves its own paths, so
//! it receives the scoped context's locations and narrows its object stores in the same way.
//!
//! A namespace that was never created uses the cluster-wide context.

mod audit;
mod documents;
mod locations;
mod quotas;
mod scope;
mod sharing;
mod user_code;
mod visibility;

pub use audit::{describe_action, record_action, record_submission, record_table_change, recover_submission_record};
pub(crate) use audit::{record_foreign_changes, record_shared_reads};
pub use documents::{find_worker_documents, share_documents};
pub use locations::{check_job_outputs, check_locations, namespace_directory, resolve_namespace};
pub use quotas::{
    SPENDING_CHECK_INTERVAL, apply_quotas, check_budget, check_spending, check_upload_quota, describe_spent_budget,
    find_settings, reserve_queue_slot, wait_for_hard_limit, wait_for_time_limit,
};
pub use scope::{
    create_spec_reference, enter_job_namespace, enter_namespace, find_job_store, list_stores, load_spec, open_job_store,
    parse_spec_hash, serve_in_namespace,
};
pub(crate) use sharing::{admit_shared_reads, find_foreign_changes, open_shared_catalogs, resolve_inputs, wait_for_revocation};
pub use user_code::{check_python_permission, describe_python_denial, may_run_python};
pub use visibility::{can_view, can_view_all, end_on_revocation, require_any_role};
