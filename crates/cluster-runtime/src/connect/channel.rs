//! Channel transport: the part of a [`ClusterChannel`](super::ClusterChannel) below authentication.
//!
//! A channel to one server and a channel that follows the leader have the same type, so that code which takes a gRPC
//! client works with both.

use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};
use tonic::transport::Channel;
use tower::Service;

use super::failover::FailoverChannel;

/// Sends each call to a fixed server or to the current leader. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct ChannelTransport(Destination);

#[derive(Debug, Clone)]
enum Destination {
    Server(Channel),
    Leader(Arc<FailoverChannel>),
}

impl ChannelTransport {
    /// Creates a transport that sends every call to the server of `channel`.
    pub(super) fn to_server(channel: Channel) -> Self {
        Self(Destination::Server(channel))
    }

    /// Creates a transport that sends every call to the current leader.
    pub(super) fn to_leader(channel: FailoverChannel) -> Self {
        Self(Destination::Leader(Arc::new(channel)))
    }
}

impl Service<http::Request<Body>> for ChannelTransport {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<http::Response<Body>, Status>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        match &mut self.0 {
            Destination::Server(channel) => channel.poll_ready(context).map_err(transport_status),
            Destination::Leader(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match &mut self.0 {
            Destination::Server(channel) => {
                let response = channel.call(request);
                Box::pin(async move { response.await.map_err(transport_status) })
            }
            Destination::Leader(channel) => {
                let channel = Arc::clone(channel);
                Box::pin(async move { channel.send(request).await })
            }
        }
    }
}

/// Converts a transport error to a status in the same way as tonic's clients, which keeps the error as its source.
fn transport_status(error: tonic::transport::Error) -> Status {
    Status::from_error(Box::new(error))
}
