//! Security: authorization of every gRPC method for every kind of caller, certificates, join tokens and renewal.
#![expect(clippy::unwrap_used, reason = "tests")]

mod harness;
mod processes;
mod queries;

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use sheaf_cluster_runtime::auth::{MethodAccess, PeerRole, find_access};
use sheaf_cluster_runtime::connect::{
    ClusterChannel, ClusterCredentials, ClusterPeers, ConnectError, ConnectionTarget, connect, connect_for_enrollment, join,
};
use sheaf_cluster_runtime::pki::{CertificateAuthority, JoinToken};
use sheaf_cluster_runtime::secret::ClusterSecret;
use sheaf_cluster_runtime::tls::{CertificateInfo, TlsFiles, read_certificates};
use sheaf_errors::{DiagnosticCode, ExitReason};
use sheaf_proto::v1::node_service_client::NodeServiceClient;
use sheaf_proto::v1::{EnrollNodeRequest, EnrollNodeResponse};
use sheaf_tests::cluster::{ClusterOptions, TestCluster, WorkerLaunchOptions};
use tonic::Code;

pub use harness::call;
use harness::{DAY, SecuredCoordinator, every_method, issue_tls_files, unix_now};

/// The prefix of the methods that workers serve. The coordinator serves all others.
const PEER_SERVICE: &str = "/sheaf.v1.PeerService/";

