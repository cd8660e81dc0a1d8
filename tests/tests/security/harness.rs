//! Test harness for the security tests: an in-process coordinator with its own certificate authority (CA), and raw gRPC
//! calls by method path.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sheaf_cluster_runtime::auth::{HEALTH_METHODS, PeerRole};
use sheaf_cluster_runtime::connect::{ClusterChannel, ClusterCredentials, ConnectionTarget};
use sheaf_cluster_runtime::pki::{CertificateAuthority, CertificateSpec, EnrollmentOptions, write_atomically};
use sheaf_cluster_runtime::secret::ClusterSecret;
use sheaf_cluster_runtime::tls::TlsFiles;
use sheaf_coordinator::{Coordinator, CoordinatorOptions};
use sheaf_data_storage::stores::StoreOptions;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Status, Streaming};

pub const DAY: Duration = Duration::from_secs(86_400);

/// A running in-process coordinator.
pub struct SecuredCoordinator {
    pub dir: tempfile::TempDir,
    pub authority: CertificateAuthority,
    options: CoordinatorOptions,
    coordinator: Coordinator,
}

/// Returns the options of a coordinator that keeps its state in `dir`.
pub fn options(dir: &Path, trust: ClusterCredentials) -> CoordinatorOptions {
    let store = dir.join("store");
    std::fs::create_dir_all(&store).unwrap();
    CoordinatorOptions {
        listen: ([127, 0, 0, 1], 0).into(),
        state: dir.join("log"),
        state_is_scratch: false,
        group: Default::default(),
        store: store.to_string_lossy().into_owned(),
        stores: StoreOptions { local_roots: vec![store], ..StoreOptions::default() },
        credentials: trust,
        enrollment: None,
        worker_timeout: Duration::from_secs(10),
        namespace_weights: Default::default(),
        namespace_limits: Default::default(),
        max_running_jobs: 1,
        memory_bytes: None,
        speculation: true,
        low_memory_queries: false,
        replicate_after: Duration::from_secs(60),
        reduce_scatter: Default::default(),
        admin: None,
        ui_url: None,
        background: Default::default(),
        fleet: Default::default(),
        checkpoint_interval: Duration::from_secs(5),
    }
}

/// Issues a certificate for `role`, and writes it to files in `dir` that are named after the role.
pub fn issue_tls_files(authority: &CertificateAuthority, dir: &Path, role: PeerRole, life: Duration) -> TlsFiles {
    let hosts = vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
    let hosts = if role == PeerRole::Coordinator { hosts } else { Vec::new() };
    let issued = authority.issue(&CertificateSpec { role, name: role.name().to_owned(), hosts, lifetime: life }).unwrap();
    let at = |suffix| dir.join(format!("{role}.{suffix}"));
    let files = TlsFiles { ca: at("ca"), certificate: at("pem"), key: at("key") };
    write_atomically(&files.ca, 0o644, authority.pem()).unwrap();
    write_atomically(&files.key, 0o600, &issued.key).unwrap();
    write_atomically(&files.certificate, 0o644, &issued.certificate).unwrap();
    files
}

impl SecuredCoordinator {
    /// Starts a coordinator with TLS that issues node certificates for one day.
    pub async fn tls() -> Self {
        Self::tls_with(DAY).await
    }

    /// Starts a coordinator with TLS that issues node certificates with the given lifetime.
    pub async fn tls_with(life: Duration) -> Self {
        let (dir, authority) = create_authority();
        let files = issue_tls_files(&authority, dir.path(), PeerRole::Coordinator, DAY);
        let mut options = options(dir.path(), ClusterCredentials::Tls(files));
        options.enrollment = Some(EnrollmentOptions { dir: dir.path().join("pki"), lifetime: life });
        Self::start(dir, authority, options).await
    }

    /// Starts a coordinator without TLS, and also returns its secret.
    pub async fn secret() -> (Self, ClusterSecret) {
        let (dir, authority) = create_authority();
        let secret = ClusterSecret::generate().unwrap();
        let options = options(dir.path(), ClusterCredentials::Secret(secret.clone()));
        (Self::start(dir, authority, options).await, secret)
    }

    async fn start(dir: tempfile::TempDir, authority: CertificateAuthority, options: CoordinatorOptions) -> Self {
        let coordinator = Coordinator::start(options.clone()).await.unwrap();
        Self { dir, authority, options, coordinator }
    }

    /// Restarts the coordinator from its Raft log.
    pub async fn restart(self) -> Self {
        self.coordinator.stop().await.unwrap();
        Self::start(self.dir, self.authority, self.options).await
    }

    pub async fn stop(self) {
        self.coordinator.stop().await.unwrap();
    }

    pub fn address(&self) -> String {
        self.coordinator.address.to_string()
    }

    /// Issues the TLS files of a caller with this role.
    pub fn files(&self, role: PeerRole, life: Duration) -> TlsFiles {
        let dir = self.dir.path().join("callers");
        std::fs::create_dir_all(&dir).unwrap();
        issue_tls_files(&self.authority, &dir, role, life)
    }

