//! Shuffle fetch proxy: routes Ballista's Arrow Flight requests over Sheaf's authenticated channels.
//!
//! Ballista opens its own connections, and only to plain addresses. It is therefore given one Unix socket in this
//! process per remote worker. The proxy behind the socket forwards each request to that worker, and serves it from the
//! replica in the object store if the worker is unreachable.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arrow_flight::flight_service_client::FlightServiceClient;
use arrow_flight::flight_service_server::{FlightService, FlightServiceServer};
use arrow_flight::{
    Action, ActionType, Criteria, Empty, FlightData, FlightDescriptor, FlightInfo, HandshakeRequest, HandshakeResponse, PollInfo,
    PutResult, SchemaResult, Ticket,
};
use async_trait::async_trait;
use ballista_core::client::BallistaClient;
use ballista_core::client_pool::{BallistaClientPool, PooledClient};
use ballista_core::error::{BallistaError, Result as EngineResult};
use ballista_core::extension::BallistaConfigGrpcEndpoint;
use ballista_core::serde::protobuf;
use ballista_core::serde::scheduler::{Action as EngineAction, ShuffleFileKind, ShuffleLayout};
use ballista_core::utils::GrpcClientConfig;
use ballista_executor::flight_service::BallistaFlightService;
use futures::Stream;
use prost::Message;
use sheaf_errors::DiagnosticCode;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, Bytes, StdError};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use crate::message_limit::MAX_MESSAGE_BYTES;
use crate::shuffle::replication::ShuffleReplicas;
use sheaf_storage::scratch::ScratchDir;

/// Time after which an unused proxy is closed. It is longer than the transfer of any shuffle block.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum length in bytes of a temporary directory's path that still leaves space for the socket names.
const MAX_TEMP_DIR_PATH_BYTES: usize = 70;

/// A counter that makes socket names unique.
static NEXT_SOCKET_ID: AtomicU64 = AtomicU64::new(0);

/// An Arrow Flight client for fetching shuffle data from another worker.
#[async_trait]
pub trait ShufflePeer: Send + Sync {
    /// Fetches shuffle data as raw bytes (Flight `DoAction`).
    async fn action(&self, action: Action) -> Result<Streaming<arrow_flight::Result>, Status>;
    /// Fetches shuffle data as record batches (Flight `DoGet`).
    async fn get(&self, ticket: Ticket) -> Result<Streaming<FlightData>, Status>;
}

/// Opens connections to other workers.
#[async_trait]
pub trait ShufflePeerConnector: Send + Sync {
    /// Connects to a worker at `HOST:PORT`.
    async fn connect(&self, address: &str) -> Result<Arc<dyn ShufflePeer>, Status>;
}

/// Lets a closure open the connections, so that the code that knows about TLS need not depend on this crate.
#[async_trait]
impl<F, R> ShufflePeerConnector for F
where
    F: Fn(String) -> R + Send + Sync,
    R: Future<Output = Result<Arc<dyn ShufflePeer>, Status>> + Send,
{
    async fn connect(&self, address: &str) -> Result<Arc<dyn ShufflePeer>, Status> {
        self(address.to_owned()).await
    }
}

/// Creates a [`ShufflePeer`] that uses the given gRPC channel.
pub fn shuffle_peer<C>(channel: C) -> Arc<dyn ShufflePeer>
where
    C: tonic::client::GrpcService<Body> + Clone + Send + Sync + 'static,
    C::Error: Into<StdError>,
    C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    C::Future: Send,
{
    let client = FlightServiceClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    Arc::new(ChannelPeer(client))
}

/// A [`ShufflePeer`] over a gRPC channel.
struct ChannelPeer<C>(FlightServiceClient<C>);

#[async_trait]
impl<C> ShufflePeer for ChannelPeer<C>
where
    C: tonic::client::GrpcService<Body> + Clone + Send + Sync + 'static,
    C::Error: Into<StdError>,
    C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    C::Future: Send,
{
    async fn action(&self, action: Action) -> Result<Streaming<arrow_flight::Result>, Status> {
        Ok(self.0.clone().do_action(action).await?.into_inner())
    }

    async fn get(&self, ticket: Ticket) -> Result<Streaming<FlightData>, Status> {
        Ok(self.0.clone().do_get(ticket).await?.into_inner())
    }
}

