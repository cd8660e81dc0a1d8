//! Replicated coordinators in a test cluster: the members of a Raft group, their addresses and certificates, and the
//! search for their leader.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use serde_json::Value;

use super::{GroupNetwork, GroupOptions, LOG_FILTER, MemberLaunchOptions, NodeProcess, TestCluster};
use crate::chaos::{HUB_HOST, InjectedFault, IsolatedNetwork, SmallDisk};
use crate::process::CommandTemplate;

/// The port of the members that have a host of their own.
pub const MEMBER_PORT: u16 = 7433;

/// The time after which a member that has not answered is asked again.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The coordinators of a cluster that has several.
#[derive(Debug)]
pub(super) struct CoordinatorGroup {
    members: BTreeMap<u64, MemberSlot>,
    uses_tls: bool,
    /// The network in which member `N` runs on host `N`, and the workers and clients on the hub.
    network: Option<IsolatedNetwork>,
}

/// The current process of a member, and the options for restarting it.
#[derive(Debug)]
struct MemberSlot {
    address: SocketAddr,
    node: Option<NodeProcess>,
    launch: MemberLaunchOptions,
    disk: Option<SmallDisk>,
}

impl CoordinatorGroup {
    /// Assigns the addresses and creates the hosts and disks. No member is started.
    pub(super) fn new(options: &GroupOptions, folder: &Path) -> Self {
        let network = (options.network == GroupNetwork::SeparateHosts).then(|| IsolatedNetwork::new(options.members));
        assert!(network.is_none() || options.disk_bytes.is_none(), "members on separate hosts cannot have small disks");
        let create_slot = |id| MemberSlot {
            address: if network.is_some() { (IsolatedNetwork::address(id), MEMBER_PORT).into() } else { find_free_address() },
            node: None,
            launch: MemberLaunchOptions::with_peers(1..=options.members),
            disk: options.disk_bytes.map(|bytes| SmallDisk::new(&folder.join(format!("state-{id}")), bytes)),
        };
        let members = (1..=options.members).map(|id| (id, create_slot(id))).collect();
        Self { members, uses_tls: options.network != GroupNetwork::Loopback, network }
    }

    /// Returns the names of the members' logs.
    pub(super) fn process_names(&self) -> Vec<String> {
        self.members.keys().map(|id| member_name(*id)).collect()
    }

    /// Returns the addresses of all members, separated by commas.
    pub(super) fn address_list(&self) -> String {
        self.members.values().map(|slot| slot.address.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Returns a command that runs `program` on a host.
    pub(super) fn command_on(&self, host: u64, program: &Path) -> Command {
        self.network.as_ref().map_or_else(|| Command::new(program), |network| network.command(host, program))
    }

    /// Sets the log filter, the members' addresses, and the certificate that was issued for `identity` if the group
    /// uses TLS.
    pub(super) fn set_environment(&self, command: &mut Command, identity: &str) {
        // As in production, openraft's own log is off, because it reports routine events of an election as errors.
        command.env("SHEAF_LOG", format!("{LOG_FILTER},openraft=off")).env("SHEAF_ADDR", self.address_list());
        if self.uses_tls {
            command.env_remove("SHEAF_SECRET").env("SHEAF_TLS_CA", "tls/ca.pem");
            command.env("SHEAF_TLS_CERT", format!("tls/{identity}.pem")).env("SHEAF_TLS_KEY", format!("tls/{identity}.key"));
        }
    }
}

fn member_name(id: u64) -> String {
    format!("coordinator-{id}")
}

/// Returns a free port on a loopback address that nothing else uses.
///
/// The members must know each other's ports before they start, and keep them across restarts. On 127.0.0.1, a
/// concurrent test could take the port in the meantime.
fn find_free_address() -> SocketAddr {
    static NEXT_ADDRESS: AtomicU8 = AtomicU8::new(0);
    let [high, low] = (std::process::id() as u16).to_be_bytes();
    let address = Ipv4Addr::new(127, high.max(1), low, 1 + NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed) % 250);
    TcpListener::bind((address, 0)).unwrap().local_addr().unwrap()
}

impl TestCluster {
    fn group(&self) -> &CoordinatorGroup {
        self.group.as_ref().expect("the cluster has a group of coordinators")
    }

    fn member_slot(&mut self, id: u64) -> &mut MemberSlot {
        let slot = self.group.as_mut().and_then(|group| group.members.get_mut(&id));
        slot.unwrap_or_else(|| panic!("the cluster has no member {id}"))
    }

    /// Allows the warnings of a failover, and issues the certificates if the group uses TLS.
    pub(super) fn prepare_group(&mut self) {
        // On a busy machine, the leader may change even before a kill or a partition.
        self.declare_fault(InjectedFault::Failover);
        if !self.group().uses_tls {
            return;
        }
        std::fs::create_dir_all(self.folder().join("tls")).unwrap();
        self.run(&["pki", "init"]).succeeded();
        let issue = |arguments: &[&str]| self.run(&[&["pki", "issue", "--out", "tls"], arguments].concat()).succeeded();
        for role in ["client", "worker"] {
            issue(&["--role", role, "--name", role]);
        }
        for (id, slot) in &self.group().members {
            issue(&["--role", "coordinator", "--name", &member_name(*id), "--host", &slot.address.ip().to_string()]);
        }
    }

    /// Returns the IDs of the members, whether or not they are running. A single coordinator has none.
    pub fn member_ids(&self) -> Vec<u64> {
        self.group.iter().flat_map(|group| group.members.keys().copied()).collect()
    }

    /// Returns the IDs of all members but one.
    pub fn other_members(&self, id: u64) -> Vec<u64> {
        self.member_ids().into_iter().filter(|other| *other != id).collect()
    }

