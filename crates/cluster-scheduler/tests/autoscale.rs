//! The autoscaler in a simulated cloud: faults, the order of drains, and a day of mixed jobs.

use sheaf_cluster_scheduler::Millis;
use sheaf_cluster_scheduler::autoscale::{AutoscalePolicy, CPU_SECONDS_PER_ROW, LaunchState, ParallelismLimit, WorkloadDemand};

use crate::simulated_cloud::{CloudFaults, DeletionMode, POLICY, SIZE, SeededRandom, SimulatedCloud, TICK_SECONDS};

/// Returns endless work for this many workers.
fn work_for(workers: u32) -> [WorkloadDemand; 1] {
    let parallelism = ParallelismLimit::independent(workers * SIZE.threads);
    [WorkloadDemand { estimated_cpu_seconds: 1e12, parallelism, ..Default::default() }]
}

fn check_faults(seed: u64) {
    let mut cloud = SimulatedCloud::new(AutoscalePolicy { max: 50, size: Some(SIZE), ..POLICY }, seed);
    cloud.faults = CloudFaults {
        throttling: 0.2,
        lost_reply: 0.2,
        late_machine: 0.1,
        no_capacity: 0.1,
        broken_machine: 0.05,
        worker_lifetime: None,
        leader_crash: 0.02,
    };
    for workers in [80, 3, 80] {
        cloud.run(600, &work_for(workers));
        cloud.machines.retain(|_, _| cloud.random.chance(0.5));
    }
    cloud.faults = CloudFaults::default();
    cloud.run(1_500, &work_for(80));
    assert_eq!(cloud.workers().len(), 50, "seed {seed}");
    cloud.run(400, &[]);
    assert!(cloud.machines.is_empty() && cloud.log.values().all(|record| record.state == LaunchState::Ended), "seed {seed}");
}

#[test]
fn failovers_throttling_and_lost_replies_leak_no_machine() {
    (0..5).for_each(check_faults);
}

#[test]
#[ignore = "full tier"]
fn many_seeds_leak_no_machine() {
    (5..100).for_each(check_faults);
}

#[test]
fn a_launch_in_doubt_is_replaced_only_below_the_maximum() {
    for max in [1, 2] {
        let mut cloud = SimulatedCloud::new(AutoscalePolicy { max, ..POLICY }, 0);
        cloud.faults = CloudFaults { lost_reply: 1.0, late_machine: 1.0, ..CloudFaults::default() };
        cloud.run(30, &work_for(1));
        cloud.faults = CloudFaults::default();
        cloud.fail_over();
        cloud.run(200, &work_for(1));
        assert_eq!(cloud.workers().len(), max - 1);
        assert!(cloud.leader.problem().is_some_and(|problem| problem.contains("may still appear")));
        cloud.run(300, &work_for(1));
        assert_eq!((cloud.workers().len(), cloud.machines.len(), cloud.launch_calls), (1, 1, 2));
    }
}

#[test]
fn workers_stay_for_the_idle_time_and_through_a_failover() {
    let mut cloud = SimulatedCloud::new(AutoscalePolicy { min: 1, ..POLICY }, 0);
    cloud.run(200, &work_for(4));
    cloud.fail_over();
    cloud.run(290, &[]);
    assert_eq!((cloud.workers().len(), cloud.launch_calls), (4, 4));
    cloud.run(30, &[]);
    assert_eq!(cloud.machines.len(), 1);
}

#[test]
fn idle_workers_with_the_least_cache_are_drained_first() {
    let mut cloud = SimulatedCloud::new(POLICY, 0);
    cloud.run(200, &work_for(4));
    for (index, machine) in cloud.machines.values_mut().enumerate() {
        machine.worker.is_pinned = index == 0;
        machine.worker.is_busy = index == 1;
        machine.worker.cache_bytes = u64::from(index == 2);
    }
    for remaining in [3, 2, 1] {
        cloud.run(330, &work_for(remaining));
        let ids: Vec<u64> = cloud.workers().iter().map(|worker| worker.id.0).collect();
        assert_eq!(ids, Vec::from_iter(1..=u64::from(remaining)));
    }
}

