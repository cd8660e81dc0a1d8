//! Authentication of HTTP routes: `sheaf serve` accepts only its own bearer tokens, and the admin ports take no
//! credentials.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use sheaf_tests::WorkerLaunchOptions;
use sheaf_tests::process::wait_for;

use super::harness::{OPERATOR, TeamCluster, cluster_options, text_of};

/// The routes of `sheaf serve` that need a token.
const PROTECTED_ROUTES: &[(&str, &str)] = &[
    ("POST", "/invocations"),
    ("POST", "/models/{name}/invocations"),
    ("GET", "/version"),
    ("GET", "/v2"),
    ("GET", "/v2/models"),
    ("GET", "/metrics"),
    ("GET", "/v2/models/{name}"),
    ("GET", "/v2/models/{name}/ready"),
    ("POST", "/v2/models/{name}/infer"),
    ("GET", "/v2/models/{name}/versions/{version}"),
    ("GET", "/v2/models/{name}/versions/{version}/ready"),
    ("POST", "/v2/models/{name}/versions/{version}/infer"),
];

/// The health checks of `sheaf serve`, which need no token.
const HEALTH_ROUTES: &[&str] = &["/ping", "/health", "/livez", "/readyz", "/v2/health/live", "/v2/health/ready"];

/// The routes of the admin port of a coordinator or a worker.
const ADMIN_ROUTES: &[&str] = &["/metrics", "/livez", "/readyz", "/storez"];

const SERVER_TOKEN: &str = "the-token-of-this-model-server";
const REMOVED_SERVER_TOKEN: &str = "a-token-that-is-removed-later";

/// Returns the paths in the string literals of the function that builds a router. axum cannot list a router's routes.
fn list_paths<'a>(source: &'a str, function_start: &str) -> Vec<&'a str> {
    let function = source.split_once(function_start).unwrap().1.split_once("\n}\n").unwrap().0;
    let literals = function.split('"').skip(1).step_by(2).map(|literal| literal.trim_start_matches("{model_path}"));
    literals.filter(|literal| literal.starts_with('/')).collect()
}

#[test]
fn every_route_in_the_source_has_a_case() {
    let served = list_paths(include_str!("../../../crates/model-serve/src/routes.rs"), "pub fn router(");
    assert!(served.len() >= 16, "the router was not parsed correctly: {served:?}");
    for path in served {
        let is_model_route = |route: &str| route.strip_prefix("/v2/models/{name}") == Some(path);
        let is_protected = PROTECTED_ROUTES.iter().any(|(_, route)| *route == path || is_model_route(route));
        assert!(is_protected || HEALTH_ROUTES.contains(&path), "add the route {path} of `sheaf serve` to this file");
    }
    assert_eq!(list_paths(include_str!("../../../crates/cluster-runtime/src/admin.rs"), "Router::new()"), ADMIN_ROUTES);
}

/// Sends a request, with one row as the body of a POST, and returns the status code.
fn request_status(address: &str, host: &str, method: &str, route: &str, token: Option<&str>) -> u16 {
    let path = route.replace("{name}", "red-model").replace("{version}", "1");
    let authorization = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
    let body = if method == "POST" { "id,amount\n1,3.5\n" } else { "" };
    let headers = format!("Host: {host}\r\n{authorization}Content-Type: text/csv\r\nContent-Length: {}\r\n", body.len());
    let (mut stream, mut start) = (TcpStream::connect(address).unwrap(), [0; "HTTP/1.1 200".len()]);
    stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}Connection: close\r\n\r\n{body}").as_bytes()).unwrap();
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start["HTTP/1.1 ".len()..]).parse().unwrap()
}

/// Returns the address of the admin port from the log of a coordinator or a worker.
fn find_admin_address(log: &str) -> String {
    let line = log.lines().find(|line| line.contains("admin port open")).unwrap();
    text_of(&serde_json::from_str::<serde_json::Value>(line).unwrap()["address"])
}

#[test]
fn every_http_route_checks_the_credentials_that_it_documents() {
    let admin_flags = ["--admin", "127.0.0.1:0"];
    let mut teams = TeamCluster::start(cluster_options(1).with_coordinator_arguments(&admin_flags));
    let arguments = admin_flags.map(str::to_owned).to_vec();
    teams.cluster.start_worker_with(1, WorkerLaunchOptions { arguments, ..WorkerLaunchOptions::default() });
    teams.cluster.wait_joined(1);
    let admin_addresses = [teams.cluster.log(), teams.cluster.worker(1).read_log()].map(|log| find_admin_address(&log));
    teams.add_user("root", "admin", "*");
    teams.add_user("rita", "editor", "red");
    teams.add_user("ana", "analyst", "red");
    teams.add_user("ben", "editor", "blue");
    teams.create_token(OPERATOR, "expired", "--user root --expires 1s");
    teams.create_token(OPERATOR, "revoked", "--user root");
    teams.json(OPERATOR, &format!("tokens revoke {}", teams.tokens["revoked"].id));
    teams.train("rita", "red");
    wait_for("the token to expire", || (teams.run("expired", "whoami").code != 0).then_some(()));
    let api_tokens = || teams.tokens.values().map(|token| Some(token.text.as_str()));

    teams.cluster.write("server-tokens", &format!("{SERVER_TOKEN}\n{REMOVED_SERVER_TOKEN}\n"));
    let serve = "serve red-model@production --store store/namespaces/red --listen 127.0.0.1:0 --address-file served \
                 --token-file server-tokens --follow-every 50ms --threads 1";
    let server = teams.start_process("serve", teams.command(OPERATOR, serve));
    let address = wait_for("the server", || std::fs::read_to_string(teams.folder().join("served")).ok()).trim().to_owned();
    let request = |method: &str, route: &str, token: Option<&str>| request_status(&address, &address, method, route, token);
    assert_eq!(request("GET", "/version", Some(REMOVED_SERVER_TOKEN)), 200);
    teams.cluster.write("server-tokens", SERVER_TOKEN);
    wait_for("the server to reload its tokens", || (request("GET", "/version", Some(REMOVED_SERVER_TOKEN)) == 401).then_some(()));
    // A model server has no connection to the cluster, so it rejects even the API token of a cluster administrator.
    for token in api_tokens().chain([None, Some(REMOVED_SERVER_TOKEN)]) {
        for (method, route) in PROTECTED_ROUTES.iter().chain(&[("GET", "/no-such-route")]) {
            assert_eq!(request(method, route, token), 401, "{method} {route} with {token:?}");
        }
        for route in HEALTH_ROUTES {
            assert_eq!(request("GET", route, token), 200, "{route} with {token:?}");
        }
    }
    for (method, route) in PROTECTED_ROUTES {
        assert_eq!(request(method, route, Some(SERVER_TOKEN)), 200, "{method} {route}");
    }
    drop(server);

    // The admin ports are read-only and for the local machine, whichever token a request has.
    for (address, has_store) in admin_addresses.into_iter().zip([true, false]) {
        for token in api_tokens().chain([None]) {
            for route in ADMIN_ROUTES {
                // Only the coordinator has a store of its own to check.
                let status = if *route == "/storez" && !has_store { 503 } else { 200 };
                assert_eq!(request_status(&address, &address, "GET", route, token), status, "{address}{route}");
                assert_eq!(request_status(&address, &address, "POST", route, token), 405, "{address}{route}");
                assert_eq!(request_status(&address, "elsewhere.example", "GET", route, token), 403, "{address}{route}");
            }
        }
    }
    teams.finish();
}
