//! TLS termination by a proxy: `sheaf serve --behind-tls-proxy` accepts plain HTTP from other machines, but only with a
//! token.

use super::host::Host;
use super::{create_operator_host, until};

#[test]
fn plain_http_needs_the_flag_and_a_token() {
    if !Host::probe_or_skip() {
        return;
    }
    let shared = tempfile::tempdir().unwrap();
    let proxy = create_operator_host(shared.path());
    let server = proxy.add_host("server", 2);
    let model = server.run_ok("./sheaf run short.yaml --store store --workers 1 -o json --quiet").sha256();
    server.run_ok("echo 0123456789abcdef >tokens");

    let serve = "./sheaf serve hosted@latest --store store";
    for (options, hint) in [
        ("--listen 0.0.0.0:8080 --token-file tokens", "or --behind-tls-proxy"),
        ("--listen 0.0.0.0:8080 --behind-tls-proxy", "pass --token-file"),
        // A proxy on the same machine also makes a loopback port reachable from elsewhere.
        ("--listen 127.0.0.1:8080 --behind-tls-proxy", "pass --token-file"),
        ("--behind-tls-proxy --token-file tokens --tls-cert worker.pem --tls-key worker.key", "cannot be used with"),
    ] {
        let refused = server.run(&format!("{serve} {options}"));
        assert!(refused.code == 2 && refused.stderr.contains(hint), "{options}: {refused:?}");
    }

    server
        .run_ok(&format!("{serve} --listen 0.0.0.0:8080 --behind-tls-proxy --token-file tokens >$HOST_FOLDER/serve.log 2>&1 &"));
    let forwarded = "-H 'Host: models.example.net' -H 'X-Forwarded-Proto: https' -H 'X-Forwarded-For: 127.0.0.1'";
    let request =
        |path: &str, options: &str| proxy.run(&format!("curl -si {forwarded} {options} http://{}:8080{path}", server.address));
    until("the health check to pass without a token", || request("/readyz", "").stdout.starts_with("HTTP/1.1 200"));
    let rows = r#"-H 'Content-Type: application/json' -d '[{"id": 1, "amount": 3.5}]'"#;
    for authorization in ["", "-H 'Authorization: Bearer fedcba9876543210'"] {
        for response in [request("/invocations", &format!("{rows} {authorization}")), request("/metrics", authorization)] {
            assert!(response.stdout.starts_with("HTTP/1.1 401"), "{response:?}");
        }
    }
    let response = request("/invocations", &format!("{rows} -H 'Authorization: Bearer 0123456789abcdef'")).stdout;
    assert!(response.starts_with("HTTP/1.1 200") && response.contains(&model) && response.contains("predictions"), "{response}");
}