#[test]
fn a_job_begins_with_most_of_its_workers_or_when_they_are_late() {
    let mut cloud = SimulatedCloud::new(POLICY, 0);
    cloud.run(200, &work_for(8));
    let should_begin = |needed, waited| cloud.leader.should_begin(work_for(needed)[0], &cloud.workers(), Millis(waited));
    assert_eq!([should_begin(10, 0), should_begin(11, 0), should_begin(11, 180_000)], [true, false, true]);
}

#[test]
fn failing_launches_back_off() {
    let mut cloud = SimulatedCloud::new(POLICY, 0);
    cloud.faults.no_capacity = 1.0;
    cloud.run(3_600, &work_for(1));
    // Nine pauses double from 1 s to 256 s, and at most eleven more of 300 s fit into the hour.
    assert!((15..=21).contains(&cloud.launch_calls), "{}", cloud.launch_calls);
    assert_eq!(cloud.leader.problem(), Some("no capacity"));
}

#[test]
fn machines_that_never_join_are_replaced_one_at_a_time() {
    let mut cloud = SimulatedCloud::new(AutoscalePolicy { size: Some(SIZE), ..POLICY }, 0);
    cloud.faults.broken_machine = 1.0;
    cloud.run(1_000, &work_for(20));
    assert_eq!((cloud.machines.len(), cloud.launch_calls), (1, 21));
    cloud.faults.broken_machine = 0.0;
    cloud.run(600, &work_for(20));
    assert_eq!((cloud.workers().len(), cloud.leader.problem()), (20, None));
}

#[test]
fn machines_that_a_restored_log_lacks_are_adopted() {
    let mut cloud = SimulatedCloud::new(POLICY, 0);
    cloud.run(200, &work_for(20));
    cloud.log.clear();
    cloud.fail_over();
    cloud.run(200, &work_for(30));
    assert_eq!(cloud.launch_calls, 20);
    cloud.run(400, &[]);
    assert!(cloud.machines.is_empty());
}

#[test]
fn outdated_workers_are_replaced_within_the_maximum_even_without_records() {
    for is_restored in [false, true] {
        let mut cloud = SimulatedCloud::new(POLICY, 0);
        cloud.run(200, &work_for(20));
        if is_restored {
            cloud.log.clear();
        }
        cloud.revision = "b1";
        cloud.fail_over();
        cloud.run(400, &work_for(20));
        assert!(cloud.machines.keys().all(|id| id.starts_with('b')));
        assert_eq!((cloud.workers().len(), cloud.launch_calls, cloud.failures.len()), (20, 40, 0));
    }
}

#[test]
fn changes_and_rollbacks_during_faults_converge() {
    for seed in 0..3 {
        let mut cloud = SimulatedCloud::new(AutoscalePolicy { size: Some(SIZE), ..POLICY }, seed);
        cloud.faults =
            CloudFaults { throttling: 0.2, lost_reply: 0.2, late_machine: 0.1, leader_crash: 0.02, ..CloudFaults::default() };
        for revision in ["a1", "b1", "a1", "c1", "c2", "c1", "c3"] {
            cloud.revision = revision;
            cloud.fail_over();
            cloud.run(150, &work_for(20));
        }
        cloud.faults = CloudFaults::default();
        cloud.run(1_500, &work_for(20));
        assert_eq!(cloud.workers().iter().filter(|worker| worker.name.starts_with("c3")).count(), 20, "seed {seed}");
    }
}

/// Returns a cluster of `size` busy workers whose leader has just got another revision.
fn change_revision(size: usize, max: usize, revision: &'static str, deletion: DeletionMode) -> SimulatedCloud {
    let mut cloud = SimulatedCloud::new(AutoscalePolicy { max, size: Some(SIZE), ..POLICY }, 0);
    cloud.deletion = deletion;
    cloud.run(200, &work_for(size as u32));
    assert_eq!(cloud.workers().len(), size);
    cloud.revision = revision;
    cloud.fail_over();
    cloud
}

