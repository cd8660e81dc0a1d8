//! HTTP connection handling with hyper: a connection limit, idle timeouts and graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use sheaf_runtime::tls::ServerTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

/// Maximum number of open connections. Further ones wait in the kernel's accept queue.
const MOST: usize = 4096;
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Timeout for the headers of the next request. It exceeds the one-minute idle timeout of load balancers.
const IDLE: Duration = Duration::from_secs(75);
/// Time that requests in flight get to finish during shutdown.
const GRACE: Duration = Duration::from_secs(20);
/// Delay before retrying after `accept` fails.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until `shutdown_signal` completes, and then waits for the requests in flight.
pub async fn serve(listener: TcpListener, tls: Option<ServerTls>, router: Router, leave: impl Future<Output = ()>) {
    let (slots, open) = (Arc::new(Semaphore::new(MOST)), GracefulShutdown::new());
    let accepting = async {
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            let Ok((stream, from)) =
                listener.accept().await.inspect_err(|error| warn!(%error, "a connection could not be accepted"))
            else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let talk = greet(stream, tls.as_ref().map(|tls| TlsAcceptor::from(tls.config())), router.clone(), open.watcher());
            tokio::spawn(async move {
                if let Err(error) = talk.await {
                    debug!(%from, %error, "connection closed with an error");
                }
                drop(slot);
            });
        }
    };
    tokio::select! {
        () = accepting => {}
        () = leave => {}
    }
    drop(listener);
    if timeout(GRACE, open.shutdown()).await.is_err() {
        warn!("shutdown grace period expired; aborting unfinished requests");
    }
}

async fn greet(stream: TcpStream, tls: Option<TlsAcceptor>, router: Router, open: Watcher) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => talk(timeout(HANDSHAKE, tls.accept(stream)).await??, router, open).await,
        None => talk(stream, router, open).await,
    }
}

async fn talk(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, router: Router, open: Watcher) -> anyhow::Result<()> {
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE);
    Ok(open.watch(http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router))).await?)
}