/// Calls every method as a caller with these roles, and compares the outcome with the access control table.
async fn check_every_method(channel: &ClusterChannel, roles: &[PeerRole], caller: &str) {
    for method in every_method() {
        let code = call(channel, method).await;
        let denied = matches!(code, Code::Unauthenticated | Code::PermissionDenied);
        let is_allowed = match find_access(method).unwrap() {
            MethodAccess::Open => true,
            MethodAccess::Roles(wanted) => wanted.iter().any(|role| roles.contains(role)),
        };
        assert_eq!(denied, !is_allowed, "{method} by {caller}: {code:?}");
        let is_elsewhere = is_allowed && method.starts_with(PEER_SERVICE);
        assert_eq!(code == Code::Unimplemented, is_elsewhere, "{method} is served by the wrong process: {code:?}");
    }
    for unknown in ["/sheaf.v1.JobService/DropEverything", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", "/"] {
        let code = call(channel, unknown).await;
        assert!(matches!(code, Code::Unauthenticated | Code::PermissionDenied), "{unknown} by {caller}: {code:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_requires_a_certificate_with_its_role() {
    let coordinator = SecuredCoordinator::tls().await;
    for role in PeerRole::ALL {
        let channel = connect(&coordinator.target(*role, DAY)).await.unwrap();
        check_every_method(&channel, &[*role], role.name()).await;
    }
    let anonymous = connect_for_enrollment(&coordinator.address(), &coordinator.authority.fingerprint()).await.unwrap();
    check_every_method(&anonymous, &[], "a peer without a certificate").await;
    coordinator.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_from_another_authority_is_rejected() {
    let coordinator = SecuredCoordinator::tls().await;
    let elsewhere = tempfile::tempdir().unwrap();
    let other = CertificateAuthority::init(&elsewhere.path().join("pki"), "other", DAY).unwrap();
    for role in PeerRole::ALL {
        let mut files = issue_tls_files(&other, elsewhere.path(), *role, DAY);
        // Make the client trust this cluster too, so that the rejection can only come from the server.
        std::fs::write(&files.ca, format!("{}{}", other.pem(), coordinator.authority.pem())).unwrap();
        let target = ConnectionTarget { address: coordinator.address(), credentials: ClusterCredentials::Tls(files.clone()) };
        let error = connect(&target).await.unwrap_err();
        assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
        assert!(
            error.to_string().contains("the client certificate was not issued by the cluster's certificate authority"),
            "{error}"
        );
        assert_eq!((error.exit_reason(), error.is_retryable()), (ExitReason::Denied, false));
        // Conversely, a client that only trusts the other CA rejects this cluster.
        files.ca = elsewhere.path().join("pki/ca.pem");
        let error = connect(&ConnectionTarget { address: coordinator.address(), credentials: ClusterCredentials::Tls(files) })
            .await
            .unwrap_err();
        assert!(matches!(error, ConnectError::Untrusted { .. }), "{error}");
    }
    // Enrollment fails if the pinned fingerprint belongs to another CA.
    let error = connect_for_enrollment(&coordinator.address(), &other.fingerprint()).await.unwrap_err();
    assert!(matches!(error, ConnectError::Untrusted { .. }), "{error}");
    coordinator.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_secret_grants_all_roles_and_role_secret_grants_one() {
    let (coordinator, secret) = SecuredCoordinator::secret().await;
    let target = |secret: ClusterSecret| ConnectionTarget {
        address: coordinator.address(),
        credentials: ClusterCredentials::Secret(secret),
    };
    let channel = connect(&target(secret.clone())).await.unwrap();
    check_every_method(&channel, PeerRole::ALL, "a holder of the secret").await;
    for role in PeerRole::ALL {
        let channel = connect(&target(secret.for_role(*role))).await.unwrap();
        check_every_method(&channel, &[*role], role.name()).await;
    }
    let wrong_secret = connect(&target(ClusterSecret::generate().unwrap())).await.unwrap();
    check_every_method(&wrong_secret, &[], "a caller with a wrong secret").await;
    coordinator.stop().await;
}

#[test]
fn a_worker_serves_partials_only_to_workers() {
    let mut cluster = TestCluster::start(crate::program().as_ref(), ClusterOptions::workers(1));
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    cluster.start_worker_with(
        2,
        WorkerLaunchOptions { arguments: vec!["--listen".to_owned(), address.clone()], ..WorkerLaunchOptions::default() },
    );
    cluster.allow_warnings(&[DiagnosticCode::CallRejected]);
    cluster.wait_joined(2);
    let methods: Vec<&str> = every_method().into_iter().filter(|method| method.starts_with(PEER_SERVICE)).collect();
    assert_eq!(methods.len(), 2);
    let callers = [
        (cluster.derive_secret(PeerRole::Worker), true),
        (cluster.derive_secret(PeerRole::Client), false),
        (ClusterSecret::generate().unwrap(), false),
    ];
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for (secret, is_allowed) in callers {
            let direct = ClusterPeers::for_worker(ClusterCredentials::Secret(secret.clone())).open_direct(&address).await;
            assert_eq!(direct.is_ok(), is_allowed, "a direct connection");
            let channel =
                connect(&ConnectionTarget { address: address.clone(), credentials: ClusterCredentials::Secret(secret) })
                    .await
                    .unwrap();
            for &method in &methods {
                let code = call(&channel, method).await;
                assert_eq!(matches!(code, Code::Unauthenticated | Code::PermissionDenied), !is_allowed, "{method}: {code:?}");
                assert_ne!(code, Code::Unimplemented, "{method} is not served");
            }
        }
    });
    cluster.finish();
}

#[tokio::test]
async fn a_secret_does_not_leave_this_machine() {
    // This address is reserved for documentation. The error occurs before any packet is sent.
    let target = ConnectionTarget {
        address: "192.0.2.1:7700".to_owned(),
        credentials: ClusterCredentials::Secret(ClusterSecret::from_text("canary")),
    };
    let error = connect(&target).await.unwrap_err();
    assert!(matches!(error, ConnectError::NotLoopback { .. }), "{error}");
    assert!(error.to_string().contains("give --tls-ca") && !error.to_string().contains("canary"), "{error}");
    for bad in ["", "host", "host:", ":1", "host:0", "a b:1", "user@host:1", "host:99999"] {
        let target = ConnectionTarget { address: bad.to_owned(), ..target.clone() };
        assert!(matches!(connect(&target).await.unwrap_err(), ConnectError::Address(_)), "{bad}");
    }
}

/// Returns a TLS 1.2 ClientHello, which has no `supported_versions` extension.
fn tls12_client_hello() -> Vec<u8> {
    let extensions: &[u8] = &[
        0x00, 0x0a, 0x00, 0x06, 0x00, 0x04, 0x00, 0x1d, 0x00, 0x17, // groups: x25519, P-256
        0x00, 0x0b, 0x00, 0x02, 0x01, 0x00, // point formats
        0x00, 0x0d, 0x00, 0x08, 0x00, 0x06, 0x04, 0x03, 0x08, 0x04, 0x04, 0x01, // signatures
        0x00, 0x17, 0x00, 0x00, // extended master secret
    ];
    let mut body = vec![0x03, 0x03];
    body.extend([7; 32]);
    body.push(0);
    body.extend([0x00, 0x04, 0xc0, 0x2b, 0xc0, 0x2f, 0x01, 0x00]);
    body.extend((extensions.len() as u16).to_be_bytes());
    body.extend(extensions);
    let mut hello = vec![0x16, 0x03, 0x01];
    hello.extend((body.len() as u16 + 4).to_be_bytes());
    hello.extend([0x01, 0x00]);
    hello.extend((body.len() as u16).to_be_bytes());
    hello.extend(body);
    hello
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_1_2_and_plaintext_are_rejected() {
    let coordinator = SecuredCoordinator::tls().await;
    let address = coordinator.address();
    let alert = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.write_all(&tls12_client_hello()).unwrap();
        let mut alert = [0; 7];
        stream.read_exact(&mut alert).unwrap();
        alert
    });
    // A fatal alert: protocol_version (70).
    assert_eq!(alert.await.unwrap(), [0x15, 0x03, 0x03, 0x00, 0x02, 0x02, 70]);

    let plain = ConnectionTarget {
        address: coordinator.address(),
        credentials: ClusterCredentials::Secret(ClusterSecret::from_text("s")),
    };
    let error = connect(&plain).await.unwrap_err();
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
    // The hint depends on which side times out first.
    let hints = ["check whether it requires TLS", "check that both sides use TLS"];
    assert!(hints.iter().any(|hint| error.to_string().contains(hint)), "{error}");
    coordinator.stop().await;

    let (open, _) = SecuredCoordinator::secret().await;
    let files = open.files(PeerRole::Client, DAY);
    let error =
        connect(&ConnectionTarget { address: open.address(), credentials: ClusterCredentials::Tls(files) }).await.unwrap_err();
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
    open.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tls_options_fail_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let start_error =
        |options| async { sheaf_coordinator::Coordinator::start(options).await.map(|_| ()).unwrap_err().to_string() };
    let secret = ClusterCredentials::Secret(ClusterSecret::generate().unwrap());
    let mut options = harness::options(dir.path(), secret);
    options.listen = ([0, 0, 0, 0], 0).into();
    let text = start_error(options.clone()).await;
    assert!(text.contains("refusing to listen on 0.0.0.0:0 without TLS") && text.contains("--tls-cert"), "{text}");
    options.listen = ([127, 0, 0, 1], 0).into();
    options.enrollment = Some(sheaf_cluster_runtime::pki::EnrollmentOptions::in_directory(dir.path()));
    assert!(start_error(options).await.contains("--pki requires TLS"));

    let authority = CertificateAuthority::init(&dir.path().join("pki"), "test", DAY).unwrap();
    let files = issue_tls_files(&authority, dir.path(), PeerRole::Client, DAY);
    let text = start_error(harness::options(dir.path(), ClusterCredentials::Tls(files.clone()))).await;
    assert!(text.contains("is for the role client, not coordinator"), "{text}");
    let absent = TlsFiles { key: dir.path().join("absent.key"), ..files };
    let text = start_error(harness::options(dir.path(), ClusterCredentials::Tls(absent))).await;
    assert!(text.contains("read the private key") && text.contains("absent.key"), "{text}");
    let served = issue_tls_files(&authority, dir.path(), PeerRole::Coordinator, DAY);
    let mut options = harness::options(dir.path(), ClusterCredentials::Tls(served));
    options.listen = ([0, 0, 0, 0], 0).into();
    sheaf_coordinator::Coordinator::start(options).await.unwrap().stop().await.unwrap();
}

/// Calls `EnrollNode` directly and returns the raw response.
async fn enroll(
    coordinator: &SecuredCoordinator,
    token: &str,
    request: Vec<u8>,
    name: &str,
) -> Result<EnrollNodeResponse, tonic::Status> {
    let channel = connect_for_enrollment(&coordinator.address(), &coordinator.authority.fingerprint()).await.unwrap();
    let request = EnrollNodeRequest { token: token.to_owned(), request, name: name.to_owned() };
    NodeServiceClient::new(channel).enroll_node(request).await.map(tonic::Response::into_inner)
}

/// Returns a signing request for a new key. It also asks for a host name and the coordinator role, which must not be
/// granted.
fn request() -> Vec<u8> {
    let mut params = rcgen::CertificateParams::new(vec!["coordinator.example".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI("sheaf://role/coordinator".try_into().unwrap()));
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    params.serialize_request(&key).unwrap().der().to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_is_single_use_across_restarts() {
    let mut coordinator = SecuredCoordinator::tls().await;
    let token = coordinator.authority.issue_token(PeerRole::Worker, DAY).unwrap();
    // An invalid name does not use up the token.
    let wrong = enroll(&coordinator, token.expose(), request(), "two words").await.unwrap_err();
    assert_eq!(wrong.code(), Code::InvalidArgument, "{wrong}");
    let first = request();
    let response = enroll(&coordinator, token.expose(), first.clone(), "w1").await.unwrap();
    let certificate = coordinator.dir.path().join("issued.pem");
    std::fs::write(&certificate, &response.certificate).unwrap();
    let leaf = CertificateInfo::parse(&read_certificates(&certificate).unwrap()[0]).unwrap();
    assert_eq!((leaf.name.as_str(), leaf.role, leaf.hosts.len()), ("w1", Some(PeerRole::Worker), 0));
    // The same node may repeat its request, in case the response was lost. Another node with the same token is
    // rejected.
    enroll(&coordinator, token.expose(), first.clone(), "w1").await.unwrap();
    for _ in 0..2 {
        let used = enroll(&coordinator, token.expose(), request(), "w2").await.unwrap_err();
        assert_eq!(used.code(), Code::PermissionDenied);
        assert!(used.message().contains("used already"), "{used}");
        coordinator = coordinator.restart().await;
    }
    enroll(&coordinator, token.expose(), first, "w1").await.unwrap();
    coordinator.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tokens_are_rejected_with_a_reason() {
    let coordinator = SecuredCoordinator::tls().await;
    let elsewhere = tempfile::tempdir().unwrap();
    let other = CertificateAuthority::init(&elsewhere.path().join("pki"), "other", DAY).unwrap();
    let other_token = other.issue_token(PeerRole::Worker, DAY).unwrap();
    let error = enroll(&coordinator, other_token.expose(), request(), "w").await.unwrap_err();
    assert!(error.message().contains("is for another cluster"), "{error}");
    // A real node fails even earlier, because the cluster's CA does not match the fingerprint in the token.
    let path = elsewhere.path().join("token");
    std::fs::write(&path, other_token.expose()).unwrap();
    let error = join(&coordinator.address(), &path, "w", &elsewhere.path().join("state")).await.unwrap_err();
    assert!(error.to_string().contains("is not trusted") && !error.is_retryable(), "{error}");

    let brief = coordinator.authority.issue_token(PeerRole::Worker, Duration::from_secs(1)).unwrap();
    let began = Instant::now();
    while coordinator.authority.verify_token(brief.expose()).is_ok() {
        assert!(began.elapsed() < Duration::from_secs(20), "the token does not expire");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let error = enroll(&coordinator, brief.expose(), request(), "w").await.unwrap_err();
    assert!(error.message().contains("the join token expired") && error.message().contains("make a new one"), "{error}");
    assert!(JoinToken::parse("not a token").unwrap_err().to_string().contains("the complete output"));
    let error =
        enroll(&coordinator, coordinator.authority.issue_token(PeerRole::Worker, DAY).unwrap().expose(), b"junk".to_vec(), "w")
            .await
            .unwrap_err();
    assert!(error.message().contains("malformed signing request"), "{error}");
    coordinator.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn certificate_renewal_keeps_the_connection_alive() {
    let lifetime = Duration::from_secs(12);
    let coordinator = SecuredCoordinator::tls_with(lifetime).await;
    let (token, state) = (coordinator.dir.path().join("token"), coordinator.dir.path().join("state"));
    std::fs::write(&token, coordinator.authority.issue_token(PeerRole::Worker, DAY).unwrap().expose()).unwrap();
    let target = join(&coordinator.address(), &token, "w1", &state).await.unwrap();
    // A restart reuses the valid certificate and needs no second token.
    let first = join(&coordinator.address(), &token, "w1", &state).await.unwrap();
    let ClusterCredentials::Tls(files) = &first.credentials else { panic!("no certificate") };
    let end = || CertificateInfo::parse(&read_certificates(&files.certificate).unwrap()[0]).unwrap().not_after;
    let (issued, channel) = (end(), connect(&target).await.unwrap());
    // Open a second connection with a copy of the certificate, which is not renewed.
    let copy = TlsFiles { key: coordinator.dir.path().join("copy.pem"), ..files.clone() };
    std::fs::copy(&files.key, &copy.key).unwrap();
    let certificate = coordinator.dir.path().join("copy-certificate.pem");
    std::fs::copy(&files.certificate, &certificate).unwrap();
    let idle = ConnectionTarget {
        address: coordinator.address(),
        credentials: ClusterCredentials::Tls(TlsFiles { certificate, ..copy }),
    };
    let unrenewed = connect(&idle).await.unwrap();

    let began = Instant::now();
    while unix_now() <= issued + 2 {
        assert_eq!(call(&channel, "/grpc.health.v1.Health/Check").await, Code::Ok);
        assert!(began.elapsed() < Duration::from_secs(60));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(end() > issued, "the certificate was not renewed");
    assert_eq!(call(&unrenewed, "/grpc.health.v1.Health/Check").await, Code::Unavailable, "its certificate has expired");
    coordinator.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_certificate_is_reloaded_without_a_restart() {
    let coordinator = SecuredCoordinator::tls().await;
    let target = coordinator.target(PeerRole::Client, DAY);
    connect(&target).await.unwrap();
    // Install a certificate for another host. The next client must see it and reject it.
    coordinator.replace_certificate("elsewhere.example");
    let error = connect(&target).await.unwrap_err();
    assert!(matches!(error, ConnectError::Untrusted { .. }), "{error}");
    // Invalid files leave the previous certificate in use.
    coordinator.replace_certificate("127.0.0.1");
    connect(&target).await.unwrap();
    coordinator.break_certificate();
    connect(&target).await.unwrap();
    coordinator.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn both_sides_detect_a_network_partition() {
    let coordinator = SecuredCoordinator::tls().await;
    let proxy = harness::BlackholeProxy::to(coordinator.address()).await;
    let target = ConnectionTarget { address: proxy.address(), ..coordinator.target(PeerRole::Client, DAY) };
    let channel = connect(&target).await.unwrap();
    let mut health = harness::watch_health(&channel).await;
    assert!(health.message().await.unwrap().is_some());
    proxy.cut();
    let began = Instant::now();
    let limit = Duration::from_secs(60);
    let client = async { tokio::time::timeout(limit, health.message()).await.expect("the client does not notice").unwrap_err() };
    let server =
        async { tokio::time::timeout(limit, proxy.wait_for_server_close()).await.expect("the coordinator does not notice") };
    let (status, ()) = tokio::join!(client, server);
    println!("noticed within {:?}: {status}", began.elapsed());
    coordinator.stop().await;
}
