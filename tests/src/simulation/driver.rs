//! Simulated job drivers. A driver takes a job through its phases, journals the result of each, and ends the job
//! exactly once.
//!
//! It mirrors the coordinator's `driver` module. Each `await` there is a [`DriverState`] here.

use std::collections::BTreeMap;

use sheaf_cluster::{CheckpointLocation, ClusterLogEntry, JobId, JobOutcome, LogEntryReply, SchedulerEvent, StageId};

use super::aggregator::{ResumePoint, SimAggregator};
use super::clients::{ClientResponse, JobSpec};
use super::coordinator::Continuation;
use super::invariants::SimObservation;
use super::mutation::SimMutation;
use super::problem::SimStageSpec;
use super::rng::{FNV_OFFSET_BASIS, fnv};
use super::world::SimWorld;

/// The number of stage numbers reserved for each phase.
const STAGES_PER_PHASE: u32 = 10_000;
/// The names of the phases, in order.
const PHASES: [&str; 5] = ["plan", "prepare", "profile", "train", "publish"];

/// The operation that a driver is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DriverState {
    /// Committing `JobStarted` to the log.
    Starting,
    /// Reading the job specification and the checkpoint from the store.
    Loading,
    /// Reading the result of a phase that an earlier leader finished.
    Replaying,
    /// Committing `PhaseEntered` to the log.
    Entering,
    /// Writing the stage specification to the store.
    Staging,
    /// Running the stage.
    InStage,
    /// Writing the phase's result to the store.
    Storing,
    /// Committing `PhaseFinished` to the log.
    Finishing,
}

/// The state of one running job.
#[derive(Debug)]
pub(super) struct SimDriver {
    id: u64,
    spec: JobSpec,
    state: DriverState,
    phase: u32,
    journal: BTreeMap<u32, String>,
    checkpoint: Option<(u32, ResumePoint)>,
    /// The hash of the current phase's result document.
    document: String,
    stage: Option<StageId>,
    /// The results of the profile and train phases.
    results: Vec<String>,
}

impl SimDriver {
    fn stage_spec(&self) -> Option<SimStageSpec> {
        let number = self.spec.problem;
        match PHASES.get(self.phase as usize).copied() {
            Some("prepare") if self.spec.writes => Some(SimStageSpec::Write(number)),
            Some("prepare") => Some(SimStageSpec::Count(number)),
            Some("profile") => Some(SimStageSpec::Profile(number)),
            Some("train") => Some(SimStageSpec::Train(number)),
            _ => None,
        }
    }

    /// Records the result of the current phase and advances to the next one.
    fn finish_phase(&mut self, document: String) {
        if matches!(PHASES.get(self.phase as usize), Some(&"profile" | &"train")) {
            self.results.push(document);
        }
        self.phase += 1;
    }
}

/// Returns the result of a fault-free job on this problem.
pub(super) fn expected_result(problem: usize) -> String {
    let problem = super::problem::problem(problem);
    hash_results(&[problem.profile.result.clone(), problem.train.result.clone()])
}

fn hash_results(results: &[String]) -> String {
    format!("{:016x}", results.iter().fold(FNV_OFFSET_BASIS, |hash, product| fnv(hash, product.as_bytes())))
}

impl SimWorld {
    pub fn start_driver(&mut self, job: JobId) {
        let now = self.clock();
        let Some(spec) = self.checker.reference.spec(&job).cloned() else {
            return self.report_violation("protocol", format!("{job} was started but never submitted"));
        };
        let Some(leader) = self.leader() else { return };
        leader.last_driver_id += 1;
        let driver_id = leader.last_driver_id;
        leader.stoppable_jobs.insert(job.clone());
        let driver = SimDriver {
            id: driver_id,
            spec,
            state: DriverState::Starting,
            phase: 0,
            journal: BTreeMap::new(),
            checkpoint: None,
            document: String::new(),
            stage: None,
            results: Vec::new(),
        };
        leader.drivers.insert(job.clone(), driver);
        self.propose(ClusterLogEntry::JobStarted { job: job.clone(), now }, Continuation::Driver { job, driver_id });
    }

