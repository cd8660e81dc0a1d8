//! Plumbing that coordinator, worker and client share: connections, TLS, secrets, memory budget, telemetry. It decides
//! nothing.

pub mod admin;
pub mod auth;
pub mod broadcast;
pub mod connect;
pub mod listen;
pub mod memory;
pub mod metrics;
pub mod pki;
mod role;
pub mod secret;
pub mod shutdown;
pub mod telemetry;
pub mod tls;
pub mod webhook;
