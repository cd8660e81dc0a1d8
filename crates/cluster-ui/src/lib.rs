//! The web UI: static pages, and the JSON API that they use, which `web/openapi.json` describes.
//!
//! The server reads a store, or is a gRPC client of a cluster. It calls the cluster with each user's own credentials, even
//! inside a coordinator's process, so permissions, the audit log and failover work as they do for the command line.

mod api;
mod assets;
mod backend;
mod endpoint;
mod error;
mod host;
mod server;
mod sessions;
mod state;

pub use endpoint::{EndpointError, EndpointOptions, UiEndpoint};
pub use error::ApiError;
pub use host::HostRequest;
pub use server::UiServer;
pub use state::UiSource;
