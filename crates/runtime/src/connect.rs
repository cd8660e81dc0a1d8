//! Authenticated gRPC connections over tonic, used by workers, the embedded cluster and clients.
//!
//! A [`ConnectionTarget`] holds an address and credentials. Connecting to it returns a channel that authenticates every
//! call.
//!
//! * `dial` opens one connection: DNS, TCP, TLS, and the server's first bytes.
//! * `enrollment` exchanges a join token for a certificate, stores the certificate and renews it.
//! * `peers` connects to workers, for shuffle data and partial results.
//! * `transport` provides the plain or TLS stream under a connection.

mod dial;
mod enrollment;
mod peers;
mod transport;

use enrollment::spawn_renewal;
pub use enrollment::{JoinError, join, join_with_retry};
pub use peers::ClusterPeers;
pub use transport::TransportStream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sheaf_records::exit::ExitReason;
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::transport::server::Server;
use tonic::{Request, Status};

use crate::secret::{ClusterSecret, MalformedSecretError};
use crate::tls::{TlsError, TlsFiles};

/// An authenticated channel for any generated gRPC client. It is cheap to clone and reconnects automatically.
pub type ClusterChannel = InterceptedService<tonic::transport::Channel, AuthInterceptor>;

/// The HTTP/2 flow-control window of one stream, in bytes. It is large so that the partial results of a training step
/// do not wait for acknowledgments.
const STREAM_WINDOW: u32 = 8 << 20;
/// The HTTP/2 flow-control window of a connection, in bytes.
const CONNECTION_WINDOW: u32 = 16 << 20;
/// The maximum HTTP/2 frame size. The default of 16 KiB would split a partial result of a few megabytes into hundreds
/// of frames.
const MAX_FRAME_BYTES: u32 = 256 << 10;
/// The interval between HTTP/2 keep-alive pings.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a keep-alive ping. The reply queues behind data in flight, which can take a while on a slow link.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The keep-alive timeout of connections to workers and of a worker's control connection. It is short, to detect a
/// network partition quickly.
const WORKER_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum size of a response's headers, which include gRPC error messages.
const MAX_HEADER_BYTES: u32 = 64 << 10;

/// The address of a coordinator or worker, and the credentials to use with it.
#[derive(Debug, Clone)]
pub struct ConnectionTarget {
    /// `HOST:PORT`, with an IPv6 address in brackets.
    pub address: String,
    /// The credentials.
    pub credentials: ClusterCredentials,
}

/// The credentials with which the processes of a cluster authenticate each other.
#[derive(Debug, Clone)]
pub enum ClusterCredentials {
    /// A shared secret. It is only allowed on loopback.
    Secret(ClusterSecret),
    /// Mutual TLS with certificates from the cluster's certificate authority.
    Tls(TlsFiles),
}

/// An error while connecting. The variant determines whether to retry, and the exit code.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// The address is malformed.
    #[error("`{0}` is not HOST:PORT")]
    Address(String),
    /// The secret is malformed.
    #[error(transparent)]
    Secret(#[from] MalformedSecretError),
    /// A secret would be sent to another machine, which requires TLS instead.
    #[error(
        "refusing to send the secret to {address} ({ip}): a secret is for loopback only; for another machine give \
         --tls-ca, --tls-cert and --tls-key"
    )]
    NotLoopback {
        /// The requested address.
        address: String,
        /// The IP address that it resolved to.
        ip: std::net::IpAddr,
    },
    /// The local certificate or key files are invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The server cannot be reached. A later attempt may succeed.
    #[error("the coordinator at {address} cannot be reached: {reason}")]
    Unreachable {
        /// The server's address.
        address: String,
        /// The cause.
        reason: String,
    },
    /// The server's certificate failed verification.
    #[error("the server at {address} is not trusted: {reason}")]
    Untrusted {
        /// The server's address.
        address: String,
        /// The cause.
        reason: String,
    },
    /// The server aborted the TLS handshake, usually because it rejected the client certificate.
    #[error("the coordinator at {address} refused the connection: {reason}")]
    Refused {
        /// The server's address.
        address: String,
        /// The cause.
        reason: String,
    },
}

impl ConnectError {
    /// Returns whether a later attempt may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }

    /// Returns the process exit code for this error.
    pub fn exit_reason(&self) -> ExitReason {
        match self {
            Self::Address(_) | Self::Secret(_) | Self::NotLoopback { .. } | Self::Tls(_) => ExitReason::Usage,
            Self::Unreachable { .. } => ExitReason::Unreachable,
            Self::Untrusted { .. } | Self::Refused { .. } => ExitReason::Denied,
        }
    }
}

/// Connects to a coordinator and waits until it has accepted the connection.
///
/// The certificate of an enrolled node is renewed over the channel for as long as the channel or a clone of it exists.
pub async fn connect(target: &ConnectionTarget) -> Result<ClusterChannel, ConnectError> {
    connect_with_keep_alive(target, KEEP_ALIVE_TIMEOUT).await
}

/// Opens a worker's control connection to its coordinator. It works like [`connect`], but has a shorter keep-alive
/// timeout.
pub async fn connect_worker_control(target: &ConnectionTarget) -> Result<ClusterChannel, ConnectError> {
    connect_with_keep_alive(target, WORKER_KEEP_ALIVE_TIMEOUT).await
}

