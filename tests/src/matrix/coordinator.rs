//! Coordinator fault scenarios: a crash in every phase, a full disk under the Raft log, and crashes during
//! checkpointing.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;
use sheaf_errors::DiagnosticCode;

use super::{ScenarioConfig, ScenarioMeasurements, TrainingWorkload, assert_matches_baseline, training_losses};
use crate::chaos::{InjectedFault, SmallDisk};
use crate::cluster::{ClusterOptions, DEFAULT_TIMEOUT, FollowedJob, JobLogLine, TestCluster};

/// The crash points in the phases before training, in order. During training, the coordinator is killed with SIGKILL
/// instead.
const CRASH_POINTS_BEFORE_TRAINING: [&str; 4] = ["within prepare", "within check", "within profile", "within fit features"];

/// Row 3: the coordinator crashes and restarts in every phase of one job.
///
/// In each phase, it crashes after the first block of partial results has arrived and before that block is merged.
/// During training, it is killed twice between two steps.
pub fn killed_in_every_phase(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = config
        .pick(TrainingWorkload::longer(), TrainingWorkload { rows: 40_000, iterations: 120, ..TrainingWorkload::default() });
    let baseline = workload.baseline(config);
    let setup = ClusterOptions::workers(2)
        .with_slow_workers()
        .with_coordinator_arguments(&["--checkpoint-every", config.pick("500ms", "5s")]);
    let mut cluster = TestCluster::start(&config.program, setup);
    workload.write(cluster.folder());
    let mut crashes = CrashSequence { longest_resume_time: Duration::ZERO, measurements: ScenarioMeasurements::new() };
    let steps = training_losses(&baseline).len() as u64;
    cluster.hold_training_at((steps / 10).max(3));
    let job = crashes.crash_during_submit(&mut cluster, CRASH_POINTS_BEFORE_TRAINING[0]);
    for (at, point) in CRASH_POINTS_BEFORE_TRAINING.iter().enumerate() {
        crashes.restart_after_crash(&mut cluster, &job, point, CRASH_POINTS_BEFORE_TRAINING.get(at + 1).copied());
    }
    crashes.kill_during_training(&mut cluster, &job, Some(steps * 6 / 10), None);
    crashes.kill_during_training(&mut cluster, &job, None, Some("within evaluate"));
    for (point, next) in [("within evaluate", Some("after-publish")), ("after-publish", Some("before-end")), ("before-end", None)]
    {
        crashes.restart_after_crash(&mut cluster, &job, point, next);
    }
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    let published = std::fs::read_dir(cluster.folder().join("store/models/faults")).unwrap();
    let versions = published.filter(|entry| entry.as_ref().unwrap().file_name().to_string_lossy().starts_with("0000")).count();
    assert_eq!(versions, 1, "the model was published {versions} times");
    let restarts = status["restarts"].as_u64().unwrap_or(0);
    assert!(restarts >= 10, "the job reports only {restarts} restarts");
    crashes
        .measurements
        .push(format!("longest time from a restart until the job resumed: {:.2} s", crashes.longest_resume_time.as_secs_f64()));
    crashes
        .measurements
        .push(format!("{restarts} restarts; the model and all {steps} losses match the baseline; one version published"));
    cluster.finish();
    crashes.measurements
}

/// Drives a sequence of coordinator crashes and collects the measurements.
struct CrashSequence {
    longest_resume_time: Duration,
    measurements: ScenarioMeasurements,
}

