//! Downloads from the Hugging Face Hub, or from the mirror in `HF_ENDPOINT`, into a local cache.
//!
//! A revision is resolved to a commit first, so all files come from one commit, and cached files never change.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::header::RETRY_AFTER;
use reqwest::{StatusCode, Url};
use serde::Deserialize;
use sheaf_data_storage::http_client::build_http_client;
use sheaf_errors::format_error_chain;
use sheaf_model_report::format;
use sheaf_numeric::canonical_json::hash_bytes;

use crate::connect::env_var;
use crate::render::escape::escape_value;

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
/// The time without any data after which a download fails, unless `HF_HUB_DOWNLOAD_TIMEOUT` sets another.
const DEFAULT_TIMEOUT_SECONDS: u64 = 60;
const MAX_RETRIES: u32 = 3;
const MAX_RETRY_WAIT: Duration = Duration::from_secs(60);
/// The end of the error for a hub that is throttling or failing.
const UNAVAILABLE_HINT: &str = "try again later";
/// The size from which a download is announced.
const NOTICE_BYTES: u64 = 1 << 20;

/// A model repository at a revision: `owner/name[@revision]`.
pub(super) struct HubName<'a> {
    pub owner: &'a str,
    name: &'a str,
    revision: &'a str,
}

/// The hub's description of a revision.
#[derive(Deserialize)]
struct RevisionListing {
    sha: String,
    siblings: Vec<ListedFile>,
}

#[derive(Deserialize)]
struct ListedFile {
    rfilename: String,
}

impl<'a> HubName<'a> {
    /// Returns `None` if the text is not a hub name.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (repository, revision) = text.split_once('@').unwrap_or((text, "main"));
        let (owner, name) = repository.split_once('/')?;
        let is_valid = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        (is_valid(owner) && is_valid(name) && revision.split('/').all(is_valid)).then_some(Self { owner, name, revision })
    }

    /// Downloads the files that `select` keeps, unless they are cached. Returns their directory and their names.
    pub async fn download(&self, select: impl FnOnce(Vec<String>) -> Vec<String>) -> Result<(PathBuf, Vec<String>), String> {
        let hub = HubClient::from_environment()?;
        let cache =
            find_cache_directory()?.join(&hash_bytes(hub.endpoint.as_str().as_bytes())[..16]).join(self.owner).join(self.name);
        let listing_file = cache.join(format!("{}.json", self.revision.replace('/', "%2F")));
        // A branch or tag may have moved, so it is looked up again.
        if !(listing_file.exists() && (hub.is_offline || is_commit(self.revision))) {
            match hub.fetch(&["api", "models", self.owner, self.name, "revision", self.revision], &listing_file).await {
                Err(error) if error.ends_with(UNAVAILABLE_HINT) && listing_file.exists() => {
                    eprintln!("warning: using the cached revision, because {}", escape_value(&error));
                }
                result => result?,
            }
        }
        let listing = std::fs::read(&listing_file).map_err(|error| format!("cannot read {}: {error}", listing_file.display()))?;
        let listing = serde_json::from_slice::<RevisionListing>(&listing).ok().filter(|listing| is_commit(&listing.sha));
        let RevisionListing { sha, siblings } = listing.ok_or_else(|| {
            format!("the hub sent no valid list of files; check HF_ENDPOINT, and remove {}", listing_file.display())
        })?;
        // Besides hidden files, this skips every name that would lead out of the cache.
        let is_visible = |name: &String| name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'));
        let names = select(siblings.into_iter().map(|file| file.rfilename).filter(is_visible).collect());
        if names.is_empty() {
            return Err(format!("the revision {sha} has no files of a model; check the name"));
        }
        let directory = cache.join(&sha);
        for name in names.iter().filter(|name| !directory.join(name).exists()) {
            let segments: Vec<&str> =
                [self.owner, self.name, "resolve", sha.as_str()].into_iter().chain(name.split('/')).collect();
            hub.fetch(&segments, &directory.join(name)).await?;
        }
        Ok((directory, names))
    }
}

