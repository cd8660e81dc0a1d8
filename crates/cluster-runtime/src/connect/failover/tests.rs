//! Tests of leader discovery and failover against mock coordinators on loopback.
#![expect(clippy::unwrap_used, reason = "tests")]

mod mock_coordinator;

use std::error::Error as _;
use std::time::{Duration, Instant};

use sheaf_errors::ExitReason;
use sheaf_proto::v1::job_service_client::JobServiceClient;
use sheaf_proto::v1::{DrainWorkerRequest, SubmitJobRequest, WatchJobRequest};
use tokio::net::TcpSocket;

use self::mock_coordinator::{HEALTH_CHECK, MockCoordinator, MockRole};
use crate::connect::{
    ClusterChannel, ClusterCredentials, ConnectError, ConnectionTarget, FailoverOptions, LeaderLocator, connect_to_leader,
};
use crate::leader::{is_not_leader, leader_hint};
use crate::secret::ClusterSecret;

/// The limit for a failover. It is below the dialer's and the keep-alive's timeouts, so a test fails if it waits for one.
const FAILOVER_LIMIT: Duration = Duration::from_secs(4);

fn target(addresses: &[&str]) -> ConnectionTarget {
    ConnectionTarget { address: addresses.join(","), credentials: ClusterCredentials::Secret(ClusterSecret::from_text("canary")) }
}

async fn connect_client(addresses: &[&str]) -> JobServiceClient<ClusterChannel> {
    JobServiceClient::new(in_time(connect_to_leader(&target(addresses), FailoverOptions::default())).await.unwrap())
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(FAILOVER_LIMIT, future).await.expect("the failover should not wait for a timeout")
}

fn short_timeout() -> FailoverOptions {
    FailoverOptions { timeout: Duration::from_secs(1), on_wait: None }
}

fn submit_request() -> SubmitJobRequest {
    SubmitJobRequest { idempotency_key: "key".to_owned(), ..SubmitJobRequest::default() }
}

/// Reserves a port that refuses connections, for as long as the socket exists.
fn reserve_closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

async fn start_leader_and_follower() -> (MockCoordinator, MockCoordinator) {
    (MockCoordinator::start(MockRole::Leader).await, MockCoordinator::start(MockRole::Follower(None)).await)
}

#[tokio::test]
async fn a_single_coordinator_is_not_probed() {
    let coordinator = MockCoordinator::start(MockRole::Leader).await;
    connect_client(&[&coordinator.address]).await.submit_job(submit_request()).await.unwrap();
    assert_eq!((coordinator.requests("/SubmitJob").len(), coordinator.requests(HEALTH_CHECK).len()), (1, 0));
}