/// A Ballista client pool with one proxy per remote worker. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FetchProxyPool {
    inner: Arc<PoolState>,
}

struct PoolState {
    peers: Arc<dyn ShufflePeerConnector>,
    replicas: ShuffleReplicas,
    socket_dir: Arc<ScratchDir>,
    /// The runtime on which proxies run, because they may outlive a task's own runtime.
    runtime: Handle,
    /// The proxies by worker address.
    proxies: Mutex<HashMap<String, PoolEntry>>,
}

/// A lazily started proxy, with the time of its last use.
struct PoolEntry {
    proxy: Arc<OnceCell<FetchProxy>>,
    last_used: Instant,
}

/// A running proxy server and the Ballista client that is connected to its socket.
struct FetchProxy {
    client: BallistaClient,
    _server: AbortOnDropHandle<()>,
    socket: PathBuf,
}

impl Drop for FetchProxy {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.socket) {
            tracing::debug!(%error, socket = %self.socket.display(), "failed to remove the socket of a shuffle fetch proxy");
        }
    }
}

impl fmt::Debug for FetchProxyPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FetchProxyPool")
    }
}

impl FetchProxyPool {
    /// Creates a pool whose sockets are in a new private directory.
    pub(crate) fn new(peers: Arc<dyn ShufflePeerConnector>, replicas: ShuffleReplicas, runtime: Handle) -> std::io::Result<Self> {
        let socket_dir = Arc::new(ScratchDir::new(short_socket_parent(&std::env::temp_dir()), "sheaf-relay-")?);
        Ok(Self { inner: Arc::new(PoolState { peers, replicas, socket_dir, runtime, proxies: Mutex::default() }) })
    }

    /// Returns a pool with the same configuration but its own connections, which close when it is dropped.
    pub(crate) fn with_separate_connections(&self) -> Self {
        let PoolState { peers, replicas, socket_dir, runtime, .. } = &*self.inner;
        let (peers, socket_dir, runtime) = (Arc::clone(peers), Arc::clone(socket_dir), runtime.clone());
        Self { inner: Arc::new(PoolState { peers, replicas: replicas.clone(), socket_dir, runtime, proxies: Mutex::default() }) }
    }

    /// Returns the client for a worker, starting its proxy on first use.
    async fn client(&self, host: &str, port: u16, now: Instant) -> EngineResult<BallistaClient> {
        // An IPv6 address needs brackets.
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let proxy_cell = {
            let mut proxies = self.inner.proxies.lock().unwrap_or_else(PoisonError::into_inner);
            // Evict idle proxies, because replacement workers have new addresses.
            proxies.retain(|_, entry| now.duration_since(entry.last_used) < IDLE_TIMEOUT);
            let new_entry = || PoolEntry { proxy: Arc::default(), last_used: now };
            let entry = proxies.entry(address.clone()).or_insert_with(new_entry);
            entry.last_used = now;
            Arc::clone(&entry.proxy)
        };
        let open = || async {
            let task = self.inner.runtime.spawn(Self::open(Arc::clone(&self.inner), port, address));
            task.await.map_err(|e| BallistaError::Internal(format!("failed to start a shuffle fetch proxy: {e}")))?
        };
        Ok(proxy_cell.get_or_try_init(open).await?.client.clone())
    }

