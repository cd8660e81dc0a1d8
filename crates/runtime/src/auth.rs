//! Authentication and role-based authorization of gRPC calls.
//!
//! | file | content |
//! |---|---|
//! | `auth/table.rs` | the roles that may call each method; unlisted methods are denied |
//! | `auth/layer.rs` | the tower layer that authenticates the caller and checks the table |
//! | `auth/log_rate_limit.rs` | rate limiting of log lines about rejected calls |

mod guard;
mod sparing;
mod table;

pub use crate::role::Role;
pub use guard::{Door, Guard, GuardLayer, Origin, Validity};
pub use sparing::{Line, Sparing};
pub use table::{Access, ENGINE_METHODS, HEALTH_METHODS, allowed, listed};

/// The authenticated caller. Services read it from the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The name in the caller's certificate, or `local` if it authenticated with a shared secret.
    pub name: String,
    /// The roles that the caller holds.
    pub roles: &'static [Role],
}
