//! Users and permissions: API tokens, role-based access control, isolation of namespaces, quotas and the audit log.
//!
//! Every test runs real processes with TLS, and two teams that have the namespaces `red` and `blue`.
#![expect(clippy::unwrap_used, reason = "tests")]

mod audit;
mod grpc_methods;
mod harness;
mod http_routes;
mod isolation;
mod quotas;
mod remote;
mod tokens;
