//! Authentication middleware: a tower layer that identifies the caller and checks the access control table.
//!
//! It wraps every gRPC service. The wrapped service finds an [`AuthenticatedPeer`] in the request's extensions.
//! A certificate or a secret is checked locally. An API token is considered only for a caller that has neither.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll};
use std::time::{SystemTime, UNIX_EPOCH};

use sheaf_errors::DiagnosticCode;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};
use tonic::{Code, Status};
use tower::{Layer, Service};
use tracing::warn;

use super::table::{MethodAccess, find_access, find_token_access};
use super::{AuthenticatedPeer, LogDecision, LogRateLimiter, SECRET_HOLDER_NAME, TokenVerifier, VerifiedToken};
use crate::api_token::ApiToken;
use crate::role::PeerRole;
use crate::secret::ClusterSecret;

/// The time for which a connection outlasts its API token, so that its streams can end with a status that says why.
const TOKEN_EXPIRY_GRACE_SECONDS: i64 = 30;

/// The way in which a server authenticates its callers.
#[derive(Debug, Clone)]
pub enum AuthMethod {
    /// A bearer secret, for a cluster on loopback: either the cluster secret or the secret of one role.
    Secret(Arc<AcceptedSecrets>),
    /// The client certificate of the TLS connection.
    Certificate,
}

/// The cluster secret and the per-role secrets derived from it.
#[derive(Debug)]
pub struct AcceptedSecrets {
    cluster: ClusterSecret,
    roles: Vec<(PeerRole, ClusterSecret)>,
}

impl AuthMethod {
    /// Accepts `secret` for all roles, and each secret derived from it for its own role.
    pub fn secret(secret: &ClusterSecret) -> Self {
        let roles = PeerRole::ALL.iter().map(|role| (*role, secret.for_role(*role))).collect();
        Self::Secret(Arc::new(AcceptedSecrets { cluster: secret.clone(), roles }))
    }
}

/// Information that the listener attaches to every request of a connection.
#[derive(Debug, Clone)]
pub struct ConnectionOrigin {
    /// The peer named in the client certificate, if one was presented.
    pub peer: Option<AuthenticatedPeer>,
    /// The remote address, for logging.
    pub address: String,
    /// The expiry time of the connection.
    pub expiry: ConnectionExpiry,
}

/// The expiry time of a connection, which is that of the peer's certificate or API token.
///
/// Renewing the certificate over the connection extends it, so that running work is not interrupted.
#[derive(Debug, Clone)]
pub struct ConnectionExpiry(Arc<AtomicI64>);

impl ConnectionExpiry {
    /// Creates an expiry time that is never reached, for connections without TLS.
    pub fn never() -> Self {
        Self::until(i64::MAX)
    }

    /// Expires at the given Unix time in seconds.
    pub fn until(seconds: i64) -> Self {
        Self(Arc::new(AtomicI64::new(seconds)))
    }

    /// Extends the expiry to the given Unix time. It is never shortened.
    pub fn extend(&self, seconds: i64) {
        self.0.fetch_max(seconds, Ordering::Relaxed);
    }

    /// Returns the Unix time in seconds at which the connection expires.
    pub(crate) fn seconds(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether the connection has expired.
    pub fn is_expired(&self) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs() as i64);
        now > self.seconds()
    }
}

/// A tower layer that wraps a service in an [`AuthMiddleware`].
#[derive(Debug, Clone)]
pub struct AuthLayer {
    method: AuthMethod,
    tokens: Option<Arc<dyn TokenVerifier>>,
    log_limiter: Arc<LogRateLimiter>,
}

impl AuthLayer {
    /// Creates the layer for one server.
    pub fn new(auth: AuthMethod) -> Self {
        Self { method: auth, tokens: None, log_limiter: Arc::default() }
    }

    /// Also accepts the API tokens that `verifier` knows.
    #[must_use]
    pub fn with_tokens(self, verifier: Arc<dyn TokenVerifier>) -> Self {
        Self { tokens: Some(verifier), ..self }
    }

