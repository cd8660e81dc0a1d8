//! Network fault injection: a TCP proxy that adds latency, simulates packet loss, cuts connections and blocks one
//! direction.
//!
//! An application sees a lost TCP packet as a pause that also delays all later data, so the proxy simulates loss as
//! such a pause.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::ChaosRng;

/// The delay before TCP retransmits a lost packet.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(200);

/// The interval at which a waiting thread checks for shutdown and for changed conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The network conditions that a [`FaultProxy`] simulates. The default is a healthy network.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct NetworkConditions {
    /// The minimum one-way latency.
    pub delay: Duration,
    /// The maximum random latency that is added to `delay`.
    pub jitter: Duration,
    /// The bandwidth in each direction. 0 means unlimited.
    pub bytes_per_second: u32,
    /// The fraction of reads that are delayed as if they had been lost and retransmitted.
    pub loss: f64,
    /// Holds back all data from the client to the server, while the connection stays open.
    pub block_upstream: bool,
    /// Holds back all data from the server to the client.
    pub block_downstream: bool,
}

/// A TCP proxy that injects network faults. Dropping it closes its connections.
#[derive(Debug)]
pub struct FaultProxy {
    /// The address that clients connect to.
    pub address: SocketAddr,
    shared: Arc<ProxyState>,
    accept_thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct ProxyState {
    network: Mutex<NetworkConditions>,
    connections: Mutex<Vec<TcpStream>>,
    lost_reads: AtomicU64,
    total_reads: AtomicU64,
    stopped: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Direction {
    Upstream,
    Downstream,
}

impl FaultProxy {
    /// Starts a proxy in front of `target`, initially without faults.
    pub fn new(target: SocketAddr) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(ProxyState {
            network: Mutex::default(),
            connections: Mutex::default(),
            lost_reads: AtomicU64::new(0),
            total_reads: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        });
        let thread_state = Arc::clone(&shared);
        let accept = std::thread::spawn(move || accept_connections(&listener, target, &thread_state));
        Self { address, shared, accept_thread: Some(accept) }
    }

    /// Changes the network conditions of all current and future connections.
    pub fn set_conditions(&self, network: NetworkConditions) {
        *self.shared.network.lock().unwrap_or_else(PoisonError::into_inner) = network;
    }

    /// Closes all open connections. New connections are still accepted.
    pub fn cut_connections(&self) {
        for connection in self.shared.connections.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
            // An error means that the connection is already closed.
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    /// Returns the number of reads that were treated as lost, and the total number of reads.
    pub fn loss_counts(&self) -> (u64, u64) {
        (self.shared.lost_reads.load(Ordering::Relaxed), self.shared.total_reads.load(Ordering::Relaxed))
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.cut_connections();
        if let Some(accept) = self.accept_thread.take() {
            let _ = accept.join();
        }
    }
}

impl ProxyState {
    fn network(&self) -> NetworkConditions {
        *self.network.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_blocked(&self, direction: Direction) -> bool {
        let network = self.network();
        if direction == Direction::Upstream { network.block_upstream } else { network.block_downstream }
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

fn accept_connections(listener: &TcpListener, target: SocketAddr, shared: &Arc<ProxyState>) {
    while !shared.is_stopped() {
        let Ok((client, _)) = listener.accept() else {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        };
        // If the target is down, the client's connection is closed, as it would be without the proxy.
        if let Ok(server) = TcpStream::connect(target) {
            proxy_connection(client, server, shared);
        }
    }
}

fn proxy_connection(client: TcpStream, server: TcpStream, shared: &Arc<ProxyState>) {
    for stream in [&client, &server] {
        stream.set_nonblocking(false).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
        shared.connections.lock().unwrap_or_else(PoisonError::into_inner).push(stream.try_clone().unwrap());
    }
    let (client_clone, server_clone) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    spawn_forwarder(client, server, Direction::Upstream, shared);
    spawn_forwarder(server_clone, client_clone, Direction::Downstream, shared);
}

/// Forwards one direction of a connection. Reading and writing use separate threads, so that latency does not reduce
/// throughput.
fn spawn_forwarder(from: TcpStream, to: TcpStream, direction: Direction, shared: &Arc<ProxyState>) {
    let (sender, receiver) = channel();
    let thread_state = Arc::clone(shared);
    std::thread::spawn(move || read_and_delay(from, &sender, direction, &thread_state));
    std::thread::spawn(move || write_when_due(to, &receiver));
}

/// A chunk of data and the time at which it is to be delivered.
type DelayedChunk = (Instant, Vec<u8>);

/// Reads chunks from `from` and queues each with its delivery time.
fn read_and_delay(mut from: TcpStream, sender: &Sender<DelayedChunk>, direction: Direction, shared: &ProxyState) {
    let mut rng = ChaosRng::new(direction as u64 + 1);
    let mut buffer = vec![0; 64 << 10];
    let mut deliver_at = Instant::now();
    while !shared.is_stopped() {
        let length = match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => length,
            Err(e) if matches!(e.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => continue,
            Err(_) => break,
        };
        // Data that was read just before the direction was blocked is held back too.
        while shared.is_blocked(direction) && !shared.is_stopped() {
            std::thread::sleep(POLL_INTERVAL);
        }
        let network = shared.network();
        shared.total_reads.fetch_add(1, Ordering::Relaxed);
        let mut pause = network.delay + network.jitter.mul_f64(rng.next_below(1000) as f64 / 1000.0);
        if (rng.next_below(1_000_000) as f64) < network.loss * 1e6 {
            shared.lost_reads.fetch_add(1, Ordering::Relaxed);
            pause += RETRANSMISSION_DELAY;
        }
        // Delivery times never decrease, so one delayed chunk also delays those after it.
        deliver_at = deliver_at.max(Instant::now() + pause);
        if network.bytes_per_second > 0 {
            deliver_at += Duration::from_secs_f64(length as f64 / f64::from(network.bytes_per_second));
        }
        if sender.send((deliver_at, buffer[..length].to_vec())).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Read);
}

fn write_when_due(mut to: TcpStream, receiver: &Receiver<DelayedChunk>) {
    while let Ok((due, bytes)) = receiver.recv() {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_echo_server() -> SocketAddr {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                std::thread::spawn(move || {
                    let mut buffer = [0; 16];
                    while let Ok(length @ 1..) = stream.read(&mut buffer) {
                        stream.write_all(&buffer[..length]).unwrap();
                    }
                });
            }
        });
        address
    }

    fn ping(stream: &mut TcpStream) -> std::io::Result<Duration> {
        let began = Instant::now();
        stream.write_all(b"ping")?;
        let mut response = [0; 4];
        stream.read_exact(&mut response)?;
        assert_eq!(&response, b"ping");
        Ok(began.elapsed())
    }

    #[test]
    fn proxy_injects_latency_loss_partitions_and_disconnects() {
        let proxy = FaultProxy::new(start_echo_server());
        let mut stream = TcpStream::connect(proxy.address).unwrap();
        ping(&mut stream).unwrap();
        proxy.set_conditions(NetworkConditions { delay: Duration::from_millis(30), ..NetworkConditions::default() });
        assert!(ping(&mut stream).unwrap() >= Duration::from_millis(60), "the delay should apply in both directions");
        proxy.set_conditions(NetworkConditions { loss: 1.0, ..NetworkConditions::default() });
        assert!(ping(&mut stream).unwrap() >= 2 * RETRANSMISSION_DELAY);
        assert!(proxy.loss_counts().0 >= 2);
        proxy.set_conditions(NetworkConditions { block_downstream: true, ..NetworkConditions::default() });
        stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        assert!(ping(&mut stream).is_err(), "the response should be blocked");
        proxy.set_conditions(NetworkConditions::default());
        stream.set_read_timeout(None).unwrap();
        let mut late = [0; 4];
        stream.read_exact(&mut late).unwrap();
        assert_eq!(&late, b"ping", "the held-back data should arrive");
        proxy.cut_connections();
        assert!(ping(&mut stream).is_err());
        assert!(ping(&mut TcpStream::connect(proxy.address).unwrap()).is_ok(), "new connections should be accepted");
    }
}
