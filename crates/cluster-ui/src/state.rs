//! Server state and authentication.
//!
//! Every API request carries a bearer token, which is a session token or one of the cluster's API tokens. There are no
//! cookies: a browser would attach them to cross-site requests, and send them to every other port of `localhost`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use sheaf_cluster_runtime::api_token::ApiToken;
use sheaf_cluster_runtime::connect::{ClusterCredentials, ConnectionTarget, FailoverOptions, connect_to_leader};
use sheaf_model_registry::models::ModelRegistry;
use sheaf_proto::v1;
use sheaf_proto::v1::access_service_client::AccessServiceClient;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::Status;

use crate::backend::{DataBackend, LocalStore};
use crate::endpoint::OriginPolicy;
use crate::error::{ApiError, ApiResult};
use crate::host::HostRequest;
use crate::sessions::SecretMap;

const DAY: Duration = Duration::from_secs(24 * 3600);
const MAX_SESSIONS: usize = 1024;
const CONNECTION_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_CONNECTIONS: usize = 256;
const MAX_CONCURRENT_CONNECTS: usize = 8;
const DOCUMENT_LIFETIME: Duration = Duration::from_secs(60);
const MAX_DOCUMENTS: usize = 32;
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);

/// The jobs and models that the UI shows.
pub enum UiSource {
    /// A store that this process opens.
    Store {
        /// The store's registry.
        registry: ModelRegistry,
        /// The name under which changes are recorded.
        user: String,
    },
    /// A running cluster.
    Cluster {
        /// The comma-separated addresses of the coordinators.
        address: String,
        /// The cluster's certificate authority, if it uses TLS.
        ca: Option<PathBuf>,
        /// The credentials that a sign-in link stands for. Without them, every user needs an API token.
        credentials: Option<ClusterCredentials>,
        /// The namespace that pages select first.
        namespace: String,
    },
}

/// The state that all requests share.
pub struct UiState {
    pub source: UiSource,
    pub origins: OriginPolicy,
    /// The API token of each session, or `None` for a session from a sign-in link.
    pub sessions: SecretMap<Option<ApiToken>>,
    /// HTML pages that wait to be loaded into a frame, which cannot send a bearer token.
    pub documents: SecretMap<String>,
    url: String,
    links: SecretMap<()>,
    /// The backend of each API token. That of the sign-in link has the empty key.
    backends: SecretMap<DataBackend>,
    connect_slots: Semaphore,
    host: mpsc::Sender<HostRequest>,
}

fn unauthorized(message: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, message)
}

impl UiState {
    pub fn new(source: UiSource, origins: OriginPolicy, url: String, host: mpsc::Sender<HostRequest>) -> Self {
        Self {
            source,
            origins,
            sessions: SecretMap::new(DAY * 7, MAX_SESSIONS),
            documents: SecretMap::new(DOCUMENT_LIFETIME, MAX_DOCUMENTS),
            url,
            links: SecretMap::new(DAY, 1),
            backends: SecretMap::new(CONNECTION_IDLE_TIMEOUT, MAX_CONNECTIONS),
            connect_slots: Semaphore::new(MAX_CONCURRENT_CONNECTS),
            host,
        }
    }

    /// Returns the URL to print. Only a UI that other machines cannot reach adds a one-time secret. It is in the fragment,
    /// which browsers never send.
    pub fn create_link(&self) -> ApiResult<String> {
        if self.origins.public.is_some() || matches!(self.source, UiSource::Cluster { credentials: None, .. }) {
            return Ok(format!("{}/", self.url));
        }
        Ok(format!("{}/#secret={}", self.url, self.links.issue(())?))
    }

    /// Exchanges a one-time secret or an API token for a session token.
    pub async fn sign_in(&self, secret: &str) -> ApiResult<String> {
        if let Ok(token) = ApiToken::parse(secret) {
            self.connect(Some(token.clone())).await?;
            return self.sessions.issue(Some(token));
        }
        self.links.take(secret).ok_or_else(|| {
            unauthorized("this is neither an API token nor an unused sign-in link; open the latest link that `sheaf ui` printed")
        })?;
        let request = HostRequest::ShowLink(self.create_link()?);
        self.host.send(request).await.map_err(ApiError::internal)?;
        self.sessions.issue(None)
    }

    /// Returns the backend for a bearer token. The cluster checks an API token again on every call.
    pub async fn authenticate(&self, bearer: &str) -> ApiResult<DataBackend> {
        let token = self.sessions.get(bearer).or_else(|| ApiToken::parse(bearer).ok().map(Some));
        let token = token.ok_or_else(|| unauthorized("sign in, or send an API token as `Authorization: Bearer TOKEN`"))?;
        let key = token.as_ref().map(|token| token.expose().to_owned()).unwrap_or_default();
        if let Some(backend) = self.backends.get(&key) {
            return Ok(backend);
        }
        let backend = self.connect(token).await?;
        self.backends.insert(&key, backend.clone());
        Ok(backend)
    }

    async fn connect(&self, token: Option<ApiToken>) -> ApiResult<DataBackend> {
        let (address, credentials) = match (&self.source, token) {
            (UiSource::Store { registry, user }, None) => {
                return Ok(DataBackend::Store(Arc::new(LocalStore::new(registry.clone(), user.clone()))));
            }
            (UiSource::Cluster { address, ca, .. }, Some(token)) => {
                (address, ClusterCredentials::Token { token, ca: ca.clone() })
            }
            (UiSource::Cluster { address, credentials: Some(credentials), .. }, None) => (address, credentials.clone()),
            _ => return Err(unauthorized("a local store has no API tokens; open the latest link that `sheaf ui` printed")),
        };
        let _slot = self.connect_slots.acquire().await.map_err(ApiError::internal)?;
        let target = ConnectionTarget { address: address.clone(), credentials };
        let options = FailoverOptions { timeout: LEADER_TIMEOUT, on_wait: None };
        let channel = connect_to_leader(&target, options).await.map_err(Status::from)?;
        AccessServiceClient::new(channel.clone()).who_am_i(v1::WhoAmIRequest {}).await?;
        Ok(DataBackend::Cluster(channel))
    }

    /// Sends a request to the hosting program, and waits for its reply.
    pub async fn call_host<T>(&self, build: impl FnOnce(oneshot::Sender<ApiResult<T>>) -> HostRequest) -> ApiResult<T> {
        let (reply, response) = oneshot::channel();
        self.host.send(build(reply)).await.map_err(ApiError::internal)?;
        response.await.map_err(ApiError::internal)?
    }
}
