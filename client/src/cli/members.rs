//! Arguments for replicated coordinators: the Raft flags of `sheaf coordinator`, and `sheaf cluster members`, `backup` and
//! `restore`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use sheaf_cluster_consensus::{DEFAULT_ELECTION_TIMEOUT, GroupOptions};
use sheaf_cluster_runtime::connect::split_addresses;

use super::{ClusterRequestArgs, OutputFormat, duration};

/// The addresses of a group's members, by node id.
type PeerAddresses = BTreeMap<u64, String>;

/// Flags that make a coordinator a member of a Raft group.
#[derive(Debug, Args)]
pub struct GroupArgs {
    /// ID of this coordinator in its Raft group; it must be the same at every start
    #[arg(long, env = "SHEAF_NODE_ID", default_value_t = 1, value_name = "N")]
    pub node_id: u64,
    /// IDs and addresses of all members of a new group, including this one. The group forms once all of them are running;
    /// afterwards, the membership in the Raft log applies [default: a group of one]
    #[arg(long, env = "SHEAF_PEERS", value_name = "ID=HOST:PORT,...", value_parser = parse_peers)]
    pub peers: Option<PeerAddresses>,
    /// Never forms a group, and waits for `sheaf cluster members add`; --peers is then ignored
    #[arg(long)]
    pub join_existing: bool,
    /// Time without a leader after which an election may start. Heartbeats are sent ten times as often [default: 1500ms]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub election_timeout: Option<Duration>,
    /// Lets a group whose majority has lost its state continue from the log entry INDEX, which the coordinator's log names
    #[arg(long, value_name = "INDEX")]
    pub accept_data_loss: Option<u64>,
}

impl GroupArgs {
    /// Returns the options of the coordinator's Raft member.
    pub fn to_options(&self) -> GroupOptions {
        GroupOptions {
            node_id: self.node_id,
            // A replacement often inherits SHEAF_PEERS from the configuration of the original members.
            peers: self.peers.clone().filter(|_| !self.join_existing).unwrap_or_default(),
            join_existing: self.join_existing,
            election_timeout: self.election_timeout.unwrap_or(DEFAULT_ELECTION_TIMEOUT),
            accept_data_loss: self.accept_data_loss,
        }
    }
}

/// Subcommands of `sheaf cluster members`.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// Lists the members and their roles
    #[command(
        after_help = "Example:\n  sheaf cluster members list -o json\n\nAny member answers, even without a leader. A follower's \
             answer may be out of date."
    )]
    List(ClusterRequestArgs),
    /// Adds a running coordinator as a learner, waits until it has caught up, and makes it a voter
    #[command(
        after_help = "Example:\n  sheaf coordinator --node-id 2 --join-existing ...      on the new machine\n  sheaf cluster \
             members add 2=c2.example.net:7433"
    )]
    Add {
        /// Node ID of the coordinator, and the address at which the other members reach it
        #[arg(value_name = "ID=HOST:PORT", value_parser = parse_member)]
        member: (u64, String),
        /// Output format and cluster connection.
        #[command(flatten)]
        request: ClusterRequestArgs,
    },
    /// Removes a member; the leader first hands over to another one
    #[command(after_help = "Example:\n  sheaf cluster members remove 2")]
    Remove {
        /// Node ID of the coordinator
        id: u64,
        /// Output format and cluster connection.
        #[command(flatten)]
        request: ClusterRequestArgs,
    },
    /// Makes another member the leader, and waits until it is elected; running jobs resume there
    #[command(after_help = "Example:\n  sheaf cluster members transfer 2")]
    Transfer {
        /// Node ID of the new leader [default: the most up-to-date follower]
        id: Option<u64>,
        /// Output format and cluster connection.
        #[command(flatten)]
        request: ClusterRequestArgs,
    },
}

/// Arguments of `sheaf cluster backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// File to write; an existing one is replaced
    pub file: PathBuf,
    /// Output format and cluster connection.
    #[command(flatten)]
    pub request: ClusterRequestArgs,
}

/// Arguments of `sheaf cluster restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// File that `sheaf cluster backup` wrote
    pub file: PathBuf,
    /// State directory to create; it must be new or empty
    #[arg(long, value_name = "DIR")]
    pub state: PathBuf,
    /// Store of the cluster, to find out which of the unfinished jobs have ended since the backup
    #[arg(long, value_name = "LOCATION")]
    pub store: Option<String>,
    /// ID of the coordinator that will use the directory
    #[arg(long, env = "SHEAF_NODE_ID", default_value_t = 1, value_name = "N")]
    pub node_id: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: OutputFormat,
}

/// Parses one `ID=HOST:PORT`.
fn parse_member(text: &str) -> Result<(u64, String), String> {
    let (id, address) = text.split_once('=').ok_or_else(|| format!("expected ID=HOST:PORT, got `{text}`"))?;
    let id = id.trim().parse().map_err(|_| format!("invalid node ID `{id}`: expected an integer such as 1"))?;
    match &split_addresses(address).map_err(|error| error.to_string())?[..] {
        [address] => Ok((id, address.clone())),
        _ => Err(format!("node {id} has several addresses; give it one")),
    }
}

/// Parses a comma-separated list of `ID=HOST:PORT`. Empty items are dropped, because such lists are often generated.
fn parse_peers(text: &str) -> Result<PeerAddresses, String> {
    let mut peers = PeerAddresses::new();
    for item in text.split(',').filter(|item| !item.trim().is_empty()) {
        let (id, address) = parse_member(item)?;
        if peers.insert(id, address).is_some() {
            return Err(format!("node {id} is listed twice; give each member its own ID"));
        }
    }
    Ok(peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_parsed_and_errors_name_the_item() {
        assert_eq!(parse_peers("2=[::1]:2, 1=a:1,"), Ok([(1, "a:1".to_owned()), (2, "[::1]:2".to_owned())].into()));
        for (text, expected) in [
            ("a:1", "got `a:1`"),
            ("x=a:1", "node ID `x`"),
            ("1=a", "`a` is not HOST:PORT"),
            ("1=a:1,1=b:1", "node 1 is listed twice"),
        ] {
            assert!(parse_peers(text).is_err_and(|error| error.contains(expected)), "{text}: {:?}", parse_peers(text));
        }
    }
}
