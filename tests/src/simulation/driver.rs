//! Simulated job drivers. A driver takes a job through its phases, journals the result of each, and ends the job
//! exactly once.
//!
//! It mirrors the coordinator's `driver` module. Each `await` there is a [`DriverState`] here. The publish phase
//! begins with a commit decision in the log, after which the job can no longer be stopped.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::{
    CheckpointLocation, ClusterLogEntry, FailKind, JobId, JobOutcome, LogEntryReply, SchedulerEvent, StageId,
};

use super::coverage::FailoverSituation;
use super::driver_state::{DriverState, PHASES, SimDriver};
use super::event_queue::Continuation;
use super::job::hash_results;
use super::messages::ClientResponse;
use super::mutation::SimMutation;
use super::problem::SimStageSpec;
use super::stage_state::{ResumePoint, SimAggregator};
use super::store::{StoreWrite, hash_content};
use super::world::SimWorld;

/// The number of stage numbers reserved for each phase.
const STAGES_PER_PHASE: u32 = 10_000;

impl SimWorld {
    pub fn start_driver(&mut self, job: JobId) {
        let now = self.clock();
        let Some(spec) = self.checker.reference.spec(&job).cloned() else {
            return self.report_violation("protocol", format!("{job} was started but never submitted"));
        };
        let is_committing = self.is_committing(&job);
        if is_committing {
            self.counts.record_situation(FailoverSituation::CommitResumed);
        }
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
            is_committing,
            deferred_stop: None,
        };
        leader.drivers.insert(job.clone(), driver);
        self.store_job_log(job.clone());
        self.propose(ClusterLogEntry::JobStarted { job: job.clone(), now }, Continuation::Driver { job, driver_id });
    }

    fn is_committing(&self, job: &JobId) -> bool {
        self.coordinators[self.node].durable.jobs.get(job).is_some_and(|record| record.is_committing())
    }

    /// Stops a driver and ends its job. It does nothing if the driver has just finished by itself, and is deferred
    /// while the driver completes a commit.
    pub fn stop_driver(&mut self, job: JobId, outcome: JobOutcome) {
        let Some(leader) = self.leader() else { return };
        if !leader.stoppable_jobs.remove(&job) {
            // The job was stopped in the queue. It still needs a driver if an earlier leader has decided its commit.
            return if self.is_committing(&job) { self.start_driver(job) } else { self.log_end(job, outcome) };
        }
        match leader.drivers.get_mut(&job).filter(|driver| driver.is_committing) {
            Some(driver) => {
                driver.deferred_stop = Some(outcome);
                self.counts.record_situation(FailoverSituation::StopDeferred);
            }
            None => self.abort_driver(job, outcome),
        }
    }

    fn abort_driver(&mut self, job: JobId, outcome: JobOutcome) {
        let Some(driver) = self.leader().and_then(|leader| leader.drivers.remove(&job)) else { return };
        if let Some(stage) = driver.stage {
            self.close_stage(&stage);
        }
        self.log_end(job, outcome);
    }

    /// Fails a job because of an internal error in the coordinator.
    fn fail_driver(&mut self, job: JobId, message: String) {
        self.abort_driver(job, JobOutcome::Failed { kind: FailKind::Internal, message, result: None });
    }

    fn driver(&mut self, job: &JobId, driver_id: u64) -> Option<&mut SimDriver> {
        self.coordinators[self.node].leader.as_mut()?.drivers.get_mut(job).filter(|driver| driver.id == driver_id)
    }

    /// Advances a driver after the operation that it was waiting for has finished.
    pub fn advance_driver(&mut self, job: &JobId, driver_id: u64, reply: Option<LogEntryReply>) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        if let Some(LogEntryReply::Rejected(reason)) = reply {
            return match driver.state {
                DriverState::Deciding => self.handle_decision_rejected(job, driver_id, &reason),
                _ => self.fail_driver(job.clone(), format!("the log rejected an entry: {reason}")),
            };
        }
        match driver.state {
            DriverState::Starting => {
                driver.state = DriverState::Loading;
                self.after_store_read(Continuation::Driver { job: job.clone(), driver_id });
            }
            DriverState::Loading => {
                self.load_journal(job, driver_id);
                self.enter_next_phase(job, driver_id);
            }
            DriverState::Replaying => self.handle_phase_replayed(job, driver_id),
            DriverState::Entering => self.handle_phase_entered(job, driver_id),
            DriverState::Staging => self.start_stage(job, driver_id),
            DriverState::InStage | DriverState::AwaitingStop => {}
            DriverState::Deciding => self.start_publishing(job, driver_id),
            DriverState::Claiming(version) => {
                driver.state = DriverState::Publishing(version);
                self.write_for_driver(job, driver_id, StoreWrite::CreateVersion { job: job.clone(), version });
            }
            // The version exists now. It belongs to this job if any leader created it for the job.
            DriverState::Publishing(version) => match self.store.versions.get(version) == Some(job) {
                true => self.store_document(job, driver_id, format!("version {version}")),
                false => self.claim_version(job, driver_id, version + 1),
            },
            DriverState::Storing => {
                driver.state = DriverState::Finishing;
                let (number, document) = (driver.phase, driver.document.clone());
                let entry = ClusterLogEntry::PhaseFinished { job: job.clone(), number, document, now: self.clock() };
                self.propose(entry, Continuation::Driver { job: job.clone(), driver_id });
            }
            DriverState::Finishing => {
                let hash = driver.document.clone();
                let document = self.store.documents.get(&hash).cloned();
                let Some(driver) = self.driver(job, driver_id) else { return };
                driver.finish_phase(document.unwrap_or_default());
                self.enter_next_phase(job, driver_id);
            }
        }
    }

    /// Loads the journal and the latest checkpoint. A checkpoint whose object is missing or corrupt is ignored.
    fn load_journal(&mut self, job: &JobId, driver_id: u64) {
        let Some(record) = self.coordinators[self.node].durable.jobs.get(job) else { return };
        let finished =
            record.phases.iter().filter_map(|(number, phase)| Some((*number, phase.finished.as_ref()?.document.clone())));
        let journal: BTreeMap<u32, String> = finished.collect();
        let mut checkpoint = None;
        if let Some(saved) = record.checkpoints.values().next_back() {
            let state = match &saved.state {
                CheckpointLocation::Inline(bytes) => Some(bytes.clone()),
                CheckpointLocation::Object { hash: name, .. } => self.store.read_checkpoint(job, name),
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
            return self.after_store_read(continuation);
        }
        driver.state = DriverState::Entering;
        let entry = ClusterLogEntry::PhaseEntered { job: job.clone(), phase: (*phase).to_owned(), number, now };
        self.propose(entry, continuation);
    }

    fn handle_phase_replayed(&mut self, job: &JobId, driver_id: u64) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        let hash = driver.journal.get(&driver.phase).cloned().unwrap_or_default();
        let Some(document) = self.store.documents.get(&hash).cloned() else {
            return self.report_violation("protocol", format!("{job} points to document {hash}, which is not in the store"));
        };
        if let Some(driver) = self.driver(job, driver_id) {
            driver.finish_phase(document);
        }
        self.enter_next_phase(job, driver_id);
    }

    fn handle_phase_entered(&mut self, job: &JobId, driver_id: u64) {
        let (now, mutation) = (self.clock(), self.mutation);
        let Some(driver) = self.driver(job, driver_id) else { return };
        if let Some(spec) = driver.stage_spec() {
            driver.state = DriverState::Staging;
            return self.write_for_driver(job, driver_id, StoreWrite::PutDocument(format!("{spec:?}")));
        }
        let (phase, problem) = (driver.phase, driver.spec.problem);
        match PHASES[phase as usize] {
            "publish" if mutation == Some(SimMutation::PublishWithoutDecision) => self.start_publishing(job, driver_id),
            "publish" => {
                (driver.state, driver.is_committing) = (DriverState::Deciding, true);
                let entry = ClusterLogEntry::CommitDecided { job: job.clone(), phase, document: None, now };
                self.propose(entry, Continuation::Driver { job: job.clone(), driver_id });
            }
            _ => self.store_document(job, driver_id, format!("problem {problem}")),
        }
    }

    /// Lets the stop command through after the job's cancellation has reached the log before its commit decision.
    fn handle_decision_rejected(&mut self, job: &JobId, driver_id: u64, reason: &str) {
        if !self.coordinators[self.node].durable.jobs.get(job).is_some_and(|record| record.cancel_requested) {
            return self.fail_driver(job.clone(), format!("the log rejected a commit: {reason}"));
        }
        self.counts.record_situation(FailoverSituation::DecisionRejected);
        let Some(driver) = self.driver(job, driver_id) else { return };
        (driver.state, driver.is_committing) = (DriverState::AwaitingStop, false);
        match driver.deferred_stop.take() {
            Some(outcome) => self.abort_driver(job.clone(), outcome),
            None => self.send_to_scheduler(SchedulerEvent::CancelRequested { job: job.clone() }, None),
        }
    }

    /// Starts with the version that an earlier leader claimed for the job, or else with the next free one.
    fn start_publishing(&mut self, job: &JobId, driver_id: u64) {
        let claim = self.store.claims.get(job).copied().filter(|_| self.mutation != Some(SimMutation::PublishTwice));
        self.claim_version(job, driver_id, claim.unwrap_or(self.store.versions.len()));
    }

    fn claim_version(&mut self, job: &JobId, driver_id: u64, version: usize) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        driver.state = DriverState::Claiming(version);
        self.write_for_driver(job, driver_id, StoreWrite::ClaimVersion { job: job.clone(), version });
    }

    fn store_document(&mut self, job: &JobId, driver_id: u64, document: String) {
        let Some(driver) = self.driver(job, driver_id) else { return };
        (driver.state, driver.document) = (DriverState::Storing, hash_content(document.as_bytes()));
        self.write_for_driver(job, driver_id, StoreWrite::PutDocument(document));
    }

    /// Changes the store, and then advances the driver.
    fn write_for_driver(&mut self, job: &JobId, driver_id: u64, write: StoreWrite) {
        self.write_store(write, Some(Continuation::Driver { job: job.clone(), driver_id }));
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
        if matches!(driver.stage_spec(), Some(SimStageSpec::Train(_))) {
            self.schedule_late_cancellation(job);
        }
        self.store_document(job, driver_id, result);
    }

    /// Stores the job's result after the last phase. From here on, the driver can no longer be stopped.
    fn finish_job(&mut self, job: &JobId, driver_id: u64) {
        let Some(driver) = self.leader().and_then(|leader| leader.drivers.remove(job)).filter(|driver| driver.id == driver_id)
        else {
            return;
        };
        let result = hash_results(&driver.results);
        let write = StoreWrite::PutDocument(result.clone());
        self.write_store(write, Some(Continuation::ResultStored { job: job.clone(), outcome: JobOutcome::Succeeded { result } }));
    }

    pub fn log_end(&mut self, job: JobId, outcome: JobOutcome) {
        if self.mutation == Some(SimMutation::CleanUpBeforeEnd) {
            self.write_store(StoreWrite::DeleteAllFiles { job: job.clone() }, None);
        }
        let entry = ClusterLogEntry::JobEnded { job: job.clone(), outcome: outcome.clone(), now: self.clock() };
        self.propose(entry, Continuation::Ended { job, outcome });
    }

    /// Cleans up after a job whose end is committed, and notifies the scheduler and the watching clients.
    pub fn handle_end_logged(&mut self, job: JobId, outcome: JobOutcome, reply: Option<LogEntryReply>) {
        if let Some(LogEntryReply::Rejected(reason)) = reply {
            return self.report_violation("protocol", format!("the end of {job} was rejected: {reason}"));
        }
        self.write_store(StoreWrite::DeleteAllFiles { job: job.clone() }, None);
        self.send_to_scheduler(SchedulerEvent::JobEnded { job: job.clone() }, None);
        self.notify_watchers(&job, &outcome);
    }

    pub fn notify_watchers(&mut self, job: &JobId, outcome: &JobOutcome) {
        let Some(leader) = self.leader() else { return };
        let watching: Vec<usize> =
            leader.watchers.iter().filter(|(watched_job, _)| watched_job == job).map(|(_, client)| *client).collect();
        for client in watching {
            let state = sheaf_cluster_scheduler::JobState::Ended(outcome.clone());
            self.send_response(client, 0, Some(job.clone()), ClientResponse::State(state));
        }
    }
}
