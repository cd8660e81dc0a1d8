//! Who calls, and what they may: roles, the peer behind a connection, the table of methods, and the one
//! layer that lets a call through to a service or refuses it.
//!
//! | file | what it does |
//! |---|---|
//! | `auth/table.rs` | method → roles; a method that is not in it is refused |
//! | `auth/guard.rs` | the layer over every service: finds the peer, asks the table |
//! | `auth/sparing.rs` | few log lines about many refusals |

mod guard;
mod sparing;
mod table;

pub use crate::role::Role;
pub use guard::{Door, Guard, GuardLayer, Origin, Validity};
pub use sparing::{Line, Sparing};
pub use table::{Access, ENGINE_METHODS, HEALTH_METHODS, allowed, listed};

/// The authenticated caller. Services find it among a request's extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Name in its certificate; `local` for a holder of the run's secret.
    pub name: String,
    /// What it may act as.
    pub roles: &'static [Role],
}
