//! The roles of authenticated peers: coordinator, worker and client.

use std::fmt;
use std::str::FromStr;

/// The role of an authenticated peer in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A coordinator process.
    Coordinator,
    /// A worker process.
    Worker,
    /// A user's client, such as the command line.
    Client,
}

impl Role {
    /// All roles.
    pub const ALL: &'static [Role] = &[Role::Coordinator, Role::Worker, Role::Client];

    /// Returns the name used in certificates and join tokens.
    pub fn name(self) -> &'static str {
        match self {
            Role::Coordinator => "coordinator",
            Role::Worker => "worker",
            Role::Client => "client",
        }
    }

    /// Returns a static slice that contains only this role.
    pub fn alone(self) -> &'static [Role] {
        match self {
            Role::Coordinator => &[Role::Coordinator],
            Role::Worker => &[Role::Worker],
            Role::Client => &[Role::Client],
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Role::ALL.iter().find(|role| role.name() == text);
        found.copied().ok_or_else(|| format!("unknown role `{text}`; expected coordinator, worker or client"))
    }
}
