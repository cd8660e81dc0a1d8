//! The listening socket, and the checks of `Host` and `Origin` against DNS rebinding and cross-site requests.

use std::net::SocketAddr;
use std::path::PathBuf;

use axum::http::{HeaderMap, StatusCode, header};
use sheaf_cluster_runtime::tls::{ServerTls, TlsError};
use tokio::net::TcpListener;
use url::{Host, Url};

use crate::error::{ApiError, ApiResult};

/// The network settings of the UI.
#[derive(Debug, Clone)]
pub struct EndpointOptions {
    /// The address to listen on. Any but a loopback address needs `tls` and `public_url`.
    pub listen: SocketAddr,
    /// The HTTPS URL under which other machines reach the UI, directly or through a proxy.
    pub public_url: Option<String>,
    /// The certificate and its private key.
    pub tls: Option<(PathBuf, PathBuf)>,
}

/// A reason why the UI cannot listen. The user must change the settings.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// Tokens would cross the network in clear text.
    #[error("refusing to serve the UI on {0} without HTTPS: pass --ui-url, --ui-cert and --ui-key, or listen on 127.0.0.1")]
    Insecure(SocketAddr),
    /// The public URL is not an HTTPS origin.
    #[error("--ui-url is `{0}`; use https://HOST or https://HOST:PORT, without a path")]
    PublicUrl(String),
    /// The certificate or the key is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The address is taken or not local.
    #[error("the UI cannot listen on {0}: {1}; choose another address, or port 0 for a free port")]
    Bind(SocketAddr, #[source] std::io::Error),
}

/// A bound socket on which the UI is not served yet.
pub struct UiEndpoint {
    pub(crate) listener: TcpListener,
    pub(crate) tls: Option<ServerTls>,
    pub(crate) origins: OriginPolicy,
    /// The URL of the UI, without a trailing slash.
    pub url: String,
}

impl UiEndpoint {
    /// Checks the settings and binds the socket.
    pub async fn bind(EndpointOptions { listen, public_url, tls }: EndpointOptions) -> Result<Self, EndpointError> {
        if !listen.ip().is_loopback() && (tls.is_none() || public_url.is_none()) {
            return Err(EndpointError::Insecure(listen));
        }
        let parse = |text: String| {
            let url = Url::parse(&text).ok().filter(|url| url.scheme() == "https" && url.path() == "/");
            url.map(|url| url.origin().ascii_serialization()).ok_or(EndpointError::PublicUrl(text))
        };
        let public = public_url.map(parse).transpose()?;
        let tls = tls.map(|(certificate, key)| ServerTls::https(certificate, key)).transpose()?;
        let listener = TcpListener::bind(listen).await.map_err(|error| EndpointError::Bind(listen, error))?;
        let address = listener.local_addr().map_err(|error| EndpointError::Bind(listen, error))?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = public.clone().unwrap_or_else(|| format!("{scheme}://{address}"));
        Ok(Self { listener, tls, origins: OriginPolicy { scheme, public }, url })
    }
}

/// The origins under which the UI answers.
pub struct OriginPolicy {
    scheme: &'static str,
    pub public: Option<String>,
}

impl OriginPolicy {
    /// Rejects a request for another host, or from a page of another origin. Loopback names are accepted with any port,
    /// because an SSH tunnel may change it.
    pub fn check(&self, headers: &HeaderMap) -> ApiResult<()> {
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let own = format!("{}://{host}", self.scheme);
        let is_loopback = Url::parse(&own).is_ok_and(|url| match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            name => name == Some(Host::Domain("localhost")),
        });
        if !is_loopback && self.public != Some(format!("https://{}", host.trim_end_matches(":443"))) {
            let message = format!("the UI is not served under the host `{host:.100}`; open the printed URL, or set --ui-url");
            return Err(ApiError::new(StatusCode::FORBIDDEN, message));
        }
        let Some(origin) = headers.get(header::ORIGIN).map(|origin| origin.to_str().unwrap_or_default()) else { return Ok(()) };
        if (is_loopback && origin == own) || self.public.as_deref() == Some(origin) {
            return Ok(());
        }
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            format!("pages of `{origin:.100}` may not call this API; use the UI's own pages"),
        ))
    }
}
