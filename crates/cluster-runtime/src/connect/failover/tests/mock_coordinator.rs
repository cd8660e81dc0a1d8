//! Mock coordinator: an in-process gRPC server whose role a test can change, behind a proxy that can go silent.
//!
//! It answers health checks like a member of a group. As the leader, it answers every other method with an empty
//! message, which is a valid response of any type.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use http_body::Frame;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Bytes, http};

use crate::connect::server_builder;
use crate::leader::not_leader_status;

/// The path of the health check method.
pub const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

/// The way in which a mock answers.
#[derive(Debug, Clone)]
pub enum MockRole {
    Leader,
    /// A follower, with the leader that it names.
    Follower(Option<String>),
    /// A release without replication, which does not know the leader's health service.
    Unreplicated,
    /// A coordinator that rejects the caller's credentials.
    Denying,
}

#[derive(Debug)]
struct MockState {
    role: MockRole,
    /// The path and the body of every request so far.
    requests: Vec<(String, Bytes)>,
}

/// A running mock. Dropping it closes its port and all of its connections, as killing a process does.
pub struct MockCoordinator {
    pub address: String,
    state: Arc<Mutex<MockState>>,
    paused: CancellationToken,
    _tasks: JoinSet<()>,
}

impl MockCoordinator {
    pub async fn start(role: MockRole) -> Self {
        let state = Arc::new(Mutex::new(MockState { role, requests: Vec::new() }));
        let (server, proxy) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (server_address, address) = (server.local_addr().unwrap(), proxy.local_addr().unwrap().to_string());
        let shared = Arc::clone(&state);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let state = Arc::clone(&shared);
            async move { Ok::<_, Infallible>(respond(&state, request).await) }
        });
        let (paused, mut tasks) = (CancellationToken::new(), JoinSet::new());
        tasks.spawn(async move { server_builder().serve_with_incoming(service, TcpListenerStream::new(server)).await.unwrap() });
        tasks.spawn(forward_connections(proxy, server_address, paused.clone()));
        Self { address, state, paused, _tasks: tasks }
    }

    pub fn set_role(&self, role: MockRole) {
        self.state.lock().unwrap().role = role;
    }

    /// Stops all traffic without closing any connection, as SIGSTOP or a partition does.
    pub fn pause(&self) {
        self.paused.cancel();
    }

    /// Returns the bodies of the requests whose path ends with `method`.
    pub fn requests(&self, method: &str) -> Vec<Bytes> {
        let state = self.state.lock().unwrap();
        state.requests.iter().filter(|(path, _)| path.ends_with(method)).map(|(_, body)| body.clone()).collect()
    }
}

async fn forward_connections(proxy: TcpListener, server: std::net::SocketAddr, paused: CancellationToken) {
    let mut connections = JoinSet::new();
    loop {
        let (mut client, paused) = (proxy.accept().await.unwrap().0, paused.clone());
        connections.spawn(async move {
            // The server is gone if the mock is being dropped.
            let Ok(mut server) = TcpStream::connect(server).await else { return };
            tokio::select! {
                biased;
                () = paused.cancelled() => {}
                _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
            }
            std::future::pending::<()>().await;
        });
    }
}

async fn respond(state: &Mutex<MockState>, request: http::Request<Body>) -> http::Response<Body> {
    let path = request.uri().path().to_owned();
    let Ok(body) = axum::body::to_bytes(axum::body::Body::new(request.into_body()), usize::MAX).await else {
        return Status::cancelled("the request was cancelled").into_http();
    };
    let role = {
        let mut state = state.lock().unwrap();
        state.requests.push((path.clone(), body));
        state.role.clone()
    };
    // A message has a prefix of five bytes with its length. In a health response, field 1 is 1 for SERVING and 2 otherwise.
    let message: &'static [u8] = match (role, path == HEALTH_CHECK) {
        (MockRole::Denying, _) => return Status::unauthenticated("the secret is wrong").into_http(),
        (MockRole::Unreplicated, true) => return Status::not_found("service not registered").into_http(),
        (MockRole::Follower(leader), false) => return not_leader_status(leader.as_deref()).into_http(),
        (MockRole::Leader, true) => &[0, 0, 0, 0, 2, 8, 1],
        (MockRole::Follower(_), true) => &[0, 0, 0, 0, 2, 8, 2],
        (MockRole::Leader | MockRole::Unreplicated, false) => &[0; 5],
    };
    // A watch stays open after its first message.
    let body = MockBody { message: Some(Bytes::from_static(message)), stays_open: path.ends_with("/WatchJob"), has_ended: false };
    http::Response::builder().header("content-type", "application/grpc").body(Body::new(body)).unwrap()
}

/// A response body with one message, which is followed by the status `OK` unless the stream stays open.
struct MockBody {
    message: Option<Bytes>,
    stays_open: bool,
    has_ended: bool,
}

impl http_body::Body for MockBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        if self.stays_open {
            return Poll::Pending;
        }
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
        Poll::Ready((!std::mem::replace(&mut self.has_ended, true)).then_some(Ok(Frame::trailers(trailers))))
    }
}
