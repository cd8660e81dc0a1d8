//! Idle timeouts for HTTP requests to object stores: a request fails only when no data arrives for some time.
//!
//! A timeout for the whole request, which HTTP clients usually have, would be too short for a large object on a slow
//! connection and too long for a server that is down.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService};
use tokio::time::{Instant, Sleep, sleep};

/// The maximum time to wait for the response headers or for the next chunk of the body.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The lowest expected upload rate. The wait for a response is extended by the time that the request body takes at this
/// rate.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 50_000;

/// An HTTP client whose requests fail when they make no progress.
#[derive(Debug)]
pub(super) struct IdleTimeoutClient {
    client: HttpClient,
    idle_timeout: Duration,
}

impl IdleTimeoutClient {
    pub(super) fn new(client: HttpClient, idle_timeout: Duration) -> Self {
        Self { client, idle_timeout }
    }
}

#[async_trait]
impl HttpService for IdleTimeoutClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let upload_time = Duration::from_secs(request.body().content_length() as u64 / MIN_UPLOAD_BYTES_PER_SECOND);
        let response = tokio::time::timeout(self.idle_timeout + upload_time, self.client.execute(request)).await;
        let response = response.map_err(|_| timeout_error(self.idle_timeout + upload_time))?;
        let (head, body) = response?.into_parts();
        let body = IdleTimeoutBody {
            body,
            idle_timeout: self.idle_timeout,
            waiting: false,
            deadline: Box::pin(sleep(self.idle_timeout)),
        };
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// The error for a request that received no data for this long.
#[derive(Debug)]
struct IdleTimeoutError(Duration);

impl fmt::Display for IdleTimeoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request timed out: no data from the server for {} s", self.0.as_secs())
    }
}

impl std::error::Error for IdleTimeoutError {}

fn timeout_error(waited: Duration) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, IdleTimeoutError(waited))
}

/// A response body that fails if the next chunk does not arrive in time.
struct IdleTimeoutBody {
    body: HttpResponseBody,
    idle_timeout: Duration,
    /// Whether the consumer is waiting for a chunk. The time that it spends between reads does not count as idle.
    waiting: bool,
    deadline: Pin<Box<Sleep>>,
}

impl Body for IdleTimeoutBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let this = &mut *self;
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) {
            this.waiting = false;
            return Poll::Ready(frame);
        }
        if !this.waiting {
            this.waiting = true;
            this.deadline.as_mut().reset(Instant::now() + this.idle_timeout);
        }
        this.deadline.as_mut().poll(context).map(|()| Some(Err(timeout_error(this.idle_timeout))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    /// A mock server that responds after a delay and then sends chunks with pauses between them.
    #[derive(Debug, Clone, Copy)]
    struct SlowServer {
        response_delay: Duration,
        chunks: usize,
        pause: Duration,
    }

    /// A response body: the server's remaining chunks, and the timer for the next one.
    struct SlowBody(SlowServer, Pin<Box<Sleep>>);

    impl Body for SlowBody {
        type Data = Bytes;
        type Error = HttpError;

        fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
            if self.0.chunks == 0 {
                return Poll::Ready(None);
            }
            std::task::ready!(self.1.as_mut().poll(context));
            self.0.chunks -= 1;
            let next = Instant::now() + self.0.pause;
            self.1.as_mut().reset(next);
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    #[async_trait]
    impl HttpService for SlowServer {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            sleep(self.response_delay).await;
            Ok(HttpResponse::new(HttpResponseBody::new(SlowBody(*self, Box::pin(sleep(self.pause))))))
        }
    }

    async fn send_request(
        idle_timeout: Duration,
        server: SlowServer,
        upload_bytes: usize,
        read_delay: Duration,
    ) -> Result<usize, HttpError> {
        let client = HttpClient::new(IdleTimeoutClient::new(HttpClient::new(server), idle_timeout));
        let response = client.execute(HttpRequest::new(vec![0; upload_bytes].into())).await?;
        sleep(read_delay).await;
        Ok(response.into_body().bytes().await?.len())
    }

    #[tokio::test]
    async fn only_idle_requests_time_out() {
        const NONE: Duration = Duration::ZERO;
        let ms = Duration::from_millis;
        let long_download = SlowServer { response_delay: NONE, chunks: 150, pause: ms(20) };
        assert_eq!(
            send_request(ms(2000), long_download, 0, NONE).await.unwrap(),
            150,
            "a download may take longer than the idle timeout"
        );
        let slow_response = SlowServer { response_delay: ms(300), chunks: 1, pause: NONE };
        assert_eq!(send_request(ms(10), slow_response, 50_000_000, NONE).await.unwrap(), 1, "a large upload extends the timeout");
        assert_eq!(
            send_request(ms(1000), SlowServer { response_delay: NONE, ..slow_response }, 0, ms(1500)).await.unwrap(),
            1,
            "a slow consumer does not time out"
        );
        for stalled in [
            SlowServer { response_delay: Duration::MAX, ..slow_response },
            SlowServer { response_delay: NONE, chunks: 1, pause: Duration::MAX },
        ] {
            assert_eq!(send_request(ms(50), stalled, 0, NONE).await.unwrap_err().kind(), HttpErrorKind::Timeout);
        }
    }
}
