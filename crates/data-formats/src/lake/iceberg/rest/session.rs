//! REST catalog session: authentication, the catalog's configuration, and retries.
//!
//! A process keeps one session per connection, and opens another when the catalog rejects its token. Requests go only to
//! the configured addresses: redirects, and addresses in replies, are not followed. A server may echo a request, so the
//! errors here have the status of a reply and the name of its error, and never its text.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpRequest, HttpRequestBody};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Client, Method, RequestBuilder};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sheaf_data_storage::connections::{CONNECTIONS_VARIABLE, ConnectionConfig};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::http_client::{build_http_client, with_form_body};
use sheaf_data_storage::stores::metadata_cache::ContentKey;
use sheaf_data_storage::stores::{StoreRegistry, StoreSettings, open_signed_bucket};
use sheaf_errors::{DiagnosticCode, ExponentialBackoff, format_error_chain};
use url::Url;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The size with which a session counts in the metadata cache.
const SESSION_BYTES: usize = 64 << 10;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct CatalogSettings {
    warehouse: Option<String>,
    prefix: Option<String>,
    allow_http: bool,
    token: Option<String>,
    oauth2: Option<OAuthSettings>,
    sigv4: Option<SigningSettings>,
    /// Further headers of every request.
    headers: BTreeMap<String, String>,
    vended_credentials: bool,
    #[serde(rename = "writable")]
    _writable: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OAuthSettings {
    client_id: String,
    client_secret: String,
    uri: Option<String>,
    scope: Option<String>,
}

#[derive(Deserialize)]
struct SigningSettings {
    region: String,
    service: String,
    /// The keys that select the credentials of an S3 bucket.
    #[serde(flatten)]
    source: StoreSettings,
}

#[derive(Deserialize)]
struct TokenReply {
    access_token: String,
}

#[derive(Deserialize)]
struct ConfigReply {
    defaults: Option<CatalogProperties>,
    overrides: Option<CatalogProperties>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct CatalogProperties {
    prefix: Option<String>,
    namespace_separator: Option<String>,
}

enum Authentication {
    Anonymous,
    Bearer(String),
    Signature(SigningSettings, AwsCredentialProvider),
}

struct CatalogSession {
    client: Client,
    authentication: Authentication,
    headers: BTreeMap<String, String>,
    /// The URL to which the paths of requests are relative.
    base: String,
    /// The encoded separator between the levels of a namespace.
    separator: String,
}

/// The answer to a request that did not fail.
pub(super) enum CatalogReply {
    Content(Bytes),
    NotFound,
    /// The table exists already, or does not meet the requirements of a commit.
    Conflict,
}

impl CatalogReply {
    pub(super) fn content(self) -> Option<Bytes> {
        if let Self::Content(content) = self { Some(content) } else { None }
    }
}

/// Reads a resource below a namespace, or posts `body` to it. A request may be sent several times.
pub(super) async fn send_in_namespace(
    stores: &StoreRegistry,
    config: &ConnectionConfig,
    namespace: &str,
    resource: &str,
    body: Option<&Value>,
) -> Result<CatalogReply, DataError> {
    let levels: Vec<String> = namespace.split('.').map(encode_component).collect();
    let locate = |session: &CatalogSession| format!("namespaces/{}/{resource}", levels.join(&session.separator));
    // A changed address or secret starts a new session.
    let key = ContentKey::for_description(&format!("Iceberg catalog {}", serde_json::json!(config)));
    let cached = stores.summary_cache().get(key).and_then(|session| session.downcast::<CatalogSession>().ok());
    if let Some(session) = cached {
        let reply = session.send(config, &locate(&session), body).await;
        if !matches!(reply, Err(DataError::Denied { .. })) {
            return reply;
        }
    }
    let session = Arc::new(CatalogSession::open(config).await?);
    stores.summary_cache().insert(key, Arc::<CatalogSession>::clone(&session), SESSION_BYTES);
    session.send(config, &locate(&session), body).await
}

impl CatalogSession {
    async fn open(config: &ConnectionConfig) -> Result<Self, DataError> {
        let invalid = |reason: &str| settings_error(config, reason);
        // The parser quotes an unexpected string, which may be a secret under a wrong key.
        let settings: CatalogSettings = config.settings.parse_as().map_err(|reason| match reason.contains('"') {
            true => invalid("a setting has the wrong type: `oauth2` and `sigv4` are objects, and `allow_http`, `writable` and `vended_credentials` are booleans"),
            false => invalid(&reason),
        })?;
        let base = format!("{}/v1", config.uri.trim_end_matches('/'));
        check_uri(&base, settings.allow_http).map_err(invalid)?;
        let client = build_http_client(|builder| builder.timeout(REQUEST_TIMEOUT).redirect(reqwest::redirect::Policy::none()));
        let client = client.map_err(|error| request_error(config, &format_error_chain(&error)))?;

        let authentication = match (settings.token, settings.oauth2, settings.sigv4) {
            (None, None, None) => Authentication::Anonymous,
            (Some(token), None, None) => Authentication::Bearer(token),
            (None, Some(oauth), None) => {
                let uri = oauth.uri.clone().unwrap_or_else(|| format!("{base}/oauth/tokens"));
                check_uri(&uri, settings.allow_http).map_err(invalid)?;
                Authentication::Bearer(request_token(&client, config, &uri, &oauth).await?)
            }
            (None, None, Some(signing)) => {
                let bucket = open_signed_bucket("catalog", &signing.source).map_err(|reason| invalid(&reason))?;
                Authentication::Signature(signing, Arc::clone(bucket.credentials()))
            }
            _ => return Err(invalid("`token`, `oauth2` and `sigv4` are mutually exclusive")),
        };
        let mut headers = settings.headers;
        headers.extend(
            settings.vended_credentials.then(|| ("X-Iceberg-Access-Delegation".to_owned(), "vended-credentials".to_owned())),
        );
        let mut session = Self { client, authentication, headers, base, separator: "%1F".to_owned() };

        let query =
            settings.warehouse.map(|warehouse| format!("?warehouse={}", encode_component(&warehouse))).unwrap_or_default();
        let reply = session.send(config, &format!("config{query}"), None).await?.content();
        let reply = reply.ok_or_else(|| invalid("no catalog was found for this `uri` and `warehouse`"))?;
        let reply: ConfigReply = parse_reply(config, &reply)?;
        let defaults = reply.defaults.unwrap_or_default();
        let overrides = reply.overrides.unwrap_or_default();
        if let Some(prefix) = overrides.prefix.or(settings.prefix).or(defaults.prefix).filter(|prefix| !prefix.is_empty()) {
            session.base = format!("{}/{}", session.base, prefix.trim_matches('/'));
        }
        if let Some(separator) = overrides.namespace_separator.or(defaults.namespace_separator) {
            session.separator = separator;
        }
        Ok(session)
    }

    async fn send(&self, config: &ConnectionConfig, path: &str, body: Option<&Value>) -> Result<CatalogReply, DataError> {
        let url = Url::parse(&format!("{}/{path}", self.base)).map_err(|error| settings_error(config, &error.to_string()))?;
        with_retries(|| self.send_once(config, &url, body)).await
    }

    async fn send_once(&self, config: &ConnectionConfig, url: &Url, body: Option<&Value>) -> Result<CatalogReply, DataError> {
        let body = body.map(Value::to_string);
        let request = match &body {
            Some(text) => self.client.post(url.clone()).header("Content-Type", "application/json").body(text.clone()),
            None => self.client.get(url.clone()),
        };
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let request = match &self.authentication {
            Authentication::Anonymous => request,
            Authentication::Bearer(token) => request.bearer_auth(token),
            Authentication::Signature(signing, provider) => {
                let credential = provider.get_credential().await.map_err(|error| request_error(config, &error.to_string()))?;
                let mut signed = HttpRequest::new(body.clone().map_or_else(HttpRequestBody::empty, HttpRequestBody::from));
                *signed.method_mut() = if body.is_some() { Method::POST } else { Method::GET };
                *signed.uri_mut() = url.as_str().parse().map_err(|_| settings_error(config, "`uri` or `prefix` is invalid"))?;
                let authorizer = AwsAuthorizer::new(&credential, &signing.service, &signing.region);
                authorizer.try_authorize(&mut signed, None).map_err(|error| settings_error(config, &error.to_string()))?;
                request.headers(signed.headers().clone())
            }
        };
        send(config, "catalog", request).await
    }
}

/// Obtains a token with the OAuth 2 client credentials grant.
async fn request_token(
    client: &Client,
    config: &ConnectionConfig,
    uri: &str,
    oauth: &OAuthSettings,
) -> Result<String, DataError> {
    let form = [
        ("grant_type", "client_credentials"),
        ("client_id", oauth.client_id.as_str()),
        ("client_secret", oauth.client_secret.as_str()),
        ("scope", oauth.scope.as_deref().unwrap_or("catalog")),
    ];
    let reply = with_retries(|| send(config, "OAuth 2 server", with_form_body(client.post(uri), &form))).await?;
    let reply = reply.content().ok_or_else(|| settings_error(config, "no token endpoint was found at `oauth2.uri`"))?;
    Ok(parse_reply::<TokenReply>(config, &reply)?.access_token)
}

/// Repeats a request to a catalog for about three seconds. Stores have their own retries, which it does not pass through.
async fn with_retries<T, F: Future<Output = Result<T, DataError>>>(mut request: impl FnMut() -> F) -> Result<T, DataError> {
    const MAX_RETRIES: u32 = 5;
    let mut backoff = ExponentialBackoff::new(Duration::from_millis(100), Duration::from_secs(2));
    loop {
        match request().await {
            Err(error) if error.is_retryable() && backoff.attempts() < MAX_RETRIES => {
                tracing::warn!(code = %DiagnosticCode::StoreUnavailable, error = format_error_chain(&error), "catalog request failed; retrying");
            }
            outcome => return outcome,
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn send(config: &ConnectionConfig, server: &str, request: RequestBuilder) -> Result<CatalogReply, DataError> {
    let failed = |error: reqwest::Error| request_error(config, &format_error_chain(&error.without_url()));
    let response = request.send().await.map_err(failed)?;
    let status = response.status();
    let content = response.bytes().await.map_err(failed)?;
    let answer =
        format!("the {server} answered {status}{}", name_error(&content).map(|name| format!(" ({name})")).unwrap_or_default());
    match status.as_u16() {
        200 => Ok(CatalogReply::Content(content)),
        404 => Ok(CatalogReply::NotFound),
        409 => Ok(CatalogReply::Conflict),
        401 | 403 | 419 => {
            let remedy = format!("check the credentials in {CONNECTIONS_VARIABLE}, and their privileges in the catalog");
            Err(DataError::not_allowed(&describe(config), &answer, &remedy))
        }
        408 | 429 | 500.. => Err(request_error(config, &answer)),
        _ => Err(settings_error(config, &answer)),
    }
}

/// Returns the OAuth 2 error code or the catalog's error type in a reply, if it has one of their usual forms.
fn name_error(reply: &[u8]) -> Option<String> {
    let reply: Value = serde_json::from_slice(Some(reply).filter(|text| text.len() <= SESSION_BYTES)?).ok()?;
    let name = reply["error"].as_str().or(reply["error"]["type"].as_str())?;
    let is_code = ["invalid_", "unauthorized_", "unsupported_"].iter().any(|start| name.starts_with(start));
    let is_word = name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    (is_word && (is_code || name.ends_with("Exception"))).then(|| name.to_owned())
}

fn check_uri(uri: &str, allow_http: bool) -> Result<(), &'static str> {
    match uri.split_once("://") {
        Some(("http", _)) if !allow_http => Err("a `uri` without TLS needs `allow_http: true`"),
        Some(("http" | "https", _)) => Ok(()),
        _ => Err("`uri` must start with https://"),
    }
}

pub(super) fn encode_component(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub(super) fn parse_reply<T: DeserializeOwned>(config: &ConnectionConfig, reply: &[u8]) -> Result<T, DataError> {
    serde_json::from_slice(reply)
        .map_err(|_| settings_error(config, "the server's reply does not follow the Iceberg REST protocol"))
}

fn describe(config: &ConnectionConfig) -> String {
    format!("connection `{}`", config.name)
}

fn settings_error(config: &ConnectionConfig, reason: &str) -> DataError {
    DataError::Options {
        option: describe(config),
        message: format!("{}; check its entry in {CONNECTIONS_VARIABLE}", config.redact(reason)),
    }
}

/// Returns an error after which the request is repeated.
fn request_error(config: &ConnectionConfig, reason: &str) -> DataError {
    DataError::store(
        "read",
        &describe(config),
        object_store::Error::Generic { store: "catalog", source: config.redact(reason).into() },
    )
}
