//! Models over HTTP, in the protocols that clients already speak. It needs the store and nothing else: no coordinator, no worker.

mod body;
mod connections;
mod gate;
mod inference;
mod json_response;
mod metrics;
mod mlflow;
mod refusal;
mod routes;
mod served;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::registry::Registry;
use sheaf_runtime::tls::ServerTls;
use sheaf_runtime::webhook::Webhook;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::gate::Gate;
use crate::metrics::Metrics;
use crate::served::Served;

/// How a server runs.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// References of its models.
    pub models: Vec<String>,
    /// Where it listens. Addresses other than loopback need `tls` and `tokens`.
    pub listen: SocketAddr,
    /// Files of its certificate and key.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// File of the tokens that callers may show, one a line.
    pub tokens: Option<PathBuf>,
    /// Largest body of a request.
    pub max_body_bytes: usize,
    /// Requests to be scored in a second, at most.
    pub max_rate: Option<u32>,
    /// Large requests that are scored at the same time.
    pub threads: usize,
    /// Time between two looks at aliases and tokens.
    pub follow_every: Duration,
    /// Whether rows are watched; absent: those of models that say how.
    pub monitor: Option<bool>,
    /// Time whose rows make one observation.
    pub monitor_every: Duration,
    /// Where alerts go.
    pub alerts: Option<Webhook>,
}

/// What requests and the tasks beside them share.
struct Site {
    options: ServeOptions,
    registry: Registry,
    models: Vec<Served>,
    gate: Gate,
    metrics: Metrics,
}

/// A server whose models are ready.
pub struct Server {
    /// Where it listens.
    pub address: SocketAddr,
    listener: TcpListener,
    tls: Option<ServerTls>,
    site: Arc<Site>,
}

impl Server {
    /// Opens the models, and then the port.
    pub async fn start(registry: Registry, options: ServeOptions) -> anyhow::Result<Self> {
        if !options.listen.ip().is_loopback() && (options.tls.is_none() || options.tokens.is_none()) {
            let message = format!(
                "refusing to listen on {} without TLS and tokens: give --tls-cert, --tls-key and --token-file",
                options.listen
            );
            return Err(Fault::new(Kind::Job, message).into());
        }
        let tls = options.tls.clone().map(|(certificate, key)| ServerTls::https(certificate, key)).transpose()?;
        let (gate, mut models) = (Gate::new(&options)?, Vec::new());
        for reference in &options.models {
            models.push(Served::open(&registry, reference, options.monitor).await?);
        }
        let listener = TcpListener::bind(options.listen).await.with_context(|| format!("listen on {}", options.listen))?;
        let site = Arc::new(Site { options, registry, models, gate, metrics: Metrics::new() });
        Ok(Self { address: listener.local_addr()?, listener, tls, site })
    }

    /// What it serves, a line for each model.
    pub fn described(&self) -> Vec<String> {
        self.site.models.iter().map(Served::described).collect()
    }

    /// Serves until `leave`; then it answers what has come, and keeps what it has seen.
    pub async fn run(self, leave: impl Future<Output = ()>) {
        let (answered, mut tasks) = (CancellationToken::new(), JoinSet::new());
        for at in 0..self.site.models.len() {
            let (site, answered) = (Arc::clone(&self.site), answered.clone());
            tasks.spawn(async move { site.models[at].tend(&site, &answered).await });
        }
        let serving = connections::serve(self.listener, self.tls, routes::router(Arc::clone(&self.site)), leave);
        tokio::select! {
            () = serving => answered.cancel(),
            never = self.site.gate.follow(&self.site.options) => match never {},
        }
        tasks.join_all().await;
    }
}