    /// Returns the `HOST:PORT` of a member.
    pub fn member_address(&self, id: u64) -> String {
        self.group().members[&id].address.to_string()
    }

    /// Returns `ID=HOST:PORT`, as `--peers` and `sheaf cluster members add` take it.
    pub fn peer_argument(&self, id: u64) -> String {
        format!("{id}={}", self.member_address(id))
    }

    /// Returns the state directory of a member.
    pub fn member_state(&self, id: u64) -> PathBuf {
        self.folder().join(format!("state-{id}"))
    }

    /// Returns the small disk that holds the state of a member.
    pub fn member_disk(&self, id: u64) -> &SmallDisk {
        self.group().members[&id].disk.as_ref().expect("the members have small disks")
    }

    /// Returns the network of a group on separate hosts. A member's host has the member's ID as its number.
    pub fn network(&self) -> &IsolatedNetwork {
        self.group().network.as_ref().expect("the members are on separate hosts")
    }

    /// Returns the process of a member.
    pub fn member(&mut self, id: u64) -> &mut NodeProcess {
        self.member_slot(id).node.as_mut().unwrap_or_else(|| panic!("member {id} was not started"))
    }

    /// Starts a member with the options of its previous start. By default, all members form the group together.
    pub fn start_member(&mut self, id: u64) {
        let launch = self.member_slot(id).launch.clone();
        self.start_member_with(id, launch);
    }

    /// Starts a member with the given options, which also apply to its restarts. Does not wait for it.
    pub fn start_member_with(&mut self, id: u64, launch: MemberLaunchOptions) {
        let name = member_name(id);
        let mut command = match &self.group().members[&id].disk {
            Some(disk) => disk.command(&self.program, self.folder()),
            None => self.command_on(id, &self.program),
        };
        let store = launch.store.clone().unwrap_or_else(|| self.store_location());
        self.add_coordinator_arguments(&mut command, &self.member_address(id), &self.member_state(id), &store);
        command.args(["--node-id", &id.to_string()]);
        if launch.peers.is_empty() {
            command.arg("--join-existing");
        } else {
            command.arg("--peers").arg(launch.peers.iter().map(|peer| self.peer_argument(*peer)).collect::<Vec<_>>().join(","));
        }
        self.set_environment(&mut command, &name);
        // Each coordinator saves a context, as it would on its own machine.
        command.env("SHEAF_CONFIG_DIR", self.folder().join(format!("config-{id}")));
        if let Some(server) = launch.s3_store.as_ref().or(self.setup.s3_store.as_ref()) {
            command.env("SHEAF_STORES", server.stores_config_for(id).to_string());
        }
        let node = NodeProcess::start(&name, command, &self.log_path(&name));
        let slot = self.member_slot(id);
        (slot.node, slot.launch) = (Some(node), launch);
    }

    /// Returns a client on the hub that knows the addresses of all members.
    pub fn client(&self) -> CommandTemplate {
        self.client_on(HUB_HOST)
    }

    /// Returns a client on a host that knows the addresses of all members.
    pub fn client_on(&self, host: u64) -> CommandTemplate {
        let mut command = self.command_on(host, &self.program);
        self.set_environment(&mut command, "client");
        command.env("SHEAF_LOG", "warn");
        CommandTemplate(command)
    }

    /// Runs a command on a member's host, with only that member's address. Returns its JSON output if it succeeds.
    fn query_member(&self, id: u64, arguments: &[&str]) -> Option<Value> {
        let address = self.member_address(id);
        let output = self.client_on(id).start(&[arguments, &["--addr", &address, "-o", "json"]].concat()).wait(QUERY_TIMEOUT)?;
        assert_ne!(output.code, 2, "`sheaf {}` was rejected: {output:?}", arguments.join(" "));
        (output.code == 0).then(|| output.json())
    }

    /// Returns a member's own view of the group, which is the output of `sheaf cluster members list`, if it answers.
    pub fn list_members(&self, id: u64) -> Option<Value> {
        self.query_member(id, &["cluster", "members", "list"])
    }

    /// Returns the leader according to a member, if the member answers and knows of one.
    pub fn leader_known_to(&self, id: u64) -> Option<u64> {
        self.list_members(id)?["leader"].as_u64()
    }

    /// Waits until all members agree on a leader that serves requests, and returns it.
    #[track_caller]
    pub fn wait_leader(&mut self) -> u64 {
        self.wait_leader_among(&self.member_ids())
    }

    /// Waits until the given members are voters, and agree that one of them is the leader. Returns the leader once it
    /// serves requests.
    #[track_caller]
    pub fn wait_leader_among(&mut self, ids: &[u64]) -> u64 {
        self.wait_until(&format!("the members {ids:?} to agree on a leader"), |cluster| {
            for id in ids {
                if let Some(status) = cluster.member(*id).exit_status() {
                    panic!("member {id} exited with {status}:\n{}", cluster.member(*id).tail(40));
                }
            }
            let leader = cluster.leader_known_to(ids[0]).filter(|leader| ids.contains(leader))?;
            let is_voter = |view: &Value, id: u64| {
                view["members"].as_array().into_iter().flatten().any(|member| member["id"] == id && member["role"] != "learner")
            };
            let agrees =
                |id: &u64| cluster.list_members(*id).is_some_and(|view| view["leader"] == leader && is_voter(&view, *id));
            (ids.iter().all(agrees) && cluster.query_member(leader, &["cluster", "status"]).is_some()).then_some(leader)
        })
    }

    /// Kills the leader with SIGKILL, and returns its ID. All members must be running.
    #[track_caller]
    pub fn kill_leader(&mut self) -> u64 {
        let leader = self.wait_leader();
        self.member(leader).kill();
        leader
    }
}
