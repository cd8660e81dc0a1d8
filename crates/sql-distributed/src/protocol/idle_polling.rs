//! Slows down a worker's polling for query tasks while the cluster runs no query.
//!
//! Ballista's executor polls the scheduler once per second. The coordinator's CPU time would then grow with the number of
//! workers times the duration of a training job that needs no query. The scheduler therefore marks its response if no query
//! is running, and the worker holds that response back until it is notified of new tasks.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{Service, http};

/// The response header by which the scheduler says that no query is running.
pub(crate) const IDLE_HEADER: &str = "sheaf-idle";

/// The interval between the polls of an idle worker that receives no notification.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// A channel to the scheduler that delays the responses with [`IDLE_HEADER`].
#[derive(Clone)]
pub(crate) struct IdleAwareChannel<C> {
    pub(crate) channel: C,
    /// Changes whenever tasks may have become available.
    pub(crate) notifications: watch::Receiver<()>,
}

impl<C> Service<http::Request<Body>> for IdleAwareChannel<C>
where
    C: GrpcService<Body>,
    C::Future: Send + 'static,
    C::Error: Send + 'static,
    C::ResponseBody: Send + 'static,
{
    type Response = http::Response<C::ResponseBody>;
    type Error = C::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // A notification counts from before the request, because it can overtake the response.
        let mut notifications = self.notifications.clone();
        notifications.mark_unchanged();
        let response = self.channel.call(request);
        async move {
            let response = response.await?;
            if response.headers().contains_key(IDLE_HEADER) {
                tokio::select! {
                    _ = notifications.changed() => {}
                    () = tokio::time::sleep(IDLE_POLL_INTERVAL) => {}
                }
            }
            Ok(response)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{Ready, ready};

    use super::*;

    /// A scheduler that answers at once, and says whether it is idle.
    struct MockScheduler(bool);

    impl Service<http::Request<Body>> for MockScheduler {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future = Ready<Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: http::Request<Body>) -> Self::Future {
            let mut response = http::Response::new(Body::empty());
            if self.0 {
                response.headers_mut().insert(IDLE_HEADER, 1.into());
            }
            ready(Ok(response))
        }
    }

    #[tokio::test]
    async fn only_an_idle_response_waits_for_the_next_notification() {
        let (notifier, notifications) = watch::channel(());
        let poll = |is_idle| {
            let mut channel = IdleAwareChannel { channel: MockScheduler(is_idle), notifications: notifications.clone() };
            Service::call(&mut channel, http::Request::new(Body::empty()))
        };
        assert!(poll(false).now_or_never().is_some());

        notifier.send_replace(());
        let mut response = poll(true);
        assert!((&mut response).now_or_never().is_none(), "a notification from before the request does not count");
        notifier.send_replace(());
        assert!(response.now_or_never().is_some());

        let overtaken_response = poll(true);
        notifier.send_replace(());
        assert!(overtaken_response.now_or_never().is_some());
    }
}
