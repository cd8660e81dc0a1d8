//! HTTP connection handling with hyper: a connection limit, idle timeouts and graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use crate::tls::ServerTls;
use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use sheaf_errors::DiagnosticCode;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

/// Maximum number of open connections. Further ones wait in the kernel's accept queue.
const MAX_CONNECTIONS: usize = 4096;
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the headers of the next request. It exceeds the one-minute idle timeout of load balancers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Time that requests in flight get to finish during shutdown.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(20);
/// Delay before retrying after `accept` fails.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections until `shutdown_signal` completes, and then waits for the requests in flight.
pub async fn serve(listener: TcpListener, tls: Option<ServerTls>, router: Router, shutdown_signal: impl Future<Output = ()>) {
    let (permits, graceful_shutdown) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), GracefulShutdown::new());
    let accepting = async {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, from)) = listener.accept().await.inspect_err(
                |error| warn!(code = %DiagnosticCode::ConnectionFailed, %error, "a connection could not be accepted"),
            ) else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let connection = handle_connection(
                stream,
                tls.as_ref().map(|tls| TlsAcceptor::from(tls.config())),
                router.clone(),
                graceful_shutdown.watcher(),
            );
            tokio::spawn(async move {
                if let Err(error) = connection.await {
                    debug!(%from, %error, "connection closed with an error");
                }
                drop(permit);
            });
        }
    };
    tokio::select! {
        () = accepting => {}
        () = shutdown_signal => {}
    }
    drop(listener);
    if timeout(SHUTDOWN_GRACE_PERIOD, graceful_shutdown.shutdown()).await.is_err() {
        warn!(code = %DiagnosticCode::ShutdownTimedOut, "shutdown grace period expired; aborting unfinished requests");
    }
}

async fn handle_connection(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    router: Router,
    shutdown_watcher: Watcher,
) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => serve_http(timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await??, router, shutdown_watcher).await,
        None => serve_http(stream, router, shutdown_watcher).await,
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    shutdown_watcher: Watcher,
) -> anyhow::Result<()> {
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    Ok(shutdown_watcher.watch(http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router))).await?)
}