#[tokio::test]
async fn a_single_unreachable_address_fails_without_waiting() {
    let (_socket, address) = reserve_closed_port();
    let error = in_time(connect_to_leader(&target(&[&address]), FailoverOptions::default())).await.unwrap_err();
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn dead_and_paused_members_do_not_delay_discovery() {
    let (_socket, dead) = reserve_closed_port();
    let (paused, follower) = start_leader_and_follower().await;
    paused.pause();
    for role in [MockRole::Leader, MockRole::Unreplicated] {
        let leader = MockCoordinator::start(role).await;
        let mut client = connect_client(&[&dead, &paused.address, &follower.address, &leader.address]).await;
        client.submit_job(submit_request()).await.unwrap();
        assert_eq!((leader.requests("/SubmitJob").len(), follower.requests("/SubmitJob").len()), (1, 0));
    }
}

#[tokio::test]
async fn hints_lead_to_a_leader_that_is_not_in_the_list() {
    let (leader, follower) = start_leader_and_follower().await;
    follower.set_role(MockRole::Follower(Some(leader.address.clone())));
    let (_socket, dead) = reserve_closed_port();
    for addresses in [&[follower.address.as_str()][..], &[dead.as_str(), follower.address.as_str()][..]] {
        in_time(connect_client(addresses).await.submit_job(submit_request())).await.unwrap();
    }
    assert_eq!(leader.requests("/SubmitJob").len(), 2);
}

#[tokio::test]
async fn a_secret_does_not_follow_a_hint_to_a_non_loopback_address() {
    // The unspecified address is not a loopback address, but would reach the mock on this machine if it were dialed.
    let (leader, follower) = start_leader_and_follower().await;
    let hint = leader.address.replace("127.0.0.1", "0.0.0.0");
    follower.set_role(MockRole::Follower(Some(hint.clone())));
    let channel = connect_to_leader(&target(&[&follower.address]), short_timeout()).await.unwrap();
    let status = JobServiceClient::new(channel).submit_job(submit_request()).await.unwrap_err();
    assert!(status.message().contains(&format!("refusing to send the secret to {hint}")), "{status}");
    assert!(matches!(status.source().unwrap().downcast_ref::<ConnectError>(), Some(ConnectError::NoLeader { .. })), "{status:?}");
    assert!(leader.requests("").is_empty());
}

#[tokio::test]
async fn without_a_leader_the_error_lists_every_answer() {
    let (_socket, dead) = reserve_closed_port();
    let (paused, follower) = start_leader_and_follower().await;
    paused.pause();
    let start = Instant::now();
    let error = connect_to_leader(&target(&[&dead, &paused.address, &follower.address]), short_timeout()).await.unwrap_err();
    assert!(start.elapsed() >= short_timeout().timeout, "{error}");
    assert_eq!(error.exit_reason(), ExitReason::Unreachable);
    for part in [
        "found no leader within 1 s".to_owned(),
        format!("{dead} (cannot be reached: "),
        format!("{} (no answer)", paused.address),
        format!("{} (this coordinator is not the leader", follower.address),
    ] {
        assert!(error.to_string().contains(&part), "`{part}` is missing from: {error}");
    }
}

#[tokio::test]
async fn wrong_credentials_fail_without_waiting() {
    let (first, second) = (MockCoordinator::start(MockRole::Denying).await, MockCoordinator::start(MockRole::Denying).await);
    let target = target(&[&first.address, &second.address]);
    let error = in_time(connect_to_leader(&target, FailoverOptions::default())).await.unwrap_err();
    assert!(error.exit_reason() == ExitReason::Denied && error.to_string().contains("the secret is wrong"), "{error}");
}

#[tokio::test]
async fn a_call_waits_for_an_election_and_is_repeated_unchanged() {
    let (old, new) = start_leader_and_follower().await;
    let mut client = connect_client(&[&old.address, &new.address]).await;
    old.set_role(MockRole::Follower(None));
    let elect = async {
        while old.requests("/SubmitJob").is_empty() || new.requests("/GetJob").len() < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        new.set_role(MockRole::Leader);
    };
    let (response, ()) = in_time(async { tokio::join!(client.submit_job(submit_request()), elect) }).await;
    response.unwrap();
    assert_eq!(new.requests("/SubmitJob"), old.requests("/SubmitJob"));
}

#[tokio::test]
async fn a_call_moves_from_a_killed_leader() {
    let (old, new) = start_leader_and_follower().await;
    let mut client = connect_client(&[&old.address, &new.address]).await;
    old.pause();
    drop(old);
    new.set_role(MockRole::Leader);
    in_time(client.submit_job(submit_request())).await.unwrap();
    assert_eq!(new.requests("/SubmitJob").len(), 1);
}

#[tokio::test]
async fn calls_and_streams_leave_a_paused_leader() {
    let (old, new) = start_leader_and_follower().await;
    let mut client = connect_client(&[&old.address, &new.address]).await;
    let mut events = client.watch_job(WatchJobRequest::default()).await.unwrap().into_inner();
    assert!(events.message().await.unwrap().is_some());
    old.pause();
    new.set_role(MockRole::Leader);
    let (response, event) = in_time(async { tokio::join!(client.submit_job(submit_request()), events.message()) }).await;
    response.unwrap();
    assert_eq!(leader_hint(&event.unwrap_err()), Some(new.address.clone()));
    assert_eq!(new.requests("/SubmitJob").len(), 1);
}

#[tokio::test]
async fn a_drain_request_is_not_sent_to_the_next_leader() {
    let (old, new) = start_leader_and_follower().await;
    let mut client = connect_client(&[&old.address, &new.address]).await;
    old.set_role(MockRole::Follower(Some(new.address.clone())));
    new.set_role(MockRole::Leader);
    let status = client.drain_worker(DrainWorkerRequest { worker: 1 }).await.unwrap_err();
    assert!(is_not_leader(&status) && new.requests("/DrainWorker").is_empty(), "{status}");
}

#[tokio::test]
async fn a_worker_leaves_its_leader_only_if_another_one_has_replaced_it() {
    let (old, new) = start_leader_and_follower().await;
    let locator = LeaderLocator::for_worker(&target(&[&old.address, &new.address])).unwrap();
    let connection = locator.connect(FAILOVER_LIMIT).await.unwrap();
    assert_eq!(connection.address, old.address);
    // The leader goes silent, but the follower is not elected, however often the worker asks it.
    old.pause();
    let probes_before = new.requests(HEALTH_CHECK).len();
    in_time(async {
        while new.requests(HEALTH_CHECK).len() < probes_before + 5 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    assert!(!connection.is_replaced());
    new.set_role(MockRole::Leader);
    assert_eq!(leader_hint(&in_time(connection.wait_until_replaced()).await), Some(new.address.clone()));
    assert_eq!(locator.connect(FAILOVER_LIMIT).await.unwrap().address, new.address);
}
