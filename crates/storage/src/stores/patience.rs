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
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use tokio::time::{Instant, Sleep, sleep};

/// The maximum time to wait for the response headers or for the next chunk of the body.
pub(super) const SILENCE: Duration = Duration::from_secs(30);

/// The lowest expected upload rate. The wait for a response is extended by the time that the request body takes at this
/// rate.
const SLOWEST: u64 = 50_000;

/// An HTTP connector whose clients have an idle timeout.
#[derive(Debug)]
pub(super) struct Patient;

impl HttpConnector for Patient {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Waiting { client: ReqwestConnector::default().connect(options)?, silence: SILENCE }))
    }
}

/// An HTTP client whose requests fail when they make no progress.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) client: HttpClient,
    pub(super) silence: Duration,
}

#[async_trait]
impl HttpService for Waiting {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let sending = Duration::from_secs(request.body().content_length() as u64 / SLOWEST);
        let answer = tokio::time::timeout(self.silence + sending, self.client.execute(request)).await;
        let (head, body) = answer.map_err(|_| silent(self.silence + sending))??.into_parts();
        let body = Watched { body, silence: self.silence, waiting: false, until: Box::pin(sleep(self.silence)) };
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// The error for a request that received no data for this long.
#[derive(Debug)]
struct Silent(Duration);

impl fmt::Display for Silent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request timed out: no data from the server for {} s", self.0.as_secs())
    }
}

impl std::error::Error for Silent {}

fn silent(waited: Duration) -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, Silent(waited))
}

/// A response body that fails if the next chunk does not arrive in time.
struct Watched {
    body: HttpResponseBody,
    silence: Duration,
    /// Whether the consumer is waiting for a chunk. The time that it spends between reads does not count as idle.
    waiting: bool,
    until: Pin<Box<Sleep>>,
}

impl Body for Watched {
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
            this.until.as_mut().reset(Instant::now() + this.silence);
        }
        this.until.as_mut().poll(context).map(|()| Some(Err(silent(this.silence))))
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
    struct Slow {
        first: Duration,
        pieces: usize,
        pause: Duration,
    }

    struct Pieces(Slow, Pin<Box<Sleep>>);

    impl Body for Pieces {
        type Data = Bytes;
        type Error = HttpError;

        fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
            if self.0.pieces == 0 {
                return Poll::Ready(None);
            }
            std::task::ready!(self.1.as_mut().poll(context));
            self.0.pieces -= 1;
            let next = Instant::now() + self.0.pause;
            self.1.as_mut().reset(next);
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    #[async_trait]
    impl HttpService for Slow {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            sleep(self.first).await;
            Ok(HttpResponse::new(HttpResponseBody::new(Pieces(*self, Box::pin(sleep(self.pause))))))
        }
    }

    async fn ask(silence: Duration, slow: Slow, sent: usize, rest: Duration) -> Result<usize, HttpError> {
        let client = HttpClient::new(Waiting { client: HttpClient::new(slow), silence });
        let answer = client.execute(HttpRequest::new(vec![0; sent].into())).await?;
        sleep(rest).await;
        Ok(answer.into_body().bytes().await?.len())
    }

    #[tokio::test]
    async fn what_moves_is_waited_for_and_silence_is_not() {
        const NONE: Duration = Duration::ZERO;
        let ms = Duration::from_millis;
        let long = Slow { first: NONE, pieces: 150, pause: ms(20) };
        assert_eq!(ask(ms(2000), long, 0, NONE).await.unwrap(), 150, "a download may take longer than the idle timeout");
        let sending = Slow { first: ms(300), pieces: 1, pause: NONE };
        assert_eq!(ask(ms(10), sending, 50_000_000, NONE).await.unwrap(), 1, "a large upload extends the timeout");
        assert_eq!(ask(ms(1000), Slow { first: NONE, ..sending }, 0, ms(1500)).await.unwrap(), 1, "a slow consumer does not time out");
        for never in [Slow { first: Duration::MAX, ..sending }, Slow { first: NONE, pieces: 1, pause: Duration::MAX }] {
            assert_eq!(ask(ms(50), never, 0, NONE).await.unwrap_err().kind(), HttpErrorKind::Timeout);
        }
    }
}