    /// Stops a driver and ends its job. It does nothing if the driver has just finished by itself.
    pub fn stop_driver(&mut self, job: JobId, outcome: JobOutcome) {
        let Some(leader) = self.leader() else { return };
        if !leader.stoppable_jobs.remove(&job) {
            return self.end_job(job, outcome);
        }
        if let Some(driver) = leader.drivers.remove(&job) {
            if let Some(stage) = driver.stage {
                self.close_stage(&stage);
            }
            self.end_job(job, outcome);
        }
    }

    fn driver(&mut self, job: &JobId, driver_id: u64) -> Option<&mut SimDriver> {
        self.coordinator.process.as_mut()?.drivers.get_mut(job).filter(|driver| driver.id == driver_id)
    }

    /// Advances a driver after the operation that it was waiting for has finished.
    pub fn advance_driver(&mut self, job: &JobId, driver_id: u64, reply: Option<LogEntryReply>) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        if let Some(LogEntryReply::Rejected(reason)) = reply {
            return self.fail_driver(job.clone(), format!("the log rejected an entry: {reason}"));
        }
        match driver.state {
            DriverState::Starting => {
                driver.state = DriverState::Loading;
                self.after_store(Continuation::Driver { job: job.clone(), driver_id });
            }
            DriverState::Loading => {
                self.load_journal(job, driver_id);
                self.enter_next_phase(job, driver_id);
            }
            DriverState::Replaying => self.handle_phase_replayed(job, driver_id),
            DriverState::Entering => self.handle_phase_entered(job, driver_id),
            DriverState::Staging => self.start_stage(job, driver_id),
            DriverState::InStage => {}
            DriverState::Storing => {
                driver.state = DriverState::Finishing;
                let (number, document) = (driver.phase, driver.document.clone());
                let entry = ClusterLogEntry::PhaseFinished { job: job.clone(), number, document, now: self.clock() };
                self.propose(entry, Continuation::Driver { job: job.clone(), driver_id });
            }
            DriverState::Finishing => {
                let hash = driver.document.clone();
                let document = self.store.get(&hash).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
                let Some(driver) = self.driver(job, driver_id) else { return };
                driver.finish_phase(document.unwrap_or_default());
                self.enter_next_phase(job, driver_id);
            }
        }
    }

    /// Loads the journal and the latest checkpoint. A checkpoint whose object is missing or corrupt is ignored.
    fn load_journal(&mut self, job: &JobId, driver_id: u64) {
        let Some(record) = self.coordinator.process.as_ref().and_then(|leader| leader.durable.jobs.get(job)) else { return };
        let finished =
            record.phases.iter().filter_map(|(number, phase)| Some((*number, phase.finished.as_ref()?.document.clone())));
        let journal: BTreeMap<u32, String> = finished.collect();
        let mut checkpoint = None;
        if let Some(saved) = record.checkpoints.values().next_back() {
            let state = match &saved.state {
                CheckpointLocation::Inline(bytes) => Some(bytes.clone()),
                CheckpointLocation::Object { hash, .. } => self.store.get(hash).map(|bytes| bytes.to_vec()),
            };
            match state {
                Some(state) => checkpoint = Some((saved.stage, ResumePoint { step: saved.step, state: Some(state) })),
                None => note!(self, "the checkpoint of {job} is corrupt: its phase restarts"),
            }
        }
        if checkpoint.is_some() {
            self.counts.resumed += 1;
        }
        if let Some(driver) = self.driver(job, driver_id) {
            (driver.journal, driver.checkpoint) = (journal, checkpoint);
        }
    }

    fn enter_next_phase(&mut self, job: &JobId, driver_id: u64) {
        let now = self.clock();
        let Some(driver) = self.driver(job, driver_id) else { return };
        let number = driver.phase;
        let Some(phase) = PHASES.get(number as usize) else { return self.finish_job(job, driver_id) };
        let continuation = Continuation::Driver { job: job.clone(), driver_id };
        if driver.journal.contains_key(&number) {
            driver.state = DriverState::Replaying;
            return self.after_store(continuation);
        }
        driver.state = DriverState::Entering;
        let entry = ClusterLogEntry::PhaseEntered { job: job.clone(), phase: (*phase).to_owned(), number, now };
        self.propose(entry, continuation);
    }

    fn handle_phase_replayed(&mut self, job: &JobId, driver_id: u64) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        let hash = driver.journal.get(&driver.phase).cloned().unwrap_or_default();
        let Some(bytes) = self.store.get(&hash) else {
            return self.report_violation("protocol", format!("{job} points to document {hash}, which is not in the store"));
        };
        let document = String::from_utf8_lossy(&bytes).into_owned();
        if let Some(driver) = self.driver(job, driver_id) {
            driver.finish_phase(document);
        }
        self.enter_next_phase(job, driver_id);
    }

    fn handle_phase_entered(&mut self, job: &JobId, driver_id: u64) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        if driver.stage_spec().is_some() {
            driver.state = DriverState::Staging;
            return self.after_store(Continuation::Driver { job: job.clone(), driver_id });
        }
        let (name, problem) = (PHASES[driver.phase as usize], driver.spec.problem);
        let document = match name {
            "publish" if self.mutation == Some(SimMutation::PublishTwice) => {
                self.store.versions.push(job.0.clone());
                format!("version {}", self.store.versions.len())
            }
            "publish" => format!("version {}", self.store.publish(&job.0)),
            _ => format!("problem {problem}"),
        };
        if name == "publish" {
            self.checker.observe(&SimObservation::Published { versions: &self.store.versions });
        }
        self.store_document(job, driver_id, document);
    }

    fn store_document(&mut self, job: &JobId, driver_id: u64, document: String) {
        let hash = self.store.put(document.into_bytes());
        let Some(driver) = self.driver(job, driver_id) else { return };
        (driver.state, driver.document) = (DriverState::Storing, hash);
        self.after_store(Continuation::Driver { job: job.clone(), driver_id });
    }

    fn start_stage(&mut self, job: &JobId, driver_id: u64) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        let Some(work) = driver.stage_spec() else { return };
        let number = driver.phase * STAGES_PER_PHASE;
        let resume = driver.checkpoint.take_if(|(stage, _)| *stage == number).map(|(_, resume)| resume);
        let stage = StageId { job: job.clone(), number };
        driver.state = DriverState::InStage;
        driver.stage = Some(stage.clone());
        match SimAggregator::new(work, resume.unwrap_or_default()) {
            Ok(aggregator) => self.open_stage(stage, work, aggregator, driver_id, matches!(work, SimStageSpec::Train(_))),
            Err(error) => self.fail_driver(job.clone(), error.to_string()),
        }
    }

    /// Stores the result of a finished stage.
    pub fn handle_stage_result(&mut self, job: &JobId, driver_id: u64, result: String) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        driver.stage = None;
        self.store_document(job, driver_id, result);
    }

    /// Stores the job's result after the last phase. From here on, the driver can no longer be stopped.
    fn finish_job(&mut self, job: &JobId, driver_id: u64) {
        let Some(driver) = self.leader().and_then(|leader| leader.drivers.remove(job)).filter(|driver| driver.id == driver_id)
        else {
            return;
        };
        let result = hash_results(&driver.results);
        self.store.put(result.clone().into_bytes());
        self.after_store(Continuation::ResultStored { job: job.clone(), outcome: JobOutcome::Succeeded { result } });
    }

    fn end_job(&mut self, job: JobId, outcome: JobOutcome) {
        self.log_end(job, outcome);
    }

    pub fn log_end(&mut self, job: JobId, outcome: JobOutcome) {
        let entry = ClusterLogEntry::JobEnded { job: job.clone(), outcome: outcome.clone(), now: self.clock() };
        self.propose(entry, Continuation::Ended { job, outcome });
    }

    /// Notifies the scheduler and the watching clients after the end of a job has been committed.
    pub fn handle_end_logged(&mut self, job: JobId, outcome: JobOutcome, reply: Option<LogEntryReply>) {
        if let Some(LogEntryReply::Rejected(reason)) = reply {
            return self.report_violation("protocol", format!("the end of {job} was rejected: {reason}"));
        }
        self.send_to_scheduler(SchedulerEvent::JobEnded { job: job.clone() }, None);
        self.notify_watchers(&job, &outcome);
    }

    pub fn notify_watchers(&mut self, job: &JobId, outcome: &JobOutcome) {
        let Some(leader) = self.leader() else { return };
        let watching: Vec<usize> =
            leader.watchers.iter().filter(|(watched_job, _)| watched_job == job).map(|(_, client)| *client).collect();
        for client in watching {
            let state = sheaf_cluster::JobState::Ended(outcome.clone());
            self.send_response(client, 0, Some(job.clone()), ClientResponse::State(state));
        }
    }
}
