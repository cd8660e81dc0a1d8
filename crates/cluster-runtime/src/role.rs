//! The roles of authenticated peers: coordinator, worker and client.

use std::fmt;
use std::str::FromStr;

/// The role of an authenticated peer in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerRole {
    /// A coordinator process.
    Coordinator,
    /// A worker process.
    Worker,
    /// A user's client, such as the command line.
    Client,
}

impl PeerRole {
    /// All roles.
    pub const ALL: &'static [PeerRole] = &[PeerRole::Coordinator, PeerRole::Worker, PeerRole::Client];

    /// Returns the name used in certificates and join tokens.
    pub fn name(self) -> &'static str {
        match self {
            PeerRole::Coordinator => "coordinator",
            PeerRole::Worker => "worker",
            PeerRole::Client => "client",
        }
    }

    /// Returns a static slice that contains only this role.
    pub fn as_slice(self) -> &'static [PeerRole] {
        match self {
            PeerRole::Coordinator => &[PeerRole::Coordinator],
            PeerRole::Worker => &[PeerRole::Worker],
            PeerRole::Client => &[PeerRole::Client],
        }
    }
}

impl fmt::Display for PeerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for PeerRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let matching_role = PeerRole::ALL.iter().find(|role| role.name() == text);
        matching_role.copied().ok_or_else(|| format!("unknown role `{text}`; expected coordinator, worker or client"))
    }
}