    /// Returns the connection target for a caller with this role.
    pub fn target(&self, role: PeerRole, life: Duration) -> ConnectionTarget {
        ConnectionTarget { address: self.address(), credentials: ClusterCredentials::Tls(self.files(role, life)) }
    }

    /// Replaces the running coordinator's certificate with one for `host`.
    pub fn replace_certificate(&self, host: &str) {
        let spec = CertificateSpec {
            role: PeerRole::Coordinator,
            name: "again".to_owned(),
            hosts: vec![host.to_owned()],
            lifetime: DAY,
        };
        let issued = self.authority.issue(&spec).unwrap();
        write_atomically(&self.dir.path().join("coordinator.key"), 0o600, &issued.key).unwrap();
        write_atomically(&self.dir.path().join("coordinator.pem"), 0o644, &issued.certificate).unwrap();
    }

    /// Overwrites the running coordinator's certificate with invalid content.
    pub fn break_certificate(&self) {
        write_atomically(&self.dir.path().join("coordinator.pem"), 0o644, "nothing").unwrap();
    }
}

fn create_authority() -> (tempfile::TempDir, CertificateAuthority) {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::init(&dir.path().join("pki"), "test", DAY * 3).unwrap();
    (dir, authority)
}

pub fn unix_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

/// Returns the paths of all methods of Sheaf's services and of the health service.
pub fn every_method() -> Vec<&'static str> {
    let methods: Vec<&str> = sheaf_proto::METHODS.iter().chain(HEALTH_METHODS).copied().collect();
    assert!(methods.len() > 10 && methods.contains(&"/sheaf.v1.WorkerService/JoinCluster"), "{methods:?}");
    methods
}

/// Calls a method with an empty message, and returns the status code with which the response starts.
pub async fn call(channel: &ClusterChannel, method: &'static str) -> Code {
    let mut client = tonic::client::Grpc::new(channel.clone());
    let calling = async {
        if let Err(error) = client.ready().await {
            let error: Box<dyn std::error::Error + Send + Sync> = error.into();
            return Status::unavailable(error.to_string()).code();
        }
        let path = PathAndQuery::from_static(method);
        client.server_streaming(tonic::Request::new(()), path, EmptyCodec).await.map_or_else(|s| s.code(), |_| Code::Ok)
    };
    tokio::time::timeout(Duration::from_secs(30), calling).await.unwrap_or_else(|_| panic!("{method} timed out"))
}

/// A codec for empty messages, which are valid requests for every method.
#[derive(Clone, Copy)]
struct EmptyCodec;

impl Codec for EmptyCodec {
    type Encode = ();
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for EmptyCodec {
    type Item = ();
    type Error = Status;

    fn encode(&mut self, (): (), _: &mut EncodeBuf<'_>) -> Result<(), Status> {
        Ok(())
    }
}

impl Decoder for EmptyCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, _: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        // Ignore the response's content. Only its status matters.
        Ok(Some(()))
    }
}

/// Opens a health watch, which is a stream that sends one message and then stays idle.
pub async fn watch_health(channel: &ClusterChannel) -> Streaming<()> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.map_err(|_| "the channel is closed").unwrap();
    let path = PathAndQuery::from_static("/grpc.health.v1.Health/Watch");
    client.server_streaming(tonic::Request::new(()), path, EmptyCodec).await.unwrap().into_inner()
}

/// A TCP proxy that can start dropping all traffic without notifying either side.
pub struct BlackholeProxy {
    address: std::net::SocketAddr,
    cut: watch::Sender<bool>,
    gone: watch::Receiver<bool>,
    _task: AbortOnDropHandle<()>,
}

impl BlackholeProxy {
    /// Starts a proxy to `server` for one connection.
    pub async fn to(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let ((cut, cutting), (going, gone)) = (watch::channel(false), watch::channel(false));
        let task = tokio::spawn(async move {
            let (client, _) = listener.accept().await.unwrap();
            let server = TcpStream::connect(server).await.unwrap();
            let ((client_in, mut client_out), (server_in, mut server_out)) = (client.into_split(), server.into_split());
            tokio::join!(forward(client_in, &mut server_out, cutting.clone()), async {
                forward(server_in, &mut client_out, cutting).await;
                going.send_replace(true);
            });
        });
        Self { address, cut, gone, _task: AbortOnDropHandle::new(task) }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Drops all traffic from now on, but keeps the connections open.
    pub fn cut(&self) {
        self.cut.send_replace(true);
    }

    /// Waits until the server has closed its end.
    pub async fn wait_for_server_close(&self) {
        self.gone.clone().wait_for(|gone| *gone).await.unwrap();
    }
}

/// Forwards bytes until `cut` is set, and then discards them until the end of the stream. `to` stays open, because
/// closing it would notify the other side.
async fn forward(mut from: OwnedReadHalf, to: &mut OwnedWriteHalf, cut: watch::Receiver<bool>) {
    let mut buffer = vec![0; 65_536];
    while let Ok(read) = from.read(&mut buffer).await {
        if read == 0 {
            break;
        }
        if !*cut.borrow() && to.write_all(&buffer[..read]).await.is_err() {
            break;
        }
    }
}