    /// Checks that a [direct connection](crate::connect::direct) comes from a caller that may fetch the partial results of workers.
    pub(crate) fn authorize_worker(&self, origin: ConnectionOrigin, secret: tonic::codegen::Bytes) -> Result<(), Status> {
        let request = http::Request::post("/sheaf.v1.PeerService/FetchPartials").extension(origin);
        let request = request.header(http::header::AUTHORIZATION, &secret[..]).body(Body::empty());
        let request = request.map_err(|_| Status::unauthenticated("the secret is malformed"))?;
        authorize(&self.method, &request).map(drop).inspect_err(|status| drop(self.reject(&request, status.clone())))
    }

    /// Returns the response to a call that is not let through, and logs it unless it is a redirect to the leader.
    fn reject(&self, request: &http::Request<Body>, status: Status) -> http::Response<Body> {
        if status.code() != Code::Unavailable {
            let from = request.extensions().get::<ConnectionOrigin>().map_or("unknown", |origin| origin.address.as_str());
            let (method, reason) = (request.uri().path(), status.message());
            match self.log_limiter.record_event() {
                LogDecision::Log => warn!(code = %DiagnosticCode::CallRejected, method, from, reason, "call rejected"),
                LogDecision::LogLast => {
                    warn!(code = %DiagnosticCode::CallRejected, method, from, reason, "call rejected; further rejections are not logged for a few seconds")
                }
                LogDecision::Suppress => {}
            }
        }
        status.into_http()
    }
}

impl<S> Layer<S> for AuthLayer {
    type Service = AuthMiddleware<S>;

    fn layer(&self, inner: S) -> AuthMiddleware<S> {
        AuthMiddleware { layer: self.clone(), inner }
    }
}

/// Rejects calls that the access control table does not allow.
#[derive(Debug, Clone)]
pub struct AuthMiddleware<S> {
    layer: AuthLayer,
    inner: S,
}

impl<S> Service<http::Request<Body>> for AuthMiddleware<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let decision = authorize(&self.layer.method, &request);
        // No service needs the secret or the token. Remove it so that none can leak it.
        let credential = request.headers_mut().remove(http::header::AUTHORIZATION);
        let status = match decision {
            Ok(peer) => {
                if let Some(peer) = peer {
                    request.extensions_mut().insert(peer);
                }
                return Box::pin(self.inner.call(request));
            }
            Err(status) => status,
        };
        let token = credential.and_then(|header| ApiToken::from_header(header.as_bytes()));
        let (Code::Unauthenticated, Some(token), Some(verifier)) = (status.code(), token, self.layer.tokens.clone()) else {
            return Box::pin(std::future::ready(Ok(self.layer.reject(&request, status))));
        };
        // The instance that `poll_ready` was called on must be the one that receives the request.
        let (layer, replacement) = (self.layer.clone(), self.inner.clone());
        let mut inner = std::mem::replace(&mut self.inner, replacement);
        Box::pin(async move {
            match authorize_token(verifier.as_ref(), &token, &mut request).await {
                Ok(()) => inner.call(request).await,
                Err(status) => Ok(layer.reject(&request, status)),
            }
        })
    }
}

/// Checks that an API token may call the method, and adds its user's identity to the request.
async fn authorize_token(
    verifier: &dyn TokenVerifier,
    token: &ApiToken,
    request: &mut http::Request<Body>,
) -> Result<(), Status> {
    let access = find_token_access(request.uri().path());
    let VerifiedToken { user, expires_at, extensions } = verifier.verify(token, access).await?;
    if access.is_none() {
        return Err(Status::permission_denied(format!("{} cannot be called with an API token", request.uri().path())));
    }
    if let Some(origin) = request.extensions().get::<ConnectionOrigin>() {
        origin.expiry.extend(expires_at.saturating_add(TOKEN_EXPIRY_GRACE_SECONDS));
    }
    request.extensions_mut().extend(extensions);
    request.extensions_mut().insert(AuthenticatedPeer { name: user, roles: &[] });
    Ok(())
}

/// Authenticates the caller and checks that it may call the method. Returns `None` for an anonymous call to an open
/// method.
fn authorize(auth: &AuthMethod, request: &http::Request<Body>) -> Result<Option<AuthenticatedPeer>, Status> {
    let peer = authenticate(auth, request);
    let access = find_access(request.uri().path());
    match (access, peer) {
        (Some(MethodAccess::Open), peer) => Ok(peer),
        (_, None) => Err(Status::unauthenticated(match auth {
            AuthMethod::Secret(_) => "this cluster's secret is missing or wrong",
            AuthMethod::Certificate => {
                "this call needs a client certificate of the cluster's authority; give --tls-cert, --tls-key and --tls-ca, \
                 or an API token with --api-token-file"
            }
        })),
        (Some(MethodAccess::Roles(roles)), Some(peer)) if peer.roles.iter().any(|role| roles.contains(role)) => Ok(Some(peer)),
        (access, Some(peer)) => Err(Status::permission_denied(describe_denial(&peer, access, request.uri().path()))),
    }
}

