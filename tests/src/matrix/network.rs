//! Network fault scenarios between a worker and the coordinator: latency, packet loss, disconnects and one-way
//! partitions.

use std::time::{Duration, Instant};

use super::{Case, Figures, Work, contributed, same};
use crate::chaos::{Network, Proxy, Throttle};
use crate::cluster::{Cluster, Job, Launch, PATIENCE, Setup};
use crate::evidence;

/// The warnings that are expected for a worker with an unreliable network.
const TROUBLE: &[&str] = &[" lost", "silent", "computed alone", "gave", "disconnected", "not in the cluster", " failed"];

/// The run and pause times for throttling the directly connected worker during a partition. Throttling makes the job
/// outlast the partition without using a full core.
const TURN: (Duration, Duration) = (Duration::from_millis(30), Duration::from_millis(70));

/// Starts a cluster with one directly connected worker, and adds `proxies` workers that each connect through their own
/// proxy.
fn cluster(case: &Case, work: &Work, setup: Setup, proxies: usize) -> (Cluster, Vec<Proxy>) {
    let mut cluster = Cluster::start(&case.program, setup);
    cluster.announce(TROUBLE);
    work.write(cluster.folder());
    let proxies: Vec<Proxy> = (0..proxies).map(|_| Proxy::new(cluster.address())).collect();
    for (number, proxy) in (2..).zip(&proxies) {
        cluster.start_worker_with(number, Launch { through: Some(proxy.address), ..Launch::default() });
        cluster.wait_joined(number);
    }
    (cluster, proxies)
}

/// Row 9: 50 ± 25 ms of latency, with 5% and 20% packet loss.
///
/// Speculative execution is off, because the coordinator would otherwise soon assign almost nothing to the slow worker.
pub fn slow_and_lossy(case: &Case) -> Figures {
    let work = case.pick(Work::default(), Work::longer());
    let undisturbed = work.undisturbed(case);
    let (mut cluster, proxies) = cluster(case, &work, Setup::workers(1).slow().equal(), 1);
    let number = cluster.wait_joined(2);
    let mut figures = Figures::new();
    for loss in case.pick(&[0.2][..], &[0.05, 0.2][..]) {
        let (delay, jitter) = (Duration::from_millis(25), Duration::from_millis(50));
        proxies[0].set(Network { delay, jitter, loss: *loss, ..Network::default() });
        let (lost_before, _) = proxies[0].losses();
        let began = Instant::now();
        let job = cluster.submit("job.yaml", &[]);
        let shown = cluster.wait_end(&job);
        same(&cluster, &shown, &undisturbed);
        let lost = proxies[0].losses().0 - lost_before;
        let shards = contributed(&shown["result"]);
        let all: u64 = shards.values().sum();
        // The worker gets a higher ID if it has to reconnect.
        let behind: u64 = shards.iter().filter(|(worker, _)| **worker >= number).map(|(_, n)| n).sum();
        assert!(lost > 0, "the fault had no effect: no packets were lost");
        assert!(behind * 4 >= all && behind < all, "both workers should contribute, but the proxied one computed {behind} of {all} shards");
        figures.push(format!(
            "{:.0}% loss: {lost} losses, {:.1} s, {behind} of {all} shards from the proxied worker",
            loss * 100.0,
            began.elapsed().as_secs_f64()
        ));
    }
    cluster.finish();
    figures
}

/// Row 8: disconnects and one-way partitions.
///
/// One worker's connection is cut. Then its upstream direction and another worker's downstream direction are blocked at
/// the same time. All faults are healed afterwards.
pub fn cut_and_silent(case: &Case) -> Figures {
    let work = case.pick(Work::longer(), Work { iterations: 400, ..Work::default() });
    let undisturbed = work.undisturbed(case);
    let (mut cluster, proxies) = cluster(case, &work, Setup::workers(1).slow(), 2);
    let job = cluster.submit("job.yaml", &[]);
    cluster.wait_step(&job, 3);
    let slow = case.long.is_none().then(|| Throttle::new(cluster.worker(1).pid(), TURN.0, TURN.1));
    let mut figures = Figures::new();
    let cut = [Fault { what: "cut", number: 2, proxy: &proxies[0], network: None }];
    figures.extend(heal(&mut cluster, &job, &cut));
    let silent = |number: usize, what, network| Fault { what, number, proxy: &proxies[number - 2], network: Some(network) };
    let up = Network { mute_up: true, ..Network::default() };
    let down = Network { mute_down: true, ..Network::default() };
    figures.extend(heal(&mut cluster, &job, &[silent(2, "upstream blocked", up), silent(3, "downstream blocked", down)]));
    drop(slow);
    let shown = cluster.wait_end_for(&job, 5 * PATIENCE);
    same(&cluster, &shown, &undisturbed);
    cluster.finish();
    figures
}

/// A fault in the network of one worker.
struct Fault<'a> {
    what: &'a str,
    number: usize,
    proxy: &'a Proxy,
    /// The conditions to apply, or `None` to cut the connection.
    network: Option<Network>,
}

/// Injects the faults together, and waits until training continues and the coordinator has dropped the affected
/// workers. Then heals the network and waits for the workers to rejoin.
fn heal(cluster: &mut Cluster, job: &Job, faults: &[Fault<'_>]) -> Figures {
    let pids: Vec<u32> = faults.iter().map(|fault| cluster.worker(fault.number).pid()).collect();
    let before: Vec<Vec<u64>> = pids.iter().map(|pid| evidence::numbers_of(&cluster.log(), *pid)).collect();
    let (began, at) = (Instant::now(), job.step());
    for fault in faults {
        match fault.network {
            None => fault.proxy.cut(),
            Some(network) => fault.proxy.set(network),
        }
    }
    cluster.until("training to continue", |_| (job.step() >= at + 3).then_some(()));
    let gap = began.elapsed();
    for numbers in &before {
        let number = *numbers.last().expect("the worker has joined");
        cluster.until(&format!("the loss of worker {number}"), |cluster| evidence::is_gone(&cluster.log(), number).then_some(()));
    }
    faults.iter().for_each(|fault| fault.proxy.set(Network::default()));
    assert!(job.end().is_none(), "the job ended before the network healed: increase the number of iterations");
    let mut figures = Figures::new();
    for (fault, (pid, before)) in faults.iter().zip(pids.iter().zip(&before)) {
        cluster.until("the worker to rejoin", |cluster| {
            (evidence::numbers_of(&cluster.log(), *pid).len() > before.len()).then_some(())
        });
        let back = began.elapsed();
        figures.push(format!(
            "{}: three more steps after {:.2} s, rejoined after {:.2} s",
            fault.what,
            gap.as_secs_f64(),
            back.as_secs_f64()
        ));
    }
    figures
}