impl CrashSequence {
    /// Crashes the coordinator after it has logged the job but before it responds, so that the client must retry. Then
    /// crashes it again after planning. `next` is the following crash point.
    fn crash_during_submit(&mut self, cluster: &mut TestCluster, next: &str) -> FollowedJob {
        cluster.kill_coordinator();
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-submit-logged")]);
        let mut submit = cluster.command(&["submit", "job.yaml", "--key", "crashed-submit", "-o", "json", "--quiet"]);
        let client = submit.stdout(Stdio::piped()).spawn().unwrap();
        cluster.coordinator().wait(DEFAULT_TIMEOUT);
        // The job proceeds without the client, which may only reconnect after the second crash.
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", "after-journal")]);
        cluster.coordinator().wait(DEFAULT_TIMEOUT);
        assert!(cluster.log().contains("after-journal"), "the coordinator exited before the crash point:\n{}", cluster.logs());
        self.measurements.push("crashed after the plan was journaled".to_owned());
        // Suspend the workers, so that the next crash point is not reached before the client has its response.
        (1..=2).for_each(|worker| cluster.stop_worker(worker));
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", next)]);
        let output = client.wait_with_output().unwrap();
        assert!(output.status.success(), "`sheaf submit` failed: {output:?}\n{}", cluster.logs());
        let accepted: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(accepted["fresh"], false, "the job should have been logged before the first crash: {accepted}");
        let job = cluster.follow(accepted["job"].as_str().unwrap());
        self.measurements.push("submit: crashed after the job was logged; the client's retry found the job".to_owned());
        (1..=2).for_each(|worker| cluster.resume_worker(worker));
        job
    }

    /// Waits until the coordinator has crashed at `point`, then restarts it with the crash point `next`.
    fn restart_after_crash(&mut self, cluster: &mut TestCluster, job: &FollowedJob, point: &str, next: Option<&str>) {
        cluster.coordinator().wait(DEFAULT_TIMEOUT);
        assert!(cluster.log().contains(point), "the coordinator exited before the crash point {point}:\n{}", cluster.logs());
        self.measurements.push(format!("crashed {point}"));
        // The job's log attributes the crash points after evaluation to the `publish` phase.
        self.restart(cluster, job, point.strip_prefix("within ").unwrap_or("publish"), next);
    }

    /// Kills the coordinator once training is held, then restarts it with the hold `next_step` and the crash point `next`.
    fn kill_during_training(&mut self, cluster: &mut TestCluster, job: &FollowedJob, next_step: Option<u64>, next: Option<&str>) {
        cluster.wait_held(job);
        cluster.kill_coordinator();
        match next_step {
            Some(step) => cluster.hold_training_at(step),
            None => cluster.release_hold(),
        }
        let killed_at_step = job.step();
        assert!(!job.has_finished_phase("train"), "training finished before the coordinator was killed");
        self.measurements.push(format!("killed between steps {killed_at_step} and {} of training", killed_at_step + 1));
        self.restart(cluster, job, "train", next);
    }

    /// Restarts the coordinator and waits until the job resumes in `phase`.
    fn restart(&mut self, cluster: &mut TestCluster, job: &FollowedJob, phase: &str, next: Option<&str>) {
        let (began, since) = (Instant::now(), now_ms());
        let environment: Vec<_> = next.map(|point| ("SHEAF_CRASH_AT", point)).into_iter().collect();
        cluster.start_coordinator_with(&environment);
        // The next crash may happen before the follower sees any log line of this phase.
        let has_resumed = |line: &JobLogLine| line.time_ms >= since && line.phase == phase;
        cluster.wait_until("the job to resume", |cluster| {
            let crashed = next.is_some() && cluster.coordinator().exit_status().is_some();
            (crashed || job.lines().iter().any(has_resumed)).then_some(())
        });
        self.longest_resume_time = self.longest_resume_time.max(began.elapsed());
    }
}

/// Returns this machine's time in milliseconds. The leader uses the same clock.
fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.expect("the system clock should be after 1970").as_millis() as u64
}

