//! Authentication and role-based authorization of gRPC calls.
//!
//! | file | content |
//! |---|---|
//! | `auth/table.rs` | the roles that may call each method; unlisted methods are denied |
//! | `auth/layer.rs` | the tower layer that authenticates the caller and checks the table |
//! | `auth/token_verifier.rs` | the interface through which the layer verifies API tokens |
//! | `auth/log_rate_limit.rs` | rate limiting of log lines about rejected calls |

mod layer;
mod log_rate_limit;
mod table;
mod token_verifier;

pub use crate::role::PeerRole;
pub use layer::{AuthLayer, AuthMethod, AuthMiddleware, ConnectionExpiry, ConnectionOrigin};
pub use log_rate_limit::{LogDecision, LogRateLimiter};
pub use table::{BALLISTA_METHODS, HEALTH_METHODS, MethodAccess, TokenAccess, find_access, find_token_access, listed_methods};
pub use token_verifier::{TokenVerifier, VerifiedToken};

/// The name of every caller that authenticates with a shared secret.
pub const SECRET_HOLDER_NAME: &str = "local";

/// The authenticated caller. Services read it from the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedPeer {
    /// The name in the caller's certificate, the user of its API token, or `local` for a shared secret.
    pub name: String,
    /// The roles that the caller holds. An API token has none of them; its user has roles in namespaces instead.
    pub roles: &'static [PeerRole],
}
