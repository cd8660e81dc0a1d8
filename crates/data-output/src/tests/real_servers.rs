//! Runs the model test's workload against SeaweedFS and Azurite, on loopback and with dummy credentials.
//!
//! The servers are installed in the target directory on first use, with `micromamba` and `npm`.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;

use super::model::CommitWorkload;

/// A server that is killed when this is dropped.
struct Server(Child);

impl Server {
    fn start(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Returns the directory `name` beside the build output, after running `install` with it unless `program` is in it.
fn install(name: &str, program: &str, install: &[&str]) -> PathBuf {
    let directory = std::env::current_exe().unwrap().ancestors().nth(3).unwrap().join(name);
    if !directory.join(program).exists() {
        let output = Command::new(install[0]).args(&install[1..]).arg("--prefix").arg(&directory).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "this test needs {}: {output:?}", install[0]);
    }
    directory
}

fn find_free_ports<const N: usize>() -> [u16; N] {
    [(); N].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|listener| listener.local_addr().unwrap().port())
}

/// Repeats a command until it succeeds, which it does once the server is ready.
async fn repeat_until_success(command: &mut Command) {
    for _ in 0..240 {
        if command.output().unwrap().status.success() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    panic!("{command:?} keeps failing: {:?}", command.output());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn the_workload_passes_on_seaweedfs() {
    let home = install("seaweedfs", "bin/weed", &["micromamba", "create", "--quiet", "--yes", "-c", "conda-forge", "seaweedfs"]);
    let (folder, ports) = (tempfile::tempdir().unwrap(), find_free_ports::<8>());
    let identity = json!({"name": "dummy", "credentials": [{"accessKey": "dummy", "secretKey": "dummy"}], "actions": ["Admin"]});
    std::fs::write(folder.path().join("s3.json"), json!({"identities": [identity]}).to_string()).unwrap();
    let mut command = Command::new(home.join("bin/weed"));
    command.current_dir(folder.path()).args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-s3",
        "-s3.config=s3.json",
    ]);
    command.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=50", "-s3.port.iceberg=0"]);
    for (service, [http, grpc]) in ["s3", "master", "volume", "filer"].into_iter().zip(ports.as_chunks().0) {
        command.args([format!("-{service}.port={http}"), format!("-{service}.port.grpc={grpc}")]);
    }
    let (_server, endpoint) = (Server::start(&mut command), format!("http://127.0.0.1:{}", ports[0]));
    let create_bucket = ["--fail", "--noproxy", "*", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "dummy:dummy"];
    repeat_until_success(Command::new("curl").args(create_bucket).arg(format!("{endpoint}/lake"))).await;
    let config =
        json!({"prefix": "s3://lake", "endpoint": endpoint, "allow_http": true, "access_key": "dummy", "secret_key": "dummy"});
    CommitWorkload::new(serde_json::from_value(config).unwrap()).run_all(1, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn the_workload_passes_on_azurite() {
    const KEY: &str = "ZHVtbXk=";
    let program = "node_modules/.bin/azurite-blob";
    let home =
        install("azurite", program, &["npm", "install", "--ignore-scripts", "azurite@3.35.0", "@azure/storage-blob@12.26.0"]);
    let [port] = find_free_ports().map(|port: u16| port.to_string());
    let mut command = Command::new(home.join(program));
    command.args(["--blobHost", "127.0.0.1", "--blobPort", &port, "--inMemoryPersistence", "--disableTelemetry", "--silent"]);
    let _server = Server::start(command.arg("--skipApiVersionCheck").env("AZURITE_ACCOUNTS", format!("dummy:{KEY}")));
    let endpoint = format!("http://127.0.0.1:{port}/dummy");
    let create_container = format!(
        "const blob = require('@azure/storage-blob');
         new blob.ContainerClient('{endpoint}/lake', new blob.StorageSharedKeyCredential('dummy', '{KEY}')).createIfNotExists();"
    );
    repeat_until_success(Command::new("node").current_dir(&home).args(["-e", &create_container])).await;
    let config = json!({"prefix": "az://lake", "endpoint": endpoint, "allow_http": true, "account": "dummy", "access_key": KEY});
    CommitWorkload::new(serde_json::from_value(config).unwrap()).run_all(1, 10).await;
}
