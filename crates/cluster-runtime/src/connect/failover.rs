//! Client failover: a channel that sends every call to the current leader, and retries it when the leader changes.
//!
//! As in gRPC's own retry design, a call is retried until its response headers arrive. A response stream that breaks
//! later fails with a transient status, because only the caller knows how to resume it.
//!
//! The previous leader may have executed a call whose response was lost, so every method that clients call must be
//! idempotent or be listed in [`METHODS_BOUND_TO_A_TERM`]. The request is buffered completely before it is sent, so
//! bidirectional streams are not supported.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::{Body as HttpBody, Frame};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::{Bytes, http};
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::discovery::create_probe_backoff;
use super::locator::{LeaderConnection, LeaderLocator};
use super::{ConnectError, ConnectionTarget};
use crate::leader::is_transient;

/// The time without a leader after which [`FailoverOptions::on_wait`] is called. A normal failover is over sooner.
const NOTICE_DELAY: Duration = Duration::from_secs(5);

/// The methods that are never retried, because their arguments mean something else to the next leader. Each leader
/// numbers its workers from 1.
const METHODS_BOUND_TO_A_TERM: &[&str] = &["/sheaf.v1.JobService/DrainWorker"];

/// The settings of a channel that follows the leader.
#[derive(Debug, Clone, Copy)]
pub struct FailoverOptions {
    /// The time for which a call waits for a leader before it fails.
    pub timeout: Duration,
    /// Receives a message for the user, once per outage, if the wait is unusually long.
    pub on_wait: Option<fn(&str)>,
}

impl Default for FailoverOptions {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(30), on_wait: None }
    }
}

/// The state that the calls of a leader-following channel share.
#[derive(Debug)]
pub(super) struct FailoverChannel {
    locator: LeaderLocator,
    options: FailoverOptions,
    /// The lock is held during a search, so that concurrent calls share its result.
    leader: Mutex<Option<Arc<CachedLeader>>>,
    /// Whether the current outage has been reported.
    has_reported_wait: AtomicBool,
}

#[derive(Debug)]
struct CachedLeader {
    connection: LeaderConnection,
    /// Set when a call fails transiently. Later calls then search again, while calls in progress keep the connection.
    has_failed: AtomicBool,
}

impl FailoverChannel {
    /// Connects to the leader. A single address that cannot be reached fails without a retry.
    pub(super) async fn connect(target: &ConnectionTarget, options: FailoverOptions) -> Result<Self, ConnectError> {
        let locator = LeaderLocator::for_client(target)?;
        let channel = Self { locator, options, leader: Mutex::new(None), has_reported_wait: AtomicBool::new(false) };
        match channel.locator.has_several_addresses() {
            true => channel.wait_for_leader(Instant::now()).await?,
            false => channel.get_or_locate_leader().await?,
        };
        Ok(channel)
    }

    /// Sends a call to the leader, and repeats it after transient failures until the timeout expires.
    pub(super) async fn send(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let message = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await;
        let message = message.map_err(|error| Status::from_error(error.into_inner()))?;
        let (mut backoff, mut first_failure) = (create_probe_backoff(), None);
        loop {
            let leader = self.wait_for_leader(first_failure.unwrap_or_else(Instant::now)).await?;
            let request = http::Request::from_parts(head.clone(), Body::new(axum::body::Body::from(message.clone())));
            let status = match send_once(&leader, request).await {
                Err(status) if is_transient(&status) => status,
                outcome => {
                    self.has_reported_wait.store(false, Ordering::Relaxed);
                    return outcome;
                }
            };
            leader.has_failed.store(true, Ordering::Relaxed);
            self.locator.record_failure(&leader.connection.address, &status);
            if METHODS_BOUND_TO_A_TERM.contains(&head.uri.path()) {
                return Err(status);
            }
            // The timeout starts at the first failure, so that a call which takes long by itself can still be retried.
            match first_failure {
                None => first_failure = Some(Instant::now()),
                Some(_) => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
    }

    /// Returns the leader, or fails when the timeout has passed since `outage_start`.
    async fn wait_for_leader(&self, outage_start: Instant) -> Result<Arc<CachedLeader>, ConnectError> {
        let locate = async {
            let mut backoff = create_probe_backoff();
            loop {
                match self.get_or_locate_leader().await {
                    Err(error) if error.is_retryable() => tokio::time::sleep(backoff.next_delay()).await,
                    result => return result,
                }
            }
        };
        let expire = async {
            if self.options.timeout > NOTICE_DELAY {
                tokio::time::sleep_until(outage_start + NOTICE_DELAY).await;
                self.report_wait();
            }
            tokio::time::sleep_until(outage_start + self.options.timeout).await;
        };
        tokio::select! {
            biased;
            () = expire => Err(self.locator.candidates.no_leader_error(self.options.timeout)),
            result = locate => result,
        }
    }

    async fn get_or_locate_leader(&self) -> Result<Arc<CachedLeader>, ConnectError> {
        let mut cached = self.leader.lock().await;
        cached.take_if(|leader| leader.has_failed.load(Ordering::Relaxed) || leader.connection.is_replaced());
        if let Some(leader) = cached.as_ref() {
            return Ok(Arc::clone(leader));
        }
        let leader = Arc::new(CachedLeader { connection: self.locator.locate().await?, has_failed: AtomicBool::new(false) });
        *cached = Some(Arc::clone(&leader));
        Ok(leader)
    }

    fn report_wait(&self) {
        if let (Some(on_wait), false) = (self.options.on_wait, self.has_reported_wait.swap(true, Ordering::Relaxed)) {
            on_wait(&format!("waiting for a leader: {}", self.locator.candidates.describe_answers()));
        }
    }
}

/// Sends a request to one coordinator. A response that consists of the status `UNAVAILABLE` is returned as an error.
async fn send_once(leader: &Arc<CachedLeader>, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
    let monitored = Arc::clone(leader);
    let mut replaced: StatusFuture = Box::pin(async move { monitored.connection.wait_until_replaced().await });
    let response = tokio::select! {
        biased;
        response = leader.connection.channel.clone().oneshot(request) => response?,
        status = &mut replaced => return Err(status),
    };
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() == Code::Unavailable => Err(status),
        _ => Ok(response.map(|body| Body::new(LeaderResponseBody { body: Body::new(body), replaced: Some(replaced) }))),
    }
}

type StatusFuture = Pin<Box<dyn Future<Output = Status> + Send>>;

/// A response body that fails when its sender is no longer the leader, instead of waiting for the keep-alive timeout.
struct LeaderResponseBody {
    body: Body,
    /// Completes when the leader is replaced. It is `None` after that.
    replaced: Option<StatusFuture>,
}

impl HttpBody for LeaderResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // Deliver what has already arrived first.
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        let Some(replaced) = &mut self.replaced else { return Poll::Ready(None) };
        let status = std::task::ready!(replaced.as_mut().poll(context));
        self.replaced = None;
        Poll::Ready(Some(Err(status)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests;
