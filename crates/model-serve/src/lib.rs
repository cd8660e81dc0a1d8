//! Model serving over HTTP, with the MLflow scoring protocol and the Open Inference Protocol (KServe V2).
//!
//! The server needs only the object store, and no coordinator or workers.

mod admission;
mod body;
mod http_error;
mod inference;
mod json_response;
mod metrics;
mod mlflow;
mod routes;
mod served_model;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use sheaf_cluster_runtime::http_server;
use sheaf_cluster_runtime::tls::ServerTls;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_model_alerts::webhook::AlertWebhook;
use sheaf_model_registry::models::ModelRegistry;
use sheaf_model_spec::user_code::UserCodeRunner;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::admission::AdmissionControl;
use crate::metrics::ServeMetrics;
use crate::served_model::ServedModel;

/// Options of the model server.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// References of the models to serve.
    pub models: Vec<String>,
    /// The address to listen on. Addresses other than loopback require `token_file`, and either `tls` or
    /// [a proxy that terminates TLS](ModelServer::start_behind_tls_proxy).
    pub listen: SocketAddr,
    /// Paths of the TLS certificate and private key.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Path of a file with the accepted bearer tokens, one per line.
    pub token_file: Option<PathBuf>,
    /// Maximum size of a request body, in bytes.
    pub max_body_bytes: usize,
    /// Maximum number of scoring requests per second.
    pub max_rate: Option<u32>,
    /// Number of large requests that are scored concurrently.
    pub threads: usize,
    /// Interval at which aliases and the token file are reloaded.
    pub reload_interval: Duration,
    /// Whether to monitor drift. If `None`, only models with a `monitor` section are monitored.
    pub monitor: Option<bool>,
    /// The interval at which the rows scored since the last drift observation are combined into a new one.
    pub monitor_interval: Duration,
    /// The webhook that receives alerts.
    pub alerts: Option<AlertWebhook>,
    /// The runner of the Python code of models. The default runs none.
    pub user_code: UserCodeRunner,
}

/// State shared by request handlers and background tasks.
struct ServerState {
    options: ServeOptions,
    registry: ModelRegistry,
    models: Vec<ServedModel>,
    admission: AdmissionControl,
    metrics: ServeMetrics,
}

/// A model server whose models are loaded and whose port is open.
pub struct ModelServer {
    /// The address that the server listens on.
    pub address: SocketAddr,
    listener: TcpListener,
    tls: Option<ServerTls>,
    state: Arc<ServerState>,
}

impl ModelServer {
    /// Loads the models, and then binds the port.
    pub async fn start(registry: ModelRegistry, options: ServeOptions) -> anyhow::Result<Self> {
        if !options.listen.ip().is_loopback() && (options.tls.is_none() || options.token_file.is_none()) {
            let message = format!(
                "refusing to listen on {} without TLS and tokens: pass --token-file, and either --tls-cert and --tls-key, or \
                 --behind-tls-proxy if a proxy terminates TLS",
                options.listen
            );
            return Err(ExecutionError::new(ExecutionErrorKind::Job, message).into());
        }
        Self::load_and_bind(registry, options).await
    }

    /// Like [`start`](Self::start), but allows plain HTTP on any address, because a proxy terminates TLS.
    ///
    /// Tokens are required even on loopback, since a proxy on the same machine forwards requests from other machines.
    pub async fn start_behind_tls_proxy(registry: ModelRegistry, options: ServeOptions) -> anyhow::Result<Self> {
        if options.token_file.is_none() {
            let message = "refusing to serve behind a proxy without tokens, because anyone who reaches the proxy could use the \
                           models: pass --token-file with --behind-tls-proxy";
            return Err(ExecutionError::new(ExecutionErrorKind::Job, message).into());
        }
        Self::load_and_bind(registry, options).await
    }

    async fn load_and_bind(registry: ModelRegistry, options: ServeOptions) -> anyhow::Result<Self> {
        let tls = options.tls.clone().map(|(certificate, key)| ServerTls::https(certificate, key)).transpose()?;
        let (admission, mut models) = (AdmissionControl::new(&options)?, Vec::new());
        for reference in &options.models {
            models.push(ServedModel::open(&registry, reference, &options).await?);
        }
        let listener = TcpListener::bind(options.listen).await.with_context(|| format!("listen on {}", options.listen))?;
        let state = Arc::new(ServerState { options, registry, models, admission, metrics: ServeMetrics::new() });
        Ok(Self { address: listener.local_addr()?, listener, tls, state })
    }

    /// Returns a one-line description of each served model.
    pub fn describe_models(&self) -> Vec<String> {
        self.state.models.iter().map(ServedModel::describe).collect()
    }

    /// Serves until `shutdown` completes, then finishes the requests in flight and stores the final drift observations.
    pub async fn run(self, shutdown: impl Future<Output = ()>) {
        let (drained, mut tasks) = (CancellationToken::new(), JoinSet::new());
        for index in 0..self.state.models.len() {
            let (state, drained) = (Arc::clone(&self.state), drained.clone());
            tasks.spawn(async move { state.models[index].run_background_tasks(&state, &drained).await });
        }
        let serving = http_server::serve(self.listener, self.tls, routes::router(Arc::clone(&self.state)), shutdown);
        tokio::select! {
            () = serving => drained.cancel(),
            never = self.state.admission.reload_tokens(&self.state.options) => match never {},
        }
        tasks.join_all().await;
    }
}
