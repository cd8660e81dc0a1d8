//! An in-process S3-compatible server. The tests of `data-features` include this file too.
#![expect(clippy::unwrap_used, reason = "tests")]

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use serde_json::json;
use sheaf_data_storage::stores::RemoteStoreConfig;

/// Starts an S3 server with the bucket `bucket`. It stops with the test's runtime.
pub async fn start_s3_server(root: &std::path::Path) -> RemoteStoreConfig {
    std::fs::create_dir_all(root.join("bucket")).unwrap();
    let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(root).unwrap());
    builder.set_auth(SimpleAuth::from_single("access", "secret-canary"));
    let service = builder.build();
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let service = service.clone();
            tokio::spawn(async move {
                let http = Builder::new(TokioExecutor::new());
                // A client that hangs up ends its connection, not the server.
                let _ = http.serve_connection(TokioIo::new(socket), service).await;
            });
        }
    });
    let access = json!({"access_key": "access", "secret_key": "secret-canary", "endpoint": endpoint, "allow_http": true});
    RemoteStoreConfig { prefix: "s3://bucket/area".into(), settings: serde_json::from_value(access).unwrap() }
}
