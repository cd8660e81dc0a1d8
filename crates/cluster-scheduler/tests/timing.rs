//! Scheduler performance in simulated time, with stragglers, paused workers, joins, poison shards and random kills.
//!
//! Run with `-- --nocapture` to print the measurements.

use crate::timed_cluster::{TimedCluster, Workload};
use proptest::prelude::*;
use sheaf_cluster_scheduler::{SchedulingNoteKind, SchedulingOptions, WorkerId};

fn default_cluster(workers: u64) -> TimedCluster {
    TimedCluster::new(workers, SchedulingOptions::default(), 1)
}

/// Runs a job on four workers, calling `disturb` before every millisecond. Returns the job's duration and the cluster.
fn run_timed(work: &Workload, mut disturb: impl FnMut(&mut TimedCluster)) -> (u64, TimedCluster) {
    let mut world = default_cluster(4);
    world.submit("a", work.clone());
    while world.ended("a").is_none() && world.now < 600_000 {
        disturb(&mut world);
        world.tick();
    }
    let took = world.run(600_000);
    assert_eq!(world.failed("a"), None);
    (took, world)
}

fn set_last_worker_speed(world: &mut TimedCluster, speed: u64) {
    if let Some(process) = world.processes.get_mut(&WorkerId(4)) {
        process.speed = speed;
    }
}

/// Row 17 of the fault matrix.
#[test]
fn a_worker_at_10_percent_speed_slows_a_job_by_at_most_50_percent() {
    for (steps, compute, read) in [(100, 5, 40), (200, 1, 10), (60, 20, 200), (150, 5, 200)] {
        let work = Workload { shards: 240, unit: 2, steps, compute, read, ..Workload::default() };
        let (undisturbed, _) = run_timed(&work, |_| ());
        let (disturbed, world) = run_timed(&work, |world| set_last_worker_speed(world, 100));
        let ratio = disturbed as f64 / undisturbed as f64;
        println!("steps {steps} x {compute} ms: {undisturbed} ms, with a worker at 10 %: {disturbed} ms, {ratio:.2} x");
        assert!(ratio <= 1.5, "{ratio}");
        let pace = world.engine.workers()[3].relative_throughput;
        assert!(pace <= 2 * 102, "its pace is {pace} of 1024");
    }
}

#[test]
fn a_recovered_worker_regains_its_share() {
    let work = Workload { steps: 400, ..Workload::default() };
    let mut least = 1_024;
    let (_, world) = run_timed(&work, |world| {
        set_last_worker_speed(world, if world.now < 8_000 { 100 } else { 1_000 });
        least = least.min(world.engine.workers()[3].relative_throughput);
    });
    println!("pace fell to {least} and is {} of 1024", world.engine.workers()[3].relative_throughput);
    assert!(least < 256);
    assert!(world.engine.workers()[3].relative_throughput > 900);
}

/// When steps are short, a worker that was paused briefly must soon get its full share back.
#[test]
fn a_briefly_paused_worker_soon_regains_its_share() {
    let work = Workload { shards: 160, unit: 40, steps: 2_000, compute: 1, read: 10, ..Workload::default() };
    let pause = 1_000..2_500;
    let (mut least, mut back) = (1_024, None);
    let (_, world) = run_timed(&work, |world| {
        let stopped = pause.contains(&world.now);
        world.processes.iter_mut().filter(|(id, _)| **id == WorkerId(4)).for_each(|(_, p)| p.stopped = stopped);
        let pace = world.engine.workers()[3].relative_throughput;
        least = least.min(pace);
        if world.now > pause.end && pace == 1_024 && back.is_none() {
            back = Some(world.now - pause.end);
        }
    });
    let back = back.expect("it has a full share again");
    println!("pace fell to {least}, a full share again after {back} ms; {} steps", world.times("a").len());
    assert!(least <= 256 && back < 9_000, "pace {least}, back after {back} ms");
}

/// With speculation disabled, the slow worker keeps its share and every step waits for it.
#[test]
fn without_speculation_every_worker_contributes_its_full_share() {
    let mut world = TimedCluster::new(4, SchedulingOptions { speculate: false, ..SchedulingOptions::default() }, 1);
    set_last_worker_speed(&mut world, 20);
    world.submit("a", Workload { shards: 160, unit: 4, steps: 30, compute: 1, ..Workload::default() });
    world.run(600_000);
    assert_eq!(
        (
            world.count_notes(SchedulingNoteKind::Speculated),
            world.count_notes(SchedulingNoteKind::ThroughputChanged),
            world.count_notes(SchedulingNoteKind::Moved)
        ),
        (0, 0, 0),
        "{:?}",
        world.notes
    );
    let shares: Vec<u64> = world.processes.values().map(|process| process.computed).collect();
    assert_eq!(shares, [40 * 30; 4]);
    assert_eq!(world.failed("a"), None);
}

/// Row 5 of the fault matrix: the step does not wait for the ten-second heartbeat timeout.
#[test]
fn a_stopped_worker_delays_a_step_by_less_than_its_lease() {
    let work = Workload { steps: 100, ..Workload::default() };
    let (_, world) = run_timed(&work, |world| {
        let stopped = (3_000..33_000).contains(&world.now);
        world.processes.iter_mut().filter(|(id, _)| **id == WorkerId(2)).for_each(|(_, p)| p.stopped = stopped);
    });
    let steps: Vec<u64> = world.times("a").windows(2).map(|pair| pair[1] - pair[0]).collect();
    let longest = steps.iter().max().copied().unwrap_or(0);
    println!("longest step {longest} ms");
    assert!(longest < 1_500, "{longest}");
}

