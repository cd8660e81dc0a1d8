//! Process infrastructure shared by the coordinator, the worker and the client: gRPC connections, TLS, authentication,
//! the memory budget, metrics and logging. It contains no scheduling logic.

pub mod admin;
pub mod api_token;
pub mod auth;
pub mod broadcast;
pub mod compatibility;
pub mod connect;
pub mod hold;
pub mod http_server;
pub mod lanes;
pub mod leader;
pub mod line_quota;
pub mod listen;
pub mod memory;
pub mod metrics;
pub mod pki;
mod role;
pub mod secret;
pub mod shutdown;
pub mod telemetry;
pub mod tls;