fn describe_denial(peer: &AuthenticatedPeer, access: Option<MethodAccess>, path: &str) -> String {
    let names = |roles: &[PeerRole]| roles.iter().map(|r| r.name()).collect::<Vec<_>>().join(", ");
    match access {
        Some(MethodAccess::Roles(roles)) => {
            let peer_roles = if peer.roles.is_empty() { "none".to_owned() } else { names(peer.roles) };
            format!("{path} is for the role {}, but `{}` has {peer_roles}", names(roles), peer.name)
        }
        Some(MethodAccess::Open) | None => format!("{path} is not an allowed method"),
    }
}

/// Returns the caller's identity, or `None` if it presented no valid credentials.
fn authenticate(auth: &AuthMethod, request: &http::Request<Body>) -> Option<AuthenticatedPeer> {
    match auth {
        AuthMethod::Certificate => request.extensions().get::<ConnectionOrigin>()?.peer.clone(),
        AuthMethod::Secret(secrets) => {
            let credential = request.headers().get(http::header::AUTHORIZATION)?.as_bytes();
            // Compare against every secret, so that the timing does not reveal which one matched.
            let all_roles = secrets.cluster.matches(credential).then_some(PeerRole::ALL);
            let role = secrets.roles.iter().fold(None, |matched_role, (role, secret)| {
                let matches = secret.matches(credential);
                matched_role.or(matches.then(|| role.as_slice()))
            });
            Some(AuthenticatedPeer { name: SECRET_HOLDER_NAME.to_owned(), roles: all_roles.or(role)? })
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tower::ServiceExt as _;

    use super::*;
    use crate::auth::TokenAccess;

    fn check(
        auth: &AuthMethod,
        path: &str,
        secret: Option<&ClusterSecret>,
        peer: Option<AuthenticatedPeer>,
    ) -> Result<Option<AuthenticatedPeer>, Code> {
        let mut request = http::Request::builder().uri(format!("http://h{path}")).body(Body::empty()).unwrap();
        if let Some(secret) = secret {
            let header = secret.header().unwrap();
            let value = http::HeaderValue::from_bytes(header.as_encoded_bytes()).unwrap();
            request.headers_mut().insert(http::header::AUTHORIZATION, value);
        }
        request.extensions_mut().insert(ConnectionOrigin { peer, address: "here".to_owned(), expiry: ConnectionExpiry::never() });
        authorize(auth, &request).map_err(|status| status.code())
    }

    fn peer(roles: &'static [PeerRole]) -> Option<AuthenticatedPeer> {
        Some(AuthenticatedPeer { name: "p".to_owned(), roles })
    }

    const SUBMIT: &str = "/sheaf.v1.JobService/SubmitJob";
    const JOIN: &str = "/sheaf.v1.WorkerService/JoinCluster";
    const ENROLL: &str = "/sheaf.v1.NodeService/EnrollNode";

    /// Knows one token, which expires at the Unix time 1000.
    struct SingleToken(ApiToken);

    #[tonic::async_trait]
    impl TokenVerifier for SingleToken {
        async fn verify(&self, token: &ApiToken, _: Option<TokenAccess>) -> Result<VerifiedToken, Status> {
            let verified = VerifiedToken { user: "ada".to_owned(), expires_at: 1000, extensions: Default::default() };
            (*token == self.0).then_some(verified).ok_or_else(|| Status::unauthenticated("unknown token"))
        }
    }

    /// Sends a token through the layer, and returns the status code and the connection's expiry afterwards.
    async fn call_with_token(layer: &AuthLayer, path: &str, token: &ApiToken) -> (Code, i64) {
        let service = tower::service_fn(|request: http::Request<Body>| async move {
            assert_eq!(request.extensions().get(), Some(&AuthenticatedPeer { name: "ada".to_owned(), roles: &[] }));
            assert!(!request.headers().contains_key(http::header::AUTHORIZATION));
            Ok::<http::Response<Body>, Infallible>(Status::ok("").into_http())
        });
        let origin = ConnectionOrigin { peer: None, address: "here".to_owned(), expiry: ConnectionExpiry::until(1) };
        let request = http::Request::builder().uri(format!("http://h{path}")).extension(origin.clone());
        let request = request.header(http::header::AUTHORIZATION, format!("Bearer {}", token.expose()));
        let response = layer.layer(service).oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        (Status::from_header_map(response.headers()).unwrap().code(), origin.expiry.seconds())
    }

    #[tokio::test]
    async fn a_valid_token_reaches_only_client_methods_and_extends_its_connection() {
        let (token, other) = (ApiToken::generate().unwrap(), ApiToken::generate().unwrap());
        for method in [AuthMethod::Certificate, AuthMethod::secret(&ClusterSecret::from_text("s"))] {
            let worker = AuthLayer::new(method);
            let coordinator = worker.clone().with_tokens(Arc::new(SingleToken(token.clone())));
            assert_eq!(call_with_token(&coordinator, SUBMIT, &token).await, (Code::Ok, 1000 + TOKEN_EXPIRY_GRACE_SECONDS));
            assert_eq!(call_with_token(&coordinator, SUBMIT, &other).await, (Code::Unauthenticated, 1));
            assert_eq!(call_with_token(&coordinator, JOIN, &token).await, (Code::PermissionDenied, 1));
            assert_eq!(call_with_token(&coordinator, "/x.Y/Z", &token).await, (Code::PermissionDenied, 1));
            assert_eq!(call_with_token(&worker, SUBMIT, &token).await, (Code::Unauthenticated, 1));
        }
    }

    #[test]
    fn certificate_grants_only_the_methods_of_its_role() {
        let auth = AuthMethod::Certificate;
        let client = peer(PeerRole::Client.as_slice());
        assert_eq!(check(&auth, SUBMIT, None, client.clone()), Ok(client.clone()));
        assert_eq!(check(&auth, JOIN, None, client.clone()), Err(Code::PermissionDenied));
        assert_eq!(check(&auth, "/sheaf.v1.JobService/DropAll", None, client), Err(Code::PermissionDenied));
        assert_eq!(check(&auth, SUBMIT, None, peer(PeerRole::Worker.as_slice())), Err(Code::PermissionDenied));
        assert_eq!(check(&auth, SUBMIT, None, peer(&[])), Err(Code::PermissionDenied));
        assert_eq!(check(&auth, SUBMIT, None, None), Err(Code::Unauthenticated));
        assert_eq!(check(&auth, "/x.Y/Z", None, None), Err(Code::Unauthenticated));
        assert_eq!(check(&auth, ENROLL, None, None), Ok(None));
        // A secret is not accepted in place of a certificate.
        assert_eq!(check(&auth, SUBMIT, Some(&ClusterSecret::from_text("s")), None), Err(Code::Unauthenticated));
    }

    #[test]
    fn cluster_secret_grants_all_roles_and_role_secret_grants_one() {
        let secret = ClusterSecret::generate().unwrap();
        let auth = AuthMethod::secret(&secret);
        for path in [SUBMIT, JOIN] {
            assert!(check(&auth, path, Some(&secret), None).is_ok());
            assert_eq!(check(&auth, path, None, peer(PeerRole::ALL)), Err(Code::Unauthenticated), "no certificates here");
            assert_eq!(check(&auth, path, Some(&ClusterSecret::from_text("x")), None), Err(Code::Unauthenticated));
        }
        assert!(check(&auth, JOIN, Some(&secret.for_role(PeerRole::Worker)), None).is_ok());
        assert_eq!(check(&auth, SUBMIT, Some(&secret.for_role(PeerRole::Worker)), None), Err(Code::PermissionDenied));
        assert!(check(&auth, SUBMIT, Some(&secret.for_role(PeerRole::Client)), None).is_ok());
        assert_eq!(check(&auth, JOIN, Some(&secret.for_role(PeerRole::Client)), None), Err(Code::PermissionDenied));
        assert_eq!(check(&auth, "/x.Y/Z", Some(&secret), None), Err(Code::PermissionDenied));
    }
}