/// Opens a worker's second connection to its coordinator, which carries all large data, so that heartbeats never wait behind it.
/// The first connection renews the certificate.
pub async fn connect_worker_data(target: &ConnectionTarget) -> Result<ClusterChannel, ConnectError> {
    match &target.credentials {
        ClusterCredentials::Secret(_) => connect(target).await,
        ClusterCredentials::Tls(files) => Ok(InterceptedService::new(
            open_channel(dial::TransportDialer::tls(&target.address, files)?, KEEP_ALIVE_TIMEOUT).await?,
            AuthInterceptor::default(),
        )),
    }
}

async fn connect_with_keep_alive(
    target: &ConnectionTarget,
    keep_alive_timeout: Duration,
) -> Result<ClusterChannel, ConnectError> {
    match &target.credentials {
        ClusterCredentials::Secret(secret) => {
            let interceptor = AuthInterceptor { header: Some(secret.header()?), _renewal: None };
            Ok(InterceptedService::new(
                open_channel(dial::TransportDialer::plain(&target.address)?, keep_alive_timeout).await?,
                interceptor,
            ))
        }
        ClusterCredentials::Tls(files) => {
            let channel = open_channel(dial::TransportDialer::tls(&target.address, files)?, keep_alive_timeout).await?;
            let renewal = spawn_renewal(files, InterceptedService::new(channel.clone(), AuthInterceptor::default()));
            Ok(InterceptedService::new(channel, AuthInterceptor { header: None, _renewal: renewal.map(Arc::new) }))
        }
    }
}

/// Connects to a worker. If the target holds a secret, it must be the one that workers are given.
async fn connect_peer(target: &ConnectionTarget) -> Result<ClusterChannel, ConnectError> {
    match &target.credentials {
        ClusterCredentials::Secret(secret) => {
            let interceptor = AuthInterceptor { header: Some(secret.header()?), _renewal: None };
            Ok(InterceptedService::new(
                open_channel(dial::TransportDialer::plain(&target.address)?, WORKER_KEEP_ALIVE_TIMEOUT).await?,
                interceptor,
            ))
        }
        ClusterCredentials::Tls(files) => Ok(InterceptedService::new(
            open_channel(dial::TransportDialer::peer(&target.address, files)?, WORKER_KEEP_ALIVE_TIMEOUT).await?,
            AuthInterceptor::default(),
        )),
    }
}

/// Connects without a client certificate to a coordinator whose certificate authority has this fingerprint. The channel
/// can only be used to enroll.
pub async fn connect_for_enrollment(address: &str, fingerprint: &str) -> Result<ClusterChannel, ConnectError> {
    Ok(InterceptedService::new(
        open_channel(dial::TransportDialer::for_enrollment(address, fingerprint)?, KEEP_ALIVE_TIMEOUT).await?,
        AuthInterceptor::default(),
    ))
}

async fn open_channel(
    dialer: dial::TransportDialer,
    keep_alive_timeout: Duration,
) -> Result<tonic::transport::Channel, ConnectError> {
    let address = dialer.address().to_owned();
    let unreachable = |reason: String| ConnectError::Unreachable { address: address.clone(), reason };
    // The connector handles TLS itself, so tonic sees a plain `http` endpoint.
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| ConnectError::Address(address.clone()))?;
    let endpoint = endpoint
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(keep_alive_timeout)
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .keep_alive_while_idle(true);
    let dialer = Arc::new(dialer);
    let connector = tower::service_fn(move |_| {
        let dialer = Arc::clone(&dialer);
        async move { dialer.dial().await }
    });
    let channel = endpoint.connect_with_connector(connector).await;
    channel.map_err(|error| {
        find_connect_error(&error).unwrap_or_else(|| unreachable(sheaf_records::error::format_error_chain(&error)))
    })
}

/// Finds the dialer's [`ConnectError`] in the source chain of tonic's transport error.
fn find_connect_error(error: &(dyn std::error::Error + 'static)) -> Option<ConnectError> {
    std::iter::successors(Some(error), |e| e.source()).find_map(|e| e.downcast_ref::<ConnectError>().cloned())
}

/// Returns a tonic server builder with the same HTTP/2 settings as the clients.
pub fn server_builder() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
}

/// Returns an error for a non-loopback listen address without TLS. No option overrides this check.
pub fn check_listen_address(listen: SocketAddr, credentials: &ClusterCredentials) -> Result<(), ListenError> {
    match credentials {
        ClusterCredentials::Secret(_) if !listen.ip().is_loopback() => Err(ListenError(listen)),
        ClusterCredentials::Secret(_) | ClusterCredentials::Tls(_) => Ok(()),
    }
}

/// A non-loopback listen address was given without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "refusing to listen on {0} without TLS: other machines could control this cluster; give --tls-cert, --tls-key and \
     --tls-ca (`sheaf pki init` and `sheaf pki issue --role coordinator` make them), or listen on 127.0.0.1"
)]
pub struct ListenError(pub SocketAddr);

/// A tonic interceptor that adds the bearer secret, if any, to every call. With TLS, the handshake authenticates the
/// caller instead.
#[derive(Debug, Clone, Default)]
pub struct AuthInterceptor {
    header: Option<MetadataValue<Ascii>>,
    /// The certificate renewal task. It stops when the last clone of the channel is dropped.
    _renewal: Option<Arc<AbortOnDropHandle<()>>>,
}

impl Interceptor for AuthInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.header {
            request.metadata_mut().insert("authorization", header.clone());
        }
        Ok(request)
    }
}