    /// Starts a proxy for the worker at `address`, and connects a client to it.
    async fn open(inner: Arc<PoolState>, port: u16, address: String) -> EngineResult<FetchProxy> {
        let connection_error =
            |e: std::io::Error| BallistaError::GrpcConnectionError(format!("shuffle fetch proxy for {address}: {e}"));
        let socket = inner.socket_dir.path().join(NEXT_SOCKET_ID.fetch_add(1, Ordering::Relaxed).to_string());
        // A temporary file cleaner that ignores locks may have removed the directory.
        std::fs::create_dir_all(inner.socket_dir.path()).map_err(connection_error)?;
        let listener = UnixListener::bind(&socket).map_err(connection_error)?;
        let handler =
            ProxyHandler { peers: Arc::clone(&inner.peers), replicas: inner.replicas.clone(), address, peer: Arc::default() };
        let service = FlightServiceServer::new(ShuffleFlightService(handler))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let server = tokio::spawn(async move {
            let result = Server::builder().add_service(service).serve_with_incoming(UnixListenerStream::new(listener)).await;
            if let Err(error) = result {
                tracing::error!(code = %DiagnosticCode::ServerFailed, %error, "a shuffle fetch proxy stopped");
            }
        });
        let server = AbortOnDropHandle::new(server);
        let client = connect(port, &socket).await?;
        Ok(FetchProxy { client, _server: server, socket })
    }
}

/// Returns `/tmp` if the path of the temporary directory is too long for sockets, whose paths are limited to 107 bytes.
fn short_socket_parent(temp_dir: &Path) -> Option<&'static Path> {
    (temp_dir.as_os_str().len() > MAX_TEMP_DIR_PATH_BYTES).then_some(Path::new("/tmp"))
}

/// Connects a Ballista client to the Unix socket of a proxy.
async fn connect(port: u16, socket: &Path) -> EngineResult<BallistaClient> {
    let uri = format!("unix://{}", socket.display());
    let configure_endpoint = move |_: Endpoint| -> Result<Endpoint, StdError> {
        let endpoint = Endpoint::from_shared(uri.clone())?;
        Ok(endpoint.initial_stream_window_size(8 << 20).initial_connection_window_size(64 << 20).max_frame_size(256 << 10))
    };
    let endpoint = Arc::new(BallistaConfigGrpcEndpoint::new(Arc::new(configure_endpoint)));
    // The host name is only a placeholder for the URL. The connection goes to the socket.
    // The other arguments disable TLS, allow 2 retries 200 ms apart, and leave the window sizes to `endpoint`.
    BallistaClient::try_new("worker", port, MAX_MESSAGE_BYTES, /* use_tls */ false, Some(endpoint), 2, 200, 0, 0).await
}

#[async_trait]
impl BallistaClientPool for FetchProxyPool {
    async fn acquire(
        &self,
        host: &str,
        port: u16,
        _config: &GrpcClientConfig,
        _customize: Option<Arc<BallistaConfigGrpcEndpoint>>,
    ) -> EngineResult<PooledClient> {
        // A channel reconnects automatically, so a client is never returned to the pool or discarded.
        Ok(PooledClient::new(self.client(host, port, Instant::now()).await?, Box::new(drop)))
    }

    async fn evict_idle(&self) {}
}

/// Handles the requests on one proxy socket by forwarding them to its worker.
struct ProxyHandler {
    peers: Arc<dyn ShufflePeerConnector>,
    replicas: ShuffleReplicas,
    address: String,
    /// The connection to the worker, which is opened on first use.
    peer: Arc<tokio::sync::Mutex<Option<Arc<dyn ShufflePeer>>>>,
}

impl ProxyHandler {
    /// Returns the connection to the worker, opening it if necessary.
    async fn peer(&self) -> Result<Arc<dyn ShufflePeer>, Status> {
        let mut peer = self.peer.lock().await;
        match &*peer {
            Some(peer) => Ok(Arc::clone(peer)),
            None => Ok(Arc::clone(peer.insert(self.peers.connect(&self.address).await?))),
        }
    }

    /// Downloads the replicas of the requested files, and returns a Flight service that serves them.
    ///
    /// If the query is not replicated, returns `cause`, the error from the unreachable worker.
    async fn serve_from_replica(&self, action: &[u8], cause: Status) -> Result<BallistaFlightService, Status> {
        let ShuffleFetchRequest { job, stage, files } = ShuffleFetchRequest::decode_action(action)?;
        for (file, is_required) in files {
            match self.replicas.download(&job, stage, &file).await {
                Ok(true) => {}
                // The query is not replicated.
                Ok(false) => return Err(cause),
                Err(sheaf_storage::error::DataError::NotFound { .. }) if !is_required => {}
                Err(error) => {
                    let message = format!("{}; the replica of its shuffle data cannot be read either: {error}", cause.message());
                    return Err(Status::unavailable(message));
                }
            }
        }
        Ok(BallistaFlightService::new(self.replicas.local_dir().display().to_string()))
    }
}