#[test]
fn speed_jitter_does_not_move_shards() {
    let mut world = TimedCluster::new(4, SchedulingOptions::default(), 77);
    world.processes.values_mut().for_each(|process| process.jitter = 200);
    world.submit("a", Workload { steps: 200, ..Workload::default() });
    world.run(600_000);
    assert_eq!(
        (world.count_notes(SchedulingNoteKind::Moved), world.count_notes(SchedulingNoteKind::ThroughputChanged)),
        (0, 0),
        "{:?}",
        world.notes
    );
}

#[test]
fn a_joiner_contributes_within_two_steps_of_ready() {
    let mut joined = None;
    let work = Workload { steps: 60, ..Workload::default() };
    let mut contributed = None;
    let (_, world) = run_timed(&work, |world| {
        if world.now == 2_000 {
            joined = Some(world.join());
        }
        let process = joined.and_then(|worker| world.processes.get(&worker));
        if process.is_some_and(|process| process.computed > 0) && contributed.is_none() {
            contributed = Some(world.times("a").len());
        }
    });
    let (at, _) = world.notes.iter().find(|(_, note)| note.text.contains("is ready")).expect("it got ready");
    let ready = world.times("a").iter().filter(|time| **time <= *at).count();
    let contributed = contributed.expect("it contributed");
    println!("ready in step {ready}, contributed in step {contributed}");
    assert!(contributed - ready <= 2);
    let process = &world.processes[&joined.expect("it joined")];
    assert_eq!(process.units_read, 8, "it reads its fifth of 40 units, once");
    let others: u32 = world.processes.values().map(|process| process.units_read).sum();
    assert_eq!(others, 48, "no other worker reads a unit again");
}

#[test]
fn a_poison_shard_fails_only_its_own_job_after_five_losses() {
    for poison in [0, 7, 100, 159] {
        let mut world = default_cluster(4);
        world.submit("a", Workload { steps: 20, poison: Some(poison), ..Workload::default() });
        world.submit("bb", Workload { steps: 80, ..Workload::default() });
        world.submit("ccc", Workload { steps: 5, stages: 3, ..Workload::default() });
        world.run(600_000);
        assert_eq!(world.losses, 5);
        let message = world.failed("a").expect("it is poisoned");
        assert!(message.starts_with(&format!("shard {poison} of stage a/0 crashed 5 workers")), "{message}");
        assert_eq!((world.failed("bb"), world.failed("ccc")), (None, None));
    }
}

#[test]
fn two_poison_shards_fail_their_two_jobs() {
    let mut world = default_cluster(4);
    world.submit("a", Workload { steps: 20, poison: Some(5), ..Workload::default() });
    world.submit("bb", Workload { steps: 20, poison: Some(130), ..Workload::default() });
    world.submit("ccc", Workload { steps: 20, ..Workload::default() });
    world.run(600_000);
    println!("{} losses", world.losses);
    assert!(world.losses <= 14);
    assert!(world.failed("a").is_some_and(|message| message.starts_with("shard 5 of")));
    assert!(world.failed("bb").is_some_and(|message| message.starts_with("shard 130 of")));
    assert_eq!(world.failed("ccc"), None);
}

/// Row 1 of the fault matrix: runs two jobs for up to `minutes`, while one of four workers is killed every two seconds
/// and replaced a second later.
fn run_with_random_kills(work: Workload, seed: u64, minutes: u64) -> TimedCluster {
    let mut world = TimedCluster::new(4, SchedulingOptions { max_running_jobs: 2, ..SchedulingOptions::default() }, seed);
    world.submit("a", work.clone());
    world.submit("bb", work);
    while world.now < minutes * 60_000 && ["a", "bb"].iter().any(|job| world.ended(job).is_none()) {
        if world.now > 0 && world.now.is_multiple_of(2_000) {
            world.kill_random_worker();
        }
        world.tick();
    }
    assert_eq!((world.failed("a"), world.failed("bb")), (None, None), "seed {seed}");
    world
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, max_shrink_iters: 0, ..ProptestConfig::default() })]

    /// Shards are short, so many steps complete between two kills.
    #[test]
    fn random_kills_never_fail_a_job(seed in any::<u64>()) {
        let work = Workload { steps: 1_000_000, ..Workload::default() };
        let calm = {
            let mut world = default_cluster(4);
            world.submit("a", work.clone());
            (0..60_000).for_each(|_| world.tick());
            world.times("a").len()
        };
        let world = run_with_random_kills(work, seed, 3);
        let done = (world.times("a").len() + world.times("bb").len()) / 3;
        println!("{calm} steps a minute undisturbed, {done} with a kill every two seconds");
        assert!(done * 2 >= calm, "throughput fell from {calm} to {done} steps a minute");
    }

    /// Shards that take longer than the interval between two kills are hit repeatedly by chance.
    #[test]
    fn random_kills_never_mark_a_long_shard_as_poison(seed in any::<u64>()) {
        run_with_random_kills(Workload { shards: 12, unit: 1, steps: 1_000_000, compute: 3_000, ..Workload::default() }, seed, 10);
    }
}