/// Runs a replacement to its end, and returns the number of workers at each tick.
fn finish_replacement(cloud: &mut SimulatedCloud, size: usize) -> Vec<usize> {
    let mut counts = Vec::new();
    while cloud.workers().len() != size || cloud.machines.keys().any(|id| cloud.leader.is_outdated(id)) {
        assert!(counts.len() < 500, "the replacement is stuck");
        cloud.run(TICK_SECONDS, &work_for(size as u32));
        counts.push(cloud.workers().len());
    }
    counts
}

const SLOW_DELETIONS: [DeletionMode; 2] = [DeletionMode::Blocking(Millis(45_000)), DeletionMode::Asynchronous(Millis(45_000))];

#[test]
fn compatible_workers_are_replaced_in_batches_with_one_call_each() {
    for deletion in SLOW_DELETIONS {
        for (size, max, fewest) in [(1, 2, 1), (2, 2, 1), (8, 8, 6), (40, 40, 30)] {
            let mut cloud = change_revision(size, max, "a2", deletion);
            assert_eq!(finish_replacement(&mut cloud, size).into_iter().min(), Some(fewest));
            assert_eq!((cloud.termination_calls, cloud.launch_calls), (size as u64, 2 * size as u64));
        }
    }
}

#[test]
fn the_pause_for_incompatible_workers_does_not_grow_with_the_cluster() {
    for deletion in SLOW_DELETIONS {
        for size in [8, 40] {
            let mut cloud = change_revision(size, size, "b1", deletion);
            let idle_ticks = finish_replacement(&mut cloud, size).into_iter().filter(|count| *count == 0).count();
            // One deletion of 45 s and one boot of 60 s, and at most 30 s for the listing and the calls.
            assert!(idle_ticks as u64 * TICK_SECONDS <= 135, "{idle_ticks} ticks for {size} workers");
            assert_eq!((cloud.termination_calls, cloud.launch_calls), (size as u64, 2 * size as u64));
        }
    }
}

#[test]
fn a_replacement_stops_after_one_batch_if_the_new_machines_fail() {
    let mut cloud = change_revision(20, 20, "a2", DeletionMode::Immediate);
    cloud.faults.broken_machine = 1.0;
    cloud.run(1_000, &work_for(20));
    cloud.faults.broken_machine = 0.0;
    assert_eq!(cloud.leader.count_awaiting_replacement(), 15);

    // A rollback keeps the remaining workers.
    cloud.revision = "a1";
    cloud.fail_over();
    assert_eq!(finish_replacement(&mut cloud, 20).into_iter().min(), Some(15));
}

#[test]
fn the_only_worker_makes_room_for_a_successor_that_needs_its_place() {
    for max in [1, 2] {
        let mut cloud = change_revision(1, max, "a2", DeletionMode::Immediate);
        cloud.faults.no_capacity = 1.0;
        cloud.run(60, &work_for(1));
        assert!(cloud.machines.is_empty());
    }
}

#[test]
fn a_pinned_worker_is_replaced_once_it_is_free() {
    let mut cloud = change_revision(4, 4, "a2", DeletionMode::Immediate);
    cloud.machines.values_mut().take(1).for_each(|machine| machine.worker.is_pinned = true);
    cloud.run(600, &work_for(4));
    assert_eq!((cloud.workers().len(), cloud.leader.count_awaiting_replacement()), (4, 1));
    cloud.machines.values_mut().for_each(|machine| machine.worker.is_pinned = false);
    assert_eq!(finish_replacement(&mut cloud, 4).into_iter().min(), Some(3));
}

#[test]
fn a_crash_loop_backs_off_until_a_worker_stays_up() {
    let mut cloud = SimulatedCloud::new(AutoscalePolicy { size: Some(SIZE), ..POLICY }, 0);
    cloud.faults.worker_lifetime = Some(Millis(10_000));
    cloud.run(3_600, &work_for(20));
    let calls = cloud.launch_calls;
    cloud.run(3_600, &work_for(20));
    // Each attempt takes a pause of 300 s, a boot of 60 s, and up to 40 s until its loss is seen.
    assert!((8..=10).contains(&(cloud.launch_calls - calls)), "{calls} and {}", cloud.launch_calls);
    assert!(cloud.leader.problem().is_some_and(|problem| problem.contains("times in a row")));
    cloud.faults.worker_lifetime = None;
    cloud.run(700, &work_for(20));
    assert_eq!((cloud.workers().len(), cloud.leader.problem()), (20, None));
    assert_eq!(cloud.failures.len() as u64, cloud.launch_calls - 20);
}

