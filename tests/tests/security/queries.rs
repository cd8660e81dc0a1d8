//! Shuffles over TLS: workers serve shuffle data to each other with mutual TLS, and reject plaintext connections.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use super::processes::TlsCluster;

/// The HTTP/2 connection preface, followed by an empty settings frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The first byte of a TLS alert record.
const TLS_ALERT: u8 = 0x15;

/// Joins rows across files, so that each worker reads shuffle data from the other.
const JOIN: &str = "SELECT a.id % 5 AS m, count(*) AS n FROM rows a JOIN rows b ON a.id = b.id + 1 GROUP BY 1 ORDER BY 1";

#[test]
fn workers_shuffle_a_join_over_tls() {
    check_shuffle(Ipv4Addr::LOCALHOST.into());
}

#[test]
fn workers_shuffle_over_ipv6() {
    match TcpListener::bind((Ipv6Addr::LOCALHOST, 0)) {
        Ok(_) => check_shuffle(Ipv6Addr::LOCALHOST.into()),
        Err(error) => println!("NOT TRIED: this machine has no address ::1 ({error})"),
    }
}

fn check_shuffle(host: IpAddr) {
    let cluster = TlsCluster::start_on(host);
    let query = ["sql", JOIN, "--table", "rows=data/", "--target-partitions", "4", "-o", "csv", "--quiet"];
    let output = cluster.run_as_client(&query).succeeded();
    assert_eq!(output.stdout, "m,n\n0,399\n1,400\n2,400\n3,400\n4,400\n");
    for worker in ["worker-1", "worker-2"] {
        let log = cluster.log(worker);
        assert!(log.contains("query task done"), "{worker} took no part:\n{log}");
        assert_rejects_plaintext((host, find_shuffle_port(&log)).into());
    }
    cluster.end();
}

/// Finds the port of a worker's shuffle server in its log.
fn find_shuffle_port(log: &str) -> u16 {
    let line = log
        .lines()
        .find(|line| line.contains("serving shuffle data"))
        .expect("the worker logs the address of its shuffle server");
    let address = line.split("address=").nth(1).unwrap().split_whitespace().next().unwrap();
    address.parse::<SocketAddr>().unwrap().port()
}

/// Checks that a plaintext connection is closed or gets a TLS alert.
fn assert_rejects_plaintext(address: SocketAddr) {
    let mut plain = TcpStream::connect(address).unwrap();
    plain.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    plain.write_all(PREFACE).unwrap();
    let mut response = [0];
    let read = plain.read(&mut response);
    assert!(matches!(read, Ok(0) | Err(_)) || response[0] == TLS_ALERT, "rows are served without TLS: {response:?}");
}
