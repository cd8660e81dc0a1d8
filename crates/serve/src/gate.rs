//! Admission control: bearer token authentication, rate limiting, and limits on body size and concurrency.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use futures::StreamExt as _;
use sheaf_records::fault::{Fault, Kind};
use sheaf_runtime::admin::names_this_machine;
use sheaf_runtime::secret::Secret;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::ServeOptions;
use crate::refusal::{Refusal, bad};

const SHORTEST_TOKEN: usize = 16;
/// Timeout for receiving a request body.
const BODY_TIME: Duration = Duration::from_secs(60);
/// Bodies up to this size are read and scored without waiting for a permit.
pub const SMALL_BYTES: usize = 16 << 10;
/// Number of large bodies buffered per scoring thread. Further requests wait before their body is read.
const HELD: usize = 4;

/// Decides whether and when requests are accepted.
pub struct Gate {
    tokens: Option<RwLock<Vec<Secret>>>,
    /// The rate limit in requests per second, and its token bucket: the tokens left and the time of the last update.
    rate: Option<(f64, Mutex<(f64, Instant)>)>,
    most_bytes: usize,
    room: Arc<Semaphore>,
    /// Permits to score a large request.
    pub threads: Arc<Semaphore>,
}

impl Gate {
    pub fn new(options: &ServeOptions) -> Result<Self, Fault> {
        Ok(Self {
            tokens: options.tokens.as_deref().map(tokens).transpose()?.map(RwLock::new),
            rate: options.max_rate.map(f64::from).map(|rate| (rate, Mutex::new((rate, Instant::now())))),
            most_bytes: options.max_body_bytes,
            room: Arc::new(Semaphore::new(options.threads * HELD)),
            threads: Arc::new(Semaphore::new(options.threads)),
        })
    }

    /// Reloads the token file periodically. If it becomes invalid, the previous tokens remain in effect.
    pub async fn follow(&self, options: &ServeOptions) -> Infallible {
        let (Some(known), Some(file)) = (&self.tokens, &options.tokens) else { return std::future::pending().await };
        let mut is_told = false;
        loop {
            tokio::time::sleep(options.follow_every).await;
            let read = tokens(file).map(|tokens| *known.write().unwrap_or_else(PoisonError::into_inner) = tokens);
            if let (false, Err(error)) = (std::mem::replace(&mut is_told, read.is_err()), read) {
                tracing::warn!(%error, "failed to reload the token file; keeping the previous tokens");
            }
        }
    }

    /// Authenticates a request. Without a token file, accepts requests addressed to this machine, except those that a
    /// web page makes (which have an `Origin` header).
    pub fn admit(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(tokens) = &self.tokens else {
            let is_local = names_this_machine(headers) && !headers.contains_key(header::ORIGIN);
            return is_local.then_some(()).ok_or_else(|| {
                Refusal(StatusCode::FORBIDDEN, "connect through a loopback address, or start the server with --token-file".into())
            });
        };
        let shown = headers.get(header::AUTHORIZATION).map_or(&[][..], |value| value.as_bytes());
        let is_known = tokens.read().unwrap_or_else(PoisonError::into_inner).iter().any(|token| token.matches(shown));
        is_known.then_some(()).ok_or_else(|| {
            Refusal(StatusCode::UNAUTHORIZED, "send `Authorization: Bearer TOKEN` with one of the server's tokens".into())
        })
    }

    /// Applies the rate limit, using a token bucket that holds one second of requests.
    pub fn pace(&self) -> Result<(), Refusal> {
        let Some((rate, bucket)) = &self.rate else { return Ok(()) };
        let (mut bucket, now) = (bucket.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let left = (bucket.0 + (now - bucket.1).as_secs_f64() * rate).min(*rate) - 1.0;
        if left < 0.0 {
            return Err(Refusal(
                StatusCode::TOO_MANY_REQUESTS,
                format!("rate limit of {rate} requests per second exceeded (--max-rate); send more rows per request"),
            ));
        }
        *bucket = (left, now);
        Ok(())
    }

    /// Reads a complete body. For a large one, first acquires a buffer permit and returns it as well.
    pub async fn read(&self, body: Body) -> Result<(Bytes, Option<OwnedSemaphorePermit>), Refusal> {
        let fits = |bytes: usize| match bytes <= self.most_bytes {
            true => Ok(()),
            false => Err(Refusal(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("the body has more than {} bytes (--max-body); send fewer rows at once", self.most_bytes),
            )),
        };
        let size = body.size_hint().exact().map(|bytes| bytes as usize);
        fits(size.unwrap_or(0))?;
        let place = match size {
            Some(..=SMALL_BYTES) => None,
            _ => Some(Arc::clone(&self.room).acquire_owned().await.map_err(Fault::internal)?),
        };
        let reading = async {
            let (mut pieces, mut whole) = (body.into_data_stream(), Vec::with_capacity(size.unwrap_or(0)));
            while let Some(piece) = pieces.next().await {
                whole.extend_from_slice(&piece.map_err(|e| bad(format!("failed to read the body: {e}")))?);
                fits(whole.len())?;
            }
            Ok((whole.into(), place))
        };
        let late = |_| Refusal(StatusCode::REQUEST_TIMEOUT, format!("the body was not received within {} s", BODY_TIME.as_secs()));
        tokio::time::timeout(BODY_TIME, reading).await.map_err(late)?
    }
}

fn tokens(file: &Path) -> Result<Vec<Secret>, Fault> {
    let wrong = |why: String| Fault::new(Kind::Job, format!("the token file {}: {why}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|e| wrong(e.to_string()))?;
    let lines: Vec<&str> = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    if lines.is_empty() || lines.iter().any(|line| line.len() < SHORTEST_TOKEN) {
        return Err(wrong(format!(
            "each line must be a token of {SHORTEST_TOKEN} characters or more; generate one with `openssl rand -hex 32`"
        )));
    }
    Ok(lines.into_iter().map(Secret::given).collect())
}
