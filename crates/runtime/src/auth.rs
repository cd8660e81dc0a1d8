//! Authentication and role-based authorization of gRPC calls.
//!
//! | file | content |
//! |---|---|
//! | `auth/table.rs` | the roles that may call each method; unlisted methods are denied |
//! | `auth/layer.rs` | the tower layer that authenticates the caller and checks the table |
//! | `auth/log_rate_limit.rs` | rate limiting of log lines about rejected calls |

mod layer;
mod log_rate_limit;
mod table;

pub use crate::role::PeerRole;
pub use layer::{AuthLayer, AuthMethod, AuthMiddleware, ConnectionExpiry, ConnectionOrigin};
pub use log_rate_limit::{LogDecision, LogRateLimiter};
pub use table::{BALLISTA_METHODS, HEALTH_METHODS, MethodAccess, find_access, listed_methods};

/// The authenticated caller. Services read it from the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedPeer {
    /// The name in the caller's certificate, or `local` if it authenticated with a shared secret.
    pub name: String,
    /// The roles that the caller holds.
    pub roles: &'static [PeerRole],
}
