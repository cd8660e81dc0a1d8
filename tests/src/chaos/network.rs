//! Network partitions between simulated hosts, using network namespaces, veth pairs and nftables.
//!
//! All hosts are attached to a bridge on host 0, the *hub*. The network has no link to the real machine's network. The
//! hosts share the machine's file system.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The error message for a machine on which the network cannot be created.
const REQUIREMENTS: &str = "this test needs `unshare` and `nsenter` (util-linux), `ip` (iproute2), `nft` (nftables) and the \
    right to make network namespaces: run it as root, or allow unprivileged user namespaces \
    (sysctl kernel.apparmor_restrict_unprivileged_userns=0)";

/// The number of the host that has the bridge.
pub const HUB_HOST: u64 = 0;

/// A private network of hosts, numbered from 0, whose links can be cut.
#[derive(Debug)]
pub struct IsolatedNetwork {
    /// For each host, the process that keeps its namespace alive. It exits when its standard input closes, and
    /// therefore also if the test is killed.
    holders: Vec<Child>,
}

impl IsolatedNetwork {
    /// Creates the hub and the hosts 1 to `hosts`.
    pub fn new(hosts: u64) -> Self {
        let mut unshare = Command::new("unshare");
        unshare.args((!is_root()).then_some("--map-root-user"));
        let mut network = Self { holders: vec![start_holder(unshare)] };
        // Without a fixed MAC address, the bridge would change its address whenever a host is attached.
        network.run_script(HUB_HOST, "ip link add lan address 02:00:00:00:00:01 type bridge");
        for host in 1..=hosts {
            let holder = start_holder(network.command(HUB_HOST, Path::new("unshare")));
            let attach = format!(
                "ip link add name host{host} type veth peer name lan netns {}; ip link set dev host{host} master lan up",
                holder.id()
            );
            network.holders.push(holder);
            network.run_script(HUB_HOST, &attach);
        }
        for host in HUB_HOST..=hosts {
            let configure = format!(
                "ip link set lo up; ip addr add {}/24 dev lan; ip link set lan up; nft add table ip faults; \
                 nft 'add chain ip faults input {{ type filter hook input priority 0; }}'",
                Self::address(host)
            );
            network.run_script(host, &configure);
        }
        network
    }

    /// Returns the address of a host, which is in the range that RFC 5737 reserves for documentation.
    pub fn address(host: u64) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, 10 + u8::try_from(host).unwrap())
    }

    /// Returns a command that runs `program` on a host.
    ///
    /// `nsenter` replaces itself with the program, so signals to the child reach the program directly.
    pub fn command(&self, host: u64, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg("--target").arg(self.holders[host as usize].id().to_string()).arg("--net");
        command.args((!is_root()).then_some(["--user", "--preserve-credentials"]).into_iter().flatten());
        command.arg("--").arg(program);
        command
    }

    /// Silently drops all packets from one host to another. Packets in the other direction still arrive.
    pub fn drop_packets(&self, from: u64, to: u64) {
        self.run_script(to, &format!("nft add rule ip faults input ip saddr {} counter drop", Self::address(from)));
    }

    /// Silently drops the packets from one host to a TCP port of another, as a firewall does. Connections that `to`
    /// opens still work in both directions.
    pub fn block_port(&self, from: u64, to: u64, port: u16) {
        let source = Self::address(from);
        self.run_script(to, &format!("nft add rule ip faults input ip saddr {source} tcp dport {port} counter drop"));
    }

    /// Drops all packets between `host` and each of `others`, in both directions.
    pub fn partition(&self, host: u64, others: &[u64]) {
        for other in others {
            self.drop_packets(host, *other);
            self.drop_packets(*other, host);
        }
    }

    /// Removes all faults, and returns the number of packets that they dropped.
    pub fn heal(&self) -> u64 {
        let heal_host = |host| self.run_script(host, "nft list chain ip faults input; nft flush chain ip faults input");
        let rules: String = (0..self.holders.len() as u64).map(heal_host).collect();
        rules.split("counter packets ").skip(1).map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    /// Runs a shell script on a host and returns its output.
    fn run_script(&self, host: u64, script: &str) -> String {
        // `ip` and `nft` are often not on a user's path.
        let script = format!("PATH=\"$PATH:/usr/sbin:/sbin\"; {script}");
        let output = self.command(host, Path::new("sh")).args(["-ec", &script]).output().expect(REQUIREMENTS);
        assert!(output.status.success(), "{REQUIREMENTS}: `{script}` failed on host {host}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for IsolatedNetwork {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            // The namespace disappears when its last process exits. An error means that the holder has already exited.
            let _ = holder.kill();
            let _ = holder.wait();
        }
    }
}

/// Starts a process in a new network namespace, and returns once the namespace exists.
fn start_holder(mut unshare: Command) -> Child {
    unshare.args(["--net", "sh", "-c", "echo ready; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = unshare.spawn().expect(REQUIREMENTS);
    // No script may run before this line has arrived, or it would configure the machine's own network.
    let first_line = BufReader::new(holder.stdout.take().unwrap()).lines().next();
    assert!(first_line.is_some_and(|line| line.is_ok_and(|line| line == "ready")), "{REQUIREMENTS}");
    holder
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