fn is_commit(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn find_cache_directory() -> Result<PathBuf, String> {
    let base = env_var("XDG_CACHE_HOME").map(PathBuf::from).or_else(|| Some(PathBuf::from(env_var("HOME")?).join(".cache")));
    Ok(base.ok_or("there is no directory for downloads; set HOME or XDG_CACHE_HOME")?.join("sheaf/hub"))
}

/// Returns `HF_TOKEN`, or else the token that `hf auth login` has saved.
fn find_token() -> Result<Option<String>, String> {
    let below = |variable: &str, path: &str| env_var(variable).map(|base| Path::new(&base).join(path));
    let file = env_var("HF_TOKEN_PATH")
        .map(PathBuf::from)
        .or_else(|| below("HF_HOME", "token"))
        .or_else(|| below("XDG_CACHE_HOME", "huggingface/token"))
        .or_else(|| below("HOME", ".cache/huggingface/token"));
    match (env_var("HF_TOKEN"), file.filter(|file| file.exists())) {
        (None, Some(file)) => {
            std::fs::read_to_string(&file).map(Some).map_err(|error| format!("cannot read {}: {error}", file.display()))
        }
        (token, _) => Ok(token),
    }
}

struct HubClient {
    client: reqwest::Client,
    endpoint: Url,
    token: Option<String>,
    is_offline: bool,
}

impl HubClient {
    fn from_environment() -> Result<Self, String> {
        let endpoint = Url::parse(env_var("HF_ENDPOINT").as_deref().unwrap_or(DEFAULT_ENDPOINT))
            .map_err(|error| format!("HF_ENDPOINT is not a URL: {error}"))?;
        let seconds = env_var("HF_HUB_DOWNLOAD_TIMEOUT").map_or(Ok(DEFAULT_TIMEOUT_SECONDS), |text| text.parse::<u64>());
        let timeout = Duration::from_secs(seconds.map_err(|_| "HF_HUB_DOWNLOAD_TIMEOUT must be a whole number of seconds")?);
        // reqwest drops the token when it follows a redirect to another host, such as the hub's CDN.
        let user_agent = concat!("sheaf/", env!("CARGO_PKG_VERSION"));
        let client = build_http_client(|builder| builder.user_agent(user_agent).connect_timeout(timeout).read_timeout(timeout))
            .map_err(|error| format_error_chain(&error))?;
        let is_offline =
            env_var("HF_HUB_OFFLINE").is_some_and(|value| ["1", "true", "yes", "on"].contains(&value.to_lowercase().as_str()));
        Ok(Self { client, endpoint, token: find_token()?, is_offline })
    }

    /// Sends a GET request, and repeats it while the hub is throttling or unavailable.
    async fn send_with_retries(&self, url: &Url) -> Result<reqwest::Response, reqwest::Error> {
        let mut retries = 0;
        loop {
            let request = self.client.get(url.clone());
            let response = self.token.iter().fold(request, |request, token| request.bearer_auth(token.trim())).send().await?;
            let asked_seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            let wait = Duration::from_secs(asked_seconds.unwrap_or(1 << retries));
            let is_busy = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&response.status());
            if !is_busy || retries == MAX_RETRIES || wait > MAX_RETRY_WAIT {
                return Ok(response);
            }
            tokio::time::sleep(wait).await;
            retries += 1;
        }
    }

    /// Downloads a path below the endpoint. The file appears only when it is complete.
    async fn fetch(&self, segments: &[&str], destination: &Path) -> Result<(), String> {
        if self.is_offline {
            return Err("it is not in the cache; unset HF_HUB_OFFLINE to download it".to_owned());
        }
        let (mut url, label) = (self.endpoint.clone(), segments.join("/"));
        url.path_segments_mut().map_err(|()| "HF_ENDPOINT must start with https:// or http://")?.pop_if_empty().extend(segments);
        let network_error = |error: reqwest::Error| {
            let cause = format_error_chain(&error.without_url());
            format!("cannot download {label}: {cause}; check the network, or set HF_HUB_OFFLINE=1 to use the cache")
        };
        let mut response = self.send_with_retries(&url).await.map_err(network_error)?;
        match response.status() {
            StatusCode::OK => {}
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) => {
                return Err(format!(
                    "it is not a local path, and the hub answered {status} for {label}; check the name, and set HF_TOKEN for a \
                     private or gated model"
                ));
            }
            status => return Err(format!("the hub answered {status} for {label}; {UNAVAILABLE_HINT}")),
        }
        let announced_bytes = response.content_length().unwrap_or(0);
        if announced_bytes >= NOTICE_BYTES {
            eprintln!("downloading {} ({})", escape_value(&label), format::bytes(announced_bytes));
        }
        let disk_error = |error: std::io::Error| format!("cannot write {}: {error}", destination.display());
        let directory = destination.parent().unwrap_or(destination);
        let mut file =
            std::fs::create_dir_all(directory).and_then(|()| tempfile::NamedTempFile::new_in(directory)).map_err(disk_error)?;
        while let Some(chunk) = response.chunk().await.map_err(network_error)? {
            file.write_all(&chunk).map_err(disk_error)?;
        }
        file.as_file().sync_all().map_err(disk_error)?;
        file.persist(destination).map(drop).map_err(|error| disk_error(error.error))
    }
}
