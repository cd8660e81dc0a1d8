//! The roles of authenticated peers: coordinator, worker and client.

use std::fmt;
use std::str::FromStr;

/// What a peer is to the cluster. People's roles (viewer, operator) come later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Leads: a coordinator.
    Coordinator,
    /// Computes: a worker process.
    Worker,
    /// Asks: a person's program.
    Client,
}

impl Role {
    /// All roles.
    pub const ALL: &'static [Role] = &[Role::Coordinator, Role::Worker, Role::Client];

    /// Its name, as certificates and tokens write it.
    pub fn name(self) -> &'static str {
        match self {
            Role::Coordinator => "coordinator",
            Role::Worker => "worker",
            Role::Client => "client",
        }
    }

    /// A list of this role alone.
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
        found.copied().ok_or_else(|| format!("`{text}` is no role: coordinator, worker or client"))
    }
}