/// The shuffle files that a Ballista `FetchPartition` action requests.
pub(crate) struct ShuffleFetchRequest {
    /// The query ID, which Ballista calls the job ID.
    pub(crate) job: String,
    pub(crate) stage: usize,
    /// Paths relative to the stage's directory, each with whether the file must exist.
    pub(crate) files: Vec<(PathBuf, bool)>,
}

impl ShuffleFetchRequest {
    /// Decodes an action, rejecting one whose paths could escape the work directory.
    pub(crate) fn decode_action(action: &[u8]) -> Result<Self, Status> {
        let invalid = |e: String| Status::invalid_argument(format!("invalid shuffle fetch request: {e}"));
        let action = protobuf::Action::decode(action).map_err(|e| invalid(e.to_string()))?;
        let action: EngineAction = action.try_into().map_err(|e: BallistaError| invalid(e.to_string()))?;
        let EngineAction::FetchPartition { job_id, stage_id, partition_id, file_id, layout, file_kind, .. } = action;
        let job = job_id.as_str().to_owned();
        if job.is_empty() || !job.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_') {
            return Err(invalid("the query ID must consist of letters, digits, `-` and `_`".to_owned()));
        }
        let data_file = match (layout, file_id) {
            (ShuffleLayout::Sort, Some(file)) => PathBuf::from(file.to_string()).join("data.arrow"),
            (ShuffleLayout::Sort, None) => return Err(invalid("the file ID is missing".to_owned())),
            (ShuffleLayout::Passthrough, Some(file)) => {
                PathBuf::from(partition_id.to_string()).join(format!("data-{file}.arrow"))
            }
            (ShuffleLayout::Passthrough, None) => PathBuf::from(partition_id.to_string()).join("data.arrow"),
        };
        let is_sort_shuffle = layout == ShuffleLayout::Sort;
        let mut files = vec![(data_file.clone(), true)];
        // A sort shuffle always has an index file. For other layouts it is optional.
        if is_sort_shuffle || file_kind == ShuffleFileKind::Index {
            files.push((data_file.with_extension("arrow.index"), is_sort_shuffle));
        }
        Ok(Self { job, stage: stage_id, files })
    }
}

/// A stream of Arrow Flight response messages.
pub(crate) type FlightResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send + 'static>>;

/// A handler for the two Arrow Flight methods that shuffle fetches use.
#[async_trait]
pub(crate) trait ShuffleFetchHandler: Send + Sync + 'static {
    /// Returns shuffle data as record batches (Flight `DoGet`).
    async fn get(&self, ticket: Ticket) -> Result<FlightResponseStream<FlightData>, Status>;
    /// Returns shuffle data as raw bytes (Flight `DoAction`).
    async fn action(&self, action: Action) -> Result<FlightResponseStream<arrow_flight::Result>, Status>;
}

/// Adapts a [`ShuffleFetchHandler`] to the Arrow Flight service. All other Flight methods are unimplemented.
pub(crate) struct ShuffleFlightService<A>(pub(crate) A);

#[tonic::async_trait]
impl<A: ShuffleFetchHandler> FlightService for ShuffleFlightService<A> {
    type DoGetStream = FlightResponseStream<FlightData>;
    type DoActionStream = FlightResponseStream<arrow_flight::Result>;

    type HandshakeStream = FlightResponseStream<HandshakeResponse>;
    type ListFlightsStream = FlightResponseStream<FlightInfo>;
    type DoPutStream = FlightResponseStream<PutResult>;
    type ListActionsStream = FlightResponseStream<ActionType>;
    type DoExchangeStream = FlightResponseStream<FlightData>;

