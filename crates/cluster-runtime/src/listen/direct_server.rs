//! The server of [direct connections](crate::connect::direct), which shares its port with gRPC.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio_util::bytes::Bytes;
use tonic::transport::server::Connected;

use super::AcceptedConnection;
use crate::auth::{AuthLayer, ConnectionOrigin};
use crate::connect::direct::{CONFIRMATION, DirectConnection, HANDSHAKE_TIMEOUT, REQUEST_BYTE};

/// The server's side of direct connections.
pub struct DirectServer {
    /// The layer that guards the gRPC services of the same port.
    pub auth: AuthLayer,
    /// Takes each connection of a worker.
    pub serve: Box<dyn Fn(DirectConnection<AcceptedConnection>) + Send + Sync>,
}

impl DirectServer {
    /// Returns the connection for the gRPC server, which sees it end if the client asks for a direct one.
    pub fn watch(self: &Arc<Self>, connection: AcceptedConnection) -> WatchedConnection {
        WatchedConnection { origin: connection.connect_info(), connection: Some(connection), server: Some(Arc::clone(self)) }
    }

    async fn admit(&self, mut stream: AcceptedConnection) -> io::Result<()> {
        stream.write_all(CONFIRMATION).await?;
        stream.flush().await?;
        let origin = stream.connect_info();
        let mut connection = DirectConnection::new(stream);
        if let Err(status) = self.auth.authorize_worker(origin, connection.receive().await?) {
            return connection.send(status.message().to_owned().into()).await;
        }
        connection.send(Bytes::new()).await?;
        (self.serve)(connection.end_handshake());
        Ok(())
    }
}

/// An accepted connection whose first byte decides which server gets it.
pub struct WatchedConnection {
    origin: ConnectionOrigin,
    /// The connection, unless it has become a direct one.
    connection: Option<AcceptedConnection>,
    /// The server, until the first byte has arrived.
    server: Option<Arc<DirectServer>>,
}

impl WatchedConnection {
    fn poll_with<T>(&mut self, poll: impl FnOnce(Pin<&mut AcceptedConnection>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.connection.as_mut().map_or(Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())), |stream| poll(Pin::new(stream)))
    }
}

impl Connected for WatchedConnection {
    type ConnectInfo = ConnectionOrigin;

    fn connect_info(&self) -> ConnectionOrigin {
        self.origin.clone()
    }
}

impl AsyncRead for WatchedConnection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(self.poll_with(|stream| stream.poll_read(context, buffer)))?;
        if let Some(server) = self.server.take()
            && buffer.filled()[start..] == [REQUEST_BYTE]
            && let Some(stream) = self.connection.take()
        {
            buffer.set_filled(start);
            tokio::spawn(async move {
                let outcome = tokio::time::timeout(HANDSHAKE_TIMEOUT, server.admit(stream)).await;
                if let Err(error) = outcome.unwrap_or_else(|timeout| Err(timeout.into())) {
                    tracing::debug!(%error, "the handshake of a direct connection failed");
                }
            });
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WatchedConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_with(|stream| stream.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with(|stream| stream.poll_shutdown(context))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(|stream| stream.poll_write_vectored(context, buffers))
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use futures::StreamExt as _;
    use tokio::net::TcpListener;

    use super::*;
    use crate::auth::{AuthMethod, PeerRole};
    use crate::connect::{ClusterCredentials, ClusterPeers, server_builder};
    use crate::listen::accept;
    use crate::secret::ClusterSecret;

    #[tokio::test]
    async fn only_a_worker_of_the_cluster_gets_a_direct_connection() {
        let secret = ClusterSecret::generate().unwrap();
        let echo = |mut connection: DirectConnection<AcceptedConnection>| {
            tokio::spawn(async move {
                let message = connection.receive().await.unwrap();
                connection.send(message).await.unwrap();
            });
        };
        let server = Arc::new(DirectServer { auth: AuthLayer::new(AuthMethod::secret(&secret)), serve: Box::new(echo) });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connections = accept(listener, None).map(move |accepted| accepted.map(|connection| server.watch(connection)));
        tokio::spawn(server_builder().add_service(tonic_health::server::health_reporter().1).serve_with_incoming(connections));
        let peers = |secret| ClusterPeers::for_worker(ClusterCredentials::Secret(secret));

        let worker = peers(secret.for_role(PeerRole::Worker));
        let (mut connection, message) = (worker.open_direct(&address).await.unwrap(), Bytes::from(vec![7; 3 << 20]));
        connection.send(message.clone()).await.unwrap();
        assert!(connection.receive().await.unwrap() == message);
        worker.open_channel(&address).await.unwrap();

        for (other, reason) in
            [(ClusterSecret::generate().unwrap(), "wrong"), (secret.for_role(PeerRole::Client), "for the role")]
        {
            let status = peers(other).open_direct(&address).await.map(drop).unwrap_err();
            assert!(status.message().contains(reason), "{status}");
        }
    }
}
