//! Partition scenarios for a group of three coordinators, each of which runs in its own network namespace.

use std::time::{Duration, Instant};

use super::client_load::SMALL_JOB;
use super::failover::{group_options, start_loaded_cluster};
use super::{ScenarioConfig, ScenarioMeasurements};
use crate::chaos::{HUB_HOST, IsolatedNetwork};
use crate::cluster::{GroupNetwork, MEMBER_PORT};

/// A fault in the network between the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NetworkPartition {
    /// The leader cannot reach the followers, but its workers and clients still reach it.
    LeaderFromFollowers,
    /// The leader can reach nothing.
    LeaderFromAll,
    /// The leader's packets arrive, but not those of the followers. Entries are replicated without the leader's
    /// knowledge, so their clients retry a write that the next leader commits.
    RepliesToLeader,
    /// The leader cannot connect to the followers, but they can connect to it.
    ConnectionsFromLeader,
    /// No member can connect to one follower, which keeps asking them for their votes.
    ConnectionsToFollower,
}

impl NetworkPartition {
    /// Injects the fault.
    pub(super) fn inject(self, network: &IsolatedNetwork, leader: u64, followers: &[u64]) {
        match self {
            Self::LeaderFromFollowers => network.partition(leader, followers),
            Self::LeaderFromAll => network.partition(leader, &[followers, &[HUB_HOST]].concat()),
            Self::RepliesToLeader => followers.iter().for_each(|follower| network.drop_packets(*follower, leader)),
            Self::ConnectionsFromLeader => {
                followers.iter().for_each(|follower| network.block_port(leader, *follower, MEMBER_PORT))
            }
            Self::ConnectionsToFollower => {
                followers[1..].iter().chain([&leader]).for_each(|member| network.block_port(*member, followers[0], MEMBER_PORT));
            }
        }
    }

    /// Returns whether the leader loses its quorum.
    pub(super) fn deposes_leader(self) -> bool {
        self != Self::ConnectionsToFollower
    }

    fn describe(self) -> &'static str {
        match self {
            Self::LeaderFromFollowers => "leader cut off from the followers",
            Self::LeaderFromAll => "leader cut off from all hosts",
            Self::RepliesToLeader => "packets from the followers to the leader dropped",
            Self::ConnectionsFromLeader => "connections from the leader to the followers blocked",
            Self::ConnectionsToFollower => "connections to one follower blocked",
        }
    }
}

/// Row 7: cuts the leader off from the other coordinators, and then from the workers and clients as well.
pub fn leader_partitioned(config: &ScenarioConfig) -> ScenarioMeasurements {
    run_partitions(config, &[NetworkPartition::LeaderFromFollowers, NetworkPartition::LeaderFromAll])
}

/// Row 8 for a group: one-way partitions between the coordinators.
pub fn one_way_partitions(config: &ScenarioConfig) -> ScenarioMeasurements {
    use NetworkPartition::{ConnectionsFromLeader, ConnectionsToFollower, RepliesToLeader};
    run_partitions(config, &[RepliesToLeader, ConnectionsFromLeader, ConnectionsToFollower])
}

/// Injects and heals each partition in turn, while clients submit jobs.
fn run_partitions(config: &ScenarioConfig, partitions: &[NetworkPartition]) -> ScenarioMeasurements {
    let (mut cluster, load) =
        start_loaded_cluster(config, group_options(GroupNetwork::SeparateHosts), /* runs_queries */ false);
    let min_duration = Duration::from_secs(config.pick(8, 40));
    let mut measurements = ScenarioMeasurements::new();
    for (number, partition) in partitions.iter().enumerate() {
        load.wait_training(&mut cluster);
        let leader = cluster.wait_leader();
        let followers = cluster.other_members(leader);
        partition.inject(cluster.network(), leader, &followers);
        let injected_at = Instant::now();
        // A client on the leader's host can reach only the old leader.
        let key = format!("minority-{number}");
        let minority_client = partition
            .deposes_leader()
            .then(|| cluster.client_on(leader).start(&["submit", SMALL_JOB.0, "--key", &key, "--name", &key]));
        load.write();
        let write_seconds = injected_at.elapsed().as_secs_f64();
        if partition.deposes_leader() {
            cluster.wait_leader_among(&followers);
            cluster.wait_until("the old leader to step down", |cluster| {
                cluster.list_members(leader).filter(|view| view["leader"] != leader).map(drop)
            });
        }
        load.wait_progress(&mut cluster);
        std::thread::sleep(min_duration.saturating_sub(injected_at.elapsed()));
        if let Some(output) = minority_client.and_then(|mut client| client.poll()) {
            assert_eq!(output.code, 5, "a leader without a quorum should be reported as unreachable: {output:?}");
        }
        let (seconds, dropped) = (injected_at.elapsed().as_secs_f64(), cluster.network().heal());
        assert!(dropped > 0, "the fault had no effect: no packets were dropped");
        let healed_at = Instant::now();
        cluster.wait_leader();
        measurements.push(format!(
            "{} for {seconds:.0} s: {dropped} packets dropped, first write acknowledged after {write_seconds:.2} s, all members \
             agreed on a leader {:.2} s after healing",
            partition.describe(),
            healed_at.elapsed().as_secs_f64()
        ));
    }
    measurements.extend(load.finish(&mut cluster));
    cluster.finish();
    measurements
}