    async fn handshake(&self, _: Request<Streaming<HandshakeRequest>>) -> Result<Response<Self::HandshakeStream>, Status> {
        Err(unimplemented_method())
    }
    async fn list_flights(&self, _: Request<Criteria>) -> Result<Response<Self::ListFlightsStream>, Status> {
        Err(unimplemented_method())
    }
    async fn get_flight_info(&self, _: Request<FlightDescriptor>) -> Result<Response<FlightInfo>, Status> {
        Err(unimplemented_method())
    }
    async fn poll_flight_info(&self, _: Request<FlightDescriptor>) -> Result<Response<PollInfo>, Status> {
        Err(unimplemented_method())
    }
    async fn get_schema(&self, _: Request<FlightDescriptor>) -> Result<Response<SchemaResult>, Status> {
        Err(unimplemented_method())
    }
    async fn do_put(&self, _: Request<Streaming<FlightData>>) -> Result<Response<Self::DoPutStream>, Status> {
        Err(unimplemented_method())
    }
    async fn list_actions(&self, _: Request<Empty>) -> Result<Response<Self::ListActionsStream>, Status> {
        Err(unimplemented_method())
    }
    async fn do_exchange(&self, _: Request<Streaming<FlightData>>) -> Result<Response<Self::DoExchangeStream>, Status> {
        Err(unimplemented_method())
    }

    async fn do_get(&self, request: Request<Ticket>) -> Result<Response<Self::DoGetStream>, Status> {
        Ok(Response::new(self.0.get(request.into_inner()).await?))
    }

    async fn do_action(&self, request: Request<Action>) -> Result<Response<Self::DoActionStream>, Status> {
        Ok(Response::new(self.0.action(request.into_inner()).await?))
    }
}

fn unimplemented_method() -> Status {
    Status::unimplemented("this Arrow Flight service only serves shuffle data")
}

#[async_trait]
impl ShuffleFetchHandler for ProxyHandler {
    async fn get(&self, ticket: Ticket) -> Result<FlightResponseStream<FlightData>, Status> {
        let forwarded = async { self.peer().await?.get(ticket.clone()).await };
        match forwarded.await {
            Ok(rows) => Ok(Box::pin(rows)),
            Err(cause) => {
                Ok(self.serve_from_replica(&ticket.ticket, cause).await?.do_get(Request::new(ticket)).await?.into_inner())
            }
        }
    }

    async fn action(&self, action: Action) -> Result<FlightResponseStream<arrow_flight::Result>, Status> {
        let forwarded = async { self.peer().await?.action(action.clone()).await };
        match forwarded.await {
            Ok(rows) => Ok(Box::pin(rows)),
            Err(cause) => {
                Ok(self.serve_from_replica(&action.body, cause).await?.do_action(Request::new(action)).await?.into_inner())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use sheaf_storage::stores::{StoreOptions, StoreRegistry};

    use super::*;

    struct UnreachablePeers;

    #[async_trait]
    impl ShufflePeerConnector for UnreachablePeers {
        async fn connect(&self, address: &str) -> Result<Arc<dyn ShufflePeer>, Status> {
            Err(Status::unavailable(address))
        }
    }

    /// Regression test: each departed worker used to leak three file descriptors.
    #[tokio::test]
    async fn idle_proxies_are_closed() {
        let replicas = ShuffleReplicas::new(StoreRegistry::new(StoreOptions::default()).unwrap(), PathBuf::new());
        let pool = FetchProxyPool::new(Arc::new(UnreachablePeers), replicas, Handle::current()).unwrap();
        let sockets = || {
            let files = std::fs::read_dir(pool.inner.socket_dir.path()).unwrap();
            files.filter(|file| std::os::unix::fs::FileTypeExt::is_socket(&file.as_ref().unwrap().file_type().unwrap())).count()
        };
        let start = Instant::now();
        for port in 1..=6 {
            pool.client("worker", port, start).await.unwrap();
        }
        pool.client("worker", 1, start + IDLE_TIMEOUT / 2).await.unwrap();
        assert_eq!(sockets(), 6);
        pool.client("worker", 7, start + IDLE_TIMEOUT).await.unwrap();
        assert_eq!(sockets(), 2);
    }
}