#[test]
fn a_stuck_machine_is_diagnosed_while_it_starts_and_before_it_is_terminated() {
    let mut cloud = SimulatedCloud::new(POLICY, 0);
    cloud.faults.broken_machine = 1.0;
    cloud.run(60, &work_for(1));
    let id = cloud.leader.find_problem().and_then(|(_, id)| id).expect("the launch is stuck").clone();
    assert_eq!((cloud.log[&id].provider_status.as_str(), cloud.log[&id].has_failed), ("bad image", false));
    cloud.faults.broken_machine = 0.0;
    cloud.run(800, &work_for(1));
    let record = &cloud.log[&id];
    let read_at = Millis(record.log_tail.parse().expect("the log is the time at which it was read"));
    assert!(record.state == LaunchState::Ended && read_at.since(record.requested) > POLICY.join_timeout);
    assert_eq!(cloud.log.values().filter(|record| !record.log_tail.is_empty()).count(), 1);
    assert_eq!(cloud.failures, [id]);
}

#[test]
fn a_suspension_stops_pinned_workers_and_overrides_the_minimum() {
    let mut cloud = SimulatedCloud::new(AutoscalePolicy { min: 2, ..POLICY }, 0);
    cloud.run(200, &work_for(4));
    cloud.machines.values_mut().for_each(|machine| machine.worker.is_pinned = true);
    cloud.leader.suspend(Some("spent".to_owned()), cloud.now);
    cloud.run(60, &work_for(8));
    assert_eq!((cloud.machines.len(), cloud.launch_calls, cloud.leader.problem()), (0, 4, Some("spent")));
    cloud.leader.suspend(None, cloud.now);
    cloud.run(200, &work_for(8));
    assert_eq!((cloud.workers().len(), cloud.failures.len()), (8, 0));
}

#[test]
fn the_cluster_does_not_grow_for_work_beyond_its_budget() {
    let mut cloud = SimulatedCloud::new(POLICY, 0);
    cloud.run(200, &work_for(3));
    let unfunded = WorkloadDemand { is_over_budget: true, ..work_for(20)[0] };
    cloud.run(600, &[unfunded]);
    assert_eq!((cloud.workers().len(), cloud.launch_calls), (3, 3));
    cloud.run(200, &[unfunded, work_for(5)[0]]);
    assert_eq!(cloud.workers().len(), 5);
}

const DAY_SECONDS: f64 = 86_400.0;
const JOB_SLOTS: usize = 4;

#[derive(Clone)]
struct SimulatedJob {
    arrival: f64,
    remaining_cpu_seconds: f64,
    demand: WorkloadDemand,
    completion_seconds: Option<f64>,
}

/// Returns 60 small and 16 medium jobs between 9:00 and 18:00, and 6 large ones before 22:00. The work of a job is drawn
/// independently of its rows, from which the autoscaler estimates it.
fn generate_day(seed: u64) -> Vec<SimulatedJob> {
    let mut random = SeededRandom(seed);
    let mut jobs = Vec::new();
    for (count, hours, rows, cpu_seconds) in [
        (60, (9.0, 18.0), (1e2, 1e6), (1.0, 100.0)),
        (16, (9.0, 18.0), (1e6, 1e8), (3e2, 1e4)),
        (6, (0.0, 22.0), (1e7, 1e9), (1e5, 4e5)),
    ] {
        for _ in 0..count {
            let rows = random.log_uniform(rows.0, rows.1);
            let demand = WorkloadDemand {
                estimated_cpu_seconds: rows * CPU_SECONDS_PER_ROW,
                parallelism: ParallelismLimit::independent((rows / 65_536.0).ceil() as u32),
                memory_bytes: rows as u64 * 82,
                ..Default::default()
            };
            let arrival = 3_600.0 * (hours.0 + (hours.1 - hours.0) * random.uniform());
            let remaining_cpu_seconds = random.log_uniform(cpu_seconds.0, cpu_seconds.1);
            jobs.push(SimulatedJob { arrival, remaining_cpu_seconds, demand, completion_seconds: None });
        }
    }
    jobs.sort_by(|a, b| a.arrival.total_cmp(&b.arrival));
    jobs
}