/// Row 13: the disk of the coordinator's Raft log is full. The coordinator exits with code 70 and a clear message, and
/// the job resumes once space is available.
pub fn log_disk_full(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { wide: true, iterations: 40, ..TrainingWorkload::default() };
    let baseline = workload.baseline(config);
    let temp_dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(SmallDisk::new(&temp_dir.path().join("log"), 24 << 20));
    let mut setup = ClusterOptions::workers(2).with_slow_workers().with_coordinator_arguments(&["--checkpoint-every", "50ms"]);
    setup.state_disk = Some((Arc::clone(&disk), temp_dir.path().join("log")));
    let mut cluster = TestCluster::start(&config.program, setup);
    cluster.declare_fault(InjectedFault::NodeLoss);
    cluster.allow_warnings(&[DiagnosticCode::RaftWriteFailed, DiagnosticCode::ServerFailed]);
    workload.write(cluster.folder());
    let job = cluster.submit_and_train(2, workload.late_step());
    disk.fill();
    // The log file may have room for a few more entries, so keep submitting jobs until it must grow.
    let status = cluster.wait_until("the coordinator to notice that its disk is full", |cluster| {
        let mut submit: Command = cluster.command(&["submit", "job.yaml", "--deadline", "1s", "--quiet", "-o", "json"]);
        let mut client = submit.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let began = Instant::now();
        while client.try_wait().unwrap().is_none() {
            if cluster.coordinator().exit_status().is_some() || began.elapsed() > Duration::from_secs(10) {
                // The client may already have exited.
                let _ = client.kill();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        cluster.coordinator().exit_status()
    });
    assert_eq!(status.code(), Some(70), "the coordinator exited with {status}:\n{}", cluster.logs());
    assert!(job.end_message().is_none(), "the job ended before the disk was full");
    let crashed_at_step = job.step();
    let log = cluster.log();
    let error_line = log.lines().rev().find(|line| line.contains("No space left") || line.contains("full"));
    let error_line =
        error_line.unwrap_or_else(|| panic!("no log line reports that the disk is full:\n{}", cluster.logs())).to_owned();
    disk.free();
    cluster.release_hold();
    let began = Instant::now();
    cluster.start_coordinator();
    let job_status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &job_status, &baseline);
    cluster.finish();
    vec![
        format!("exit 70 at step {crashed_at_step}: {error_line}"),
        format!("after space was freed, the job ended {:.1} s after the restart", began.elapsed().as_secs_f64()),
    ]
}

/// Row 15: the coordinator crashes between uploading a checkpoint and committing its pointer, and just after the
/// commit.
pub fn crash_during_checkpoint(config: &ScenarioConfig) -> ScenarioMeasurements {
    let workload = TrainingWorkload { iterations: config.pick(40, 1000), wide: true, ..TrainingWorkload::default() };
    let baseline = workload.baseline(config);
    let setup = ClusterOptions::workers(2)
        .with_slow_workers()
        .with_coordinator_arguments(&["--checkpoint-every", config.pick("1ms", "5s")]);
    let mut cluster = TestCluster::start(&config.program, setup);
    workload.write(cluster.folder());
    let mut measurements = ScenarioMeasurements::new();
    let mut job = None;
    for point in ["after-checkpoint-object", "before-pointer", "after-pointer"] {
        cluster.kill_coordinator();
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", &format!("{point}#3"))]);
        let job = job.get_or_insert_with(|| cluster.submit("job.yaml", &[]));
        cluster.wait_until(&format!("a crash at {point}"), |cluster| {
            if let Some(end) = job.end_message() {
                panic!("the job ended before a checkpoint was written: {end}\n{}", cluster.logs());
            }
            cluster.coordinator().exit_status()
        });
        assert!(cluster.log().contains(point), "the coordinator exited before the crash point {point}:\n{}", cluster.logs());
        measurements
            .push(format!("crashed at {point} during the third checkpoint since the restart, after about {} steps", job.step()));
    }
    cluster.start_coordinator();
    let job = job.expect("submitted before the first crash");
    let status = cluster.wait_end(&job);
    assert_matches_baseline(&cluster, &status, &baseline);
    let remaining = list_checkpoints(&cluster, &job);
    assert!(remaining.is_empty(), "checkpoints remain after the job ended: {remaining:?}");
    cluster.finish();
    measurements
}

/// Lists the checkpoint objects in the job's directory of the store.
fn list_checkpoints(cluster: &TestCluster, job: &FollowedJob) -> Vec<String> {
    let directory = cluster.folder().join("store/jobs").join(&job.id).join("checkpoints");
    let entries = std::fs::read_dir(directory).into_iter().flatten();
    entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect()
}
