//! Role-based access control: API tokens, roles per namespace, the settings of namespaces, and the audit log.
//!
//! All of it is stored in the key-value entries of the replicated state. A change and its audit record are one log entry.
//!
//! | File | Purpose |
//! |---|---|
//! | `caller.rs` | the authenticated user of a request, and the permission checks |
//! | `verifier.rs` | verifies API tokens for the authentication layer, on the leader and on followers |
//! | `tokens.rs` | creates, lists and revokes API tokens |
//! | `roles.rs` | the roles, and their grants to users |
//! | `table_grants.rs` | the tables, views and databases that namespaces share |
//! | `namespaces.rs` | the allowed locations and the quota of a namespace |
//! | `connections.rs` | the databases and catalogs that are stored in the cluster |
//! | `audit_log.rs` | writes and reads audit records, and archives old ones in the store |
//! | `entries.rs` | reads and updates JSON values in the replicated state |

pub mod audit_log;
mod caller;
pub(crate) mod connections;
mod entries;
pub mod namespaces;
pub mod roles;
pub(crate) mod table_grants;
pub mod tokens;
mod verifier;

pub use audit_log::{AuditAction, AuditEvent, audit, build_audit_change};
pub use caller::Caller;
pub use namespaces::{NamespaceSettings, find_namespace, list_namespaces};
pub use roles::{ALL_NAMESPACES, NamespaceRole};
pub use verifier::ReplicatedTokenVerifier;