/// Runs the jobs for the tick that begins at `now`, with max-min fair shares of the threads, and returns their demands.
fn advance_jobs(
    jobs: &mut [SimulatedJob],
    workers: usize,
    now: f64,
    should_begin: impl Fn(&SimulatedJob) -> bool,
) -> Vec<WorkloadDemand> {
    let is_active = |job: &&mut SimulatedJob| job.arrival <= now && job.completion_seconds.is_none();
    let mut running: Vec<&mut SimulatedJob> = jobs.iter_mut().filter(is_active).take(JOB_SLOTS).collect();
    running.sort_by_key(|job| job.demand.parallelism.tasks);
    let mut free_threads = workers as f64 * f64::from(SIZE.threads);
    let count = running.len();
    for (index, job) in running.iter_mut().enumerate() {
        if job.demand.used_worker_seconds == 0.0 && !should_begin(job) {
            continue;
        }
        let threads = f64::from(job.demand.parallelism.tasks).min(free_threads / (count - index) as f64);
        free_threads -= threads;
        job.remaining_cpu_seconds -= threads * TICK_SECONDS as f64;
        job.demand.used_worker_seconds += threads * TICK_SECONDS as f64 / f64::from(SIZE.threads);
        job.completion_seconds = (job.remaining_cpu_seconds <= 0.0).then_some(now + TICK_SECONDS as f64 - job.arrival);
    }
    running.iter().map(|job| job.demand).collect()
}

/// Compares a day with a fixed cluster of the maximum size, and prints a row of the table in the documentation.
fn check_day(seed: u64) {
    let mut elastic = generate_day(seed);
    let mut fixed = elastic.clone();
    let work_hours = fixed.iter().map(|job| job.remaining_cpu_seconds).sum::<f64>() / f64::from(SIZE.threads) / 3_600.0;
    let mut cloud = SimulatedCloud::new(POLICY, seed);
    let mut machine_hours = 0.0;
    for now in (0..DAY_SECONDS as u64).step_by(TICK_SECONDS as usize) {
        advance_jobs(&mut fixed, POLICY.max, now as f64, |_| true);
        let workers = cloud.workers();
        let should_begin = |job: &SimulatedJob| {
            cloud.leader.should_begin(job.demand, &workers, cloud.now.since(Millis((job.arrival * 1e3) as u64)))
        };
        let demands = advance_jobs(&mut elastic, workers.len(), now as f64, should_begin);
        cloud.run(TICK_SECONDS, &demands);
        machine_hours += cloud.machines.len() as f64 * TICK_SECONDS as f64 / 3_600.0;
    }
    let completion = |job: &SimulatedJob| job.completion_seconds.expect("every job ends within the day");
    let (long, short): (Vec<(f64, f64)>, Vec<_>) =
        fixed.iter().map(completion).zip(elastic.iter().map(completion)).partition(|(fixed, _)| *fixed > 600.0);
    let average = |pairs: &[(f64, f64)]| {
        let count = pairs.len() as f64;
        pairs.iter().fold((0.0_f64, 0.0_f64), |sum, pair| (sum.0 + pair.0 / count, sum.1 + pair.1 / count))
    };
    let share = machine_hours / (POLICY.max as f64 * 24.0);
    let slowdown = average(&long).1 / average(&long).0;
    let worst = long.iter().map(|(fixed, elastic)| elastic / fixed).fold(0.0, f64::max);
    println!(
        "day {seed}: work {work_hours:.0} h, machines {machine_hours:.0} h ({share:.2}); long jobs {:.0?} s ({slowdown:.2}, \
         worst {worst:.2}); other jobs {:.0?} s",
        average(&long),
        average(&short),
    );
    assert!(share <= 0.35 && slowdown <= 1.3);
}

#[test]
fn a_day_of_mixed_jobs_costs_a_fraction_of_a_fixed_cluster() {
    check_day(1);
}

#[test]
#[ignore = "full tier"]
fn a_day_of_mixed_jobs_with_other_seeds() {
    (2..=5).for_each(check_day);
}
