//! Job drivers: one asynchronous task per running job, which takes the job through its phases.
//!
//! A phase, such as prepare, train or evaluate, runs one or more stages on the workers. The result of each phase is
//! journaled in the Raft log, so that a new leader resumes after the last finished phase. When a leader's term ends,
//! its drivers stop without recording or removing anything.

mod calibration;
mod carried_tables;
pub mod checkpoint;
mod checks;
mod commit_decision;
mod completion;
mod effects;
mod evaluation;
mod evaluation_requests;
mod existing_model;
mod explain;
mod extract;
mod fit_quality;
mod fitting;
mod folds;
mod forecast;
mod forecast_backtest;
mod forecast_series;
mod forecast_summary;
mod holdout;
mod inherited_training;
mod inner_holdout;
mod job_report;
mod job_rows;
mod job_stages;
mod journal;
mod leakage;
mod model_analysis;
mod monitor;
mod outage;
mod phases;
mod predict;
mod prediction_intervals;
mod profile;
mod promote;
mod publish;
mod repetition;
mod run;
mod script;
mod split;
pub mod stage_aggregator;
mod stage_runner;
mod supervisor;
mod table_change;
mod threshold_search;
mod thresholds;
pub mod timing_report;
mod training;
mod tune;
mod user_code;
mod write_output;
mod write_section;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_scheduler::id::{JobId, StageId};
use sheaf_cluster_scheduler::replicated_state::{CheckpointRecord, ClusterLogEntry, CommitDecision, JobRecord};
use sheaf_cluster_scheduler::stage::StagePlan;
use sheaf_cluster_scheduler::{SchedulerEvent, ShareClaim};
use sheaf_data_features::fitted::blobs::BlobLocations;
use sheaf_data_features::pipeline::artifact::PythonProvenance;
use sheaf_data_features::stage_spec::{StageSpecWriter, StageSpecification};
use sheaf_data_storage::gc_roots::{RUNNING_FILE, RunningMarker};
use sheaf_data_storage::process_identity::ProcessIdentity;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_job_spec::Job;
use sheaf_model_registry::job_result::{DatabaseExtract, JobResult};
use sheaf_model_registry::models::ModelId;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use tokio::sync::{oneshot, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::checkpoint::CheckpointWriter;
use self::commit_decision::StopGate;
use self::effects::JobEffects;
use self::journal::{JournaledPhase, PhaseJournal};
use self::outage::OutageWatch;
use crate::catalog::shared::SharedRead;
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::event_loop::{FinishedStage, LoopInput, StageLaunch};
use crate::jobs::kept_training;
use crate::stages::stage_progress::{CheckpointSchedule, StagePosition};
use crate::stages::stage_timings::StageTimings;
use crate::{crash, tenancy};
pub use completion::clean_up_ended_jobs;
use stage_aggregator::{ResumePoint, start_aggregator};
pub use supervisor::{queue_job, supervise};
pub use write_output::plan_chunks;

/// The number of stage numbers reserved for each phase.
const STAGES_PER_PHASE: u32 = 10_000;

/// The output of a driver that completed its phases.
pub struct DriverOutput {
    /// The JSON result of the job.
    pub result: JobResult,
    /// The message of a violated threshold or failed check. If present, the job fails but still has a result.
    pub violation: Option<String>,
}

/// The rows that a driver is working on. A job may plan and prepare several datasets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DatasetRole {
    /// The job's own rows.
    Job,
    /// The rows of another table that a group of checks reads, identified by the group number.
    Check(u32),
    /// The result of a query that enforces `max_error_fraction`, identified by the phase number.
    ErrorLimit(u32),
    /// The rows that are scored after all other phases have succeeded.
    Prediction,
    /// The monitored rows that have labels.
    Labels,
    /// The gaps between the rows of a forecast's series.
    Gaps,
    /// A forecast's holidays.
    Holidays,
    /// The comparison of its series with its calendar, identified by the phase number.
    Survey(u32),
    /// The examples that a forecast derives from its series.
    Examples,
    /// The source of a `MERGE`.
    MergeSource,
    /// The ranges of its keys, or a sample of those by which `OPTIMIZE` sorts.
    KeyRanges,
    /// The list of the files in which a statement changes rows.
    AffectedFiles,
    /// A further table of a script, identified by its position in `script.tables`.
    ScriptTable(u32),
}

/// The state of one running job.
struct JobDriver {
    context: CoordinatorContext,
    job: JobId,
    /// The first job in the chain of retries, if this is a retry.
    first_job: Option<String>,
    /// The job that this one retries.
    retry_of: Option<String>,
    /// The code and the packages with which the job trains.
    python: Option<PythonProvenance>,
    /// The tables that the job changes.
    table_outputs: Vec<crate::catalog::outputs::TableOutput>,
    /// Whether an earlier driver or job may have done some of the work, even if the journal does not show it.
    may_be_repeated: bool,
    /// The job's namespace, whether or not it has been created.
    namespace: String,
    /// The job's claim to a share of the workers.
    claim: ShareClaim,
    /// The user to whom the audit log attributes the job's actions.
    submitted_by: Option<String>,
    /// The value of `now()` in this job, in nanoseconds since the Unix epoch.
    now_ns: i64,
    /// The fingerprint of the data that the request was validated against.
    data_fingerprint: String,
    /// The fingerprint of the rows that the `predict` section scores.
    scoring_fingerprint: Option<String>,
    /// The rows that were read from databases.
    extracts: Vec<DatabaseExtract>,
    /// The model that training continues from.
    warm_start_model: Option<ModelId>,
    /// The model of a job that trains none.
    existing_model: Option<ModelId>,
    /// The trigger that submitted the job, and the reason why it fired.
    cause: Option<String>,
    /// The rows that the driver is currently working on.
    dataset_role: DatasetRole,
    repetition: repetition::Repetition,
    /// The phases that a previous leader logged.
    journal: PhaseJournal,
    /// The latest checkpoints written by a previous leader, by stage number.
    checkpoints: BTreeMap<u32, CheckpointRecord>,
    /// The latest commit decision of a previous leader.
    commit_decision: Option<CommitDecision>,
    stop_gate: StopGate,
    /// The number of the current phase.
    phase_number: u32,
    /// The number of the next stage.
    next_stage_number: u32,
    open_phase: Option<OpenPhase>,
    /// The duration of each finished phase, in seconds.
    phase_seconds: Vec<(String, f64)>,
    /// The stage timings, each with the name of its phase.
    timings: Vec<(String, StageTimings)>,
    warnings: Vec<String>,
    effects: JobEffects,
    spec_writer: StageSpecWriter,
    /// The scope of the job's Python calls as JSON, if it may make any.
    user_code_scope: Option<String>,
}

/// The phase that is currently running.
struct OpenPhase {
    name: String,
    started_at: Instant,
    /// The seconds that elapsed between a previous leader entering the phase and `started_at`.
    elapsed_before_s: f64,
    /// The numbers of warnings and stage timings that existed before the phase started.
    first_warning: usize,
    first_timing: usize,
}

impl OpenPhase {
    fn seconds(&self) -> f64 {
        self.elapsed_before_s + self.started_at.elapsed().as_secs_f64()
    }
}

/// Makes the scheduler fail a job when a grant that it uses is revoked.
async fn fail_on_revocation(context: CoordinatorContext, job: JobId, reads: Vec<SharedRead>) {
    let message = tenancy::wait_for_revocation(&context, &reads).await;
    context.events.send(LoopInput::Event(SchedulerEvent::LimitReached { job, message }));
}

impl JobDriver {
    /// Marks the job as running, and runs the phases for its kind of request.
    async fn run(
        mut context: CoordinatorContext,
        (job, record): (JobId, JobRecord),
        effects: JobEffects,
        stop_gate: StopGate,
        outages: &OutageWatch,
    ) -> Result<DriverOutput, ExecutionError> {
        let spec = tenancy::load_spec(&context, &record).await?;
        context.execution.stores.meter().begin().finish(spec.validation_requests);
        match Box::pin(tenancy::admit_shared_reads(&context, spec.request.job(), &spec.shared_reads)).await {
            Ok(admitted) => context = *admitted,
            // A commit that has been decided is completed even without its grants.
            Err(_) if record.is_committing() => {}
            Err(error) => return Err(error),
        }
        let watch =
            || AbortOnDropHandle::new(tokio::spawn(fail_on_revocation(context.clone(), job.clone(), spec.shared_reads.clone())));
        let _revocation = (!spec.shared_reads.is_empty()).then(watch);
        outages.add_request(&context, &spec.request);
        tenancy::recover_submission_record(&context, &job, &record, &spec).await?;
        // The permission may have been withdrawn while the job was queued.
        if spec.python_device.is_some() && record.started.is_none() {
            tenancy::check_python_permission(&context, "python").await?;
        }
        if record.started.is_none() {
            tenancy::check_budget(&context).await?;
        }
        let process = ProcessIdentity::current().filter(|_| !context.is_durable);
        let marker = RunningMarker { durable: context.is_durable, cluster: context.cluster_id.clone(), process };
        let marker_file = format!("jobs/{job}/{RUNNING_FILE}");
        let store = context.registry.json_store();
        // A job that was restored from a backup now belongs to this cluster.
        if !store.create(&marker_file, &marker).await?
            && store.read::<RunningMarker>(&marker_file).await?.is_none_or(|old| old.cluster != marker.cluster)
        {
            store.write(&marker_file, &marker).await?;
        }
        context.propose(ClusterLogEntry::JobStarted { job: job.clone(), now: now() }).await?;
        let requirement = user_code::select_pool(&mut context, &job, &record.namespace, &spec)?;
        let demand = spec.estimate.to_demand(spec.python_device.is_some());
        context.fleet.start_job(job.clone(), record.namespace.clone(), spec.origin.clone(), demand).await;
        let may_train = matches!(&spec.request, JobRequest::Run { job } if !job.only_writes());
        let journal = PhaseJournal::open(&context.documents, record.phases, record.commit_decision.as_ref(), may_train).await?;
        let first_phase = journal.first_phase;
        let claim = context.claim_share(&record.namespace, record.priority);
        context.queries = context.queries.with_claim(claim.clone());
        let mut driver = JobDriver {
            claim,
            may_be_repeated: spec.accepted_epoch != context.epoch || spec.first_job.is_some() || record.started.is_some(),
            context,
            job,
            first_job: spec.first_job,
            retry_of: spec.retry_of,
            python: None,
            table_outputs: spec.table_outputs,
            namespace: record.namespace,
            submitted_by: spec.submitted_by,
            now_ns: spec.now_ns,
            data_fingerprint: spec.data_fingerprint,
            scoring_fingerprint: spec.scoring_fingerprint,
            warm_start_model: spec.warm_start_model,
            existing_model: None,
            cause: spec.cause,
            extracts: Vec::new(),
            dataset_role: DatasetRole::Job,
            repetition: Default::default(),
            journal,
            checkpoints: record.checkpoints,
            commit_decision: record.commit_decision,
            stop_gate,
            phase_number: first_phase,
            next_stage_number: first_phase * STAGES_PER_PHASE,
            open_phase: None,
            phase_seconds: Vec::new(),
            timings: Vec::new(),
            warnings: Vec::new(),
            effects,
            spec_writer: StageSpecWriter::default(),
            user_code_scope: None,
        };
        if first_phase > 0 {
            let note = "the job was restarted from the beginning, because the cluster changed to another numeric version";
            driver.log(None, note.to_owned());
            driver.warn(note);
        } else if record.started.is_some() {
            let finished = driver.journal.count_finished();
            let cause =
                if record.term.0 == driver.context.epoch { "the store was unavailable" } else { "the coordinator was restarted" };
            driver.log(None, format!("{cause}; resuming the job after {finished} finished phases"));
        }
        let uses_python = requirement.python.is_some();
        if uses_python {
            let job: &Job = spec.existing.as_ref().map_or(spec.request.job(), |existing| &existing.job);
            let only_scores = spec.existing.is_some() || matches!(spec.request, JobRequest::Predict(_));
            user_code::enable(&mut driver, job, requirement, only_scores).await?;
        }
        Box::pin(extract::run(&mut driver, &spec.request, spec.existing.as_ref())).await?;
        let output = match (spec.request, spec.existing) {
            (JobRequest::Run { .. }, Some(existing)) => existing_model::run(&mut driver, &existing).await,
            (JobRequest::Run { job }, None) if job.script.is_some() => Box::pin(script::run(&mut driver, &job)).await,
            (JobRequest::Run { job }, None) => run::run(&mut driver, &job).await,
            (JobRequest::Predict(request), _) => predict::run(&mut driver, &request).await,
        }?;
        // After a violated check, a retry computes only the failed rows.
        if uses_python && (output.violation.is_none() || !driver.context.is_durable) {
            user_code::remove_results(&driver).await;
        }
        if driver.python.is_some() {
            Box::pin(inherited_training::remove_trainings(&driver)).await;
        }
        Ok(output)
    }

    /// Returns the location of the files that are removed when the job ends.
    fn temporary_directory(&self) -> String {
        sheaf_data_storage::documents::join(&self.context.store_root, &self.run_directory())
    }

    /// Returns that location relative to the store root. A restarted job must not find the files of its earlier run.
    fn run_directory(&self) -> String {
        match self.journal.first_phase {
            0 => format!("jobs/{}/prepared", self.job),
            phase => format!("jobs/{}/prepared/run-{phase}", self.job),
        }
    }

    /// Returns the location of the fragments of all outputs.
    fn fragment_directory(&self) -> String {
        format!("{}/fragments", self.temporary_directory())
    }

    /// Returns the directory for materialized shards, relative to the store root.
    fn prepared_directory(&self) -> String {
        let directory = match self.repetition.number {
            0 => self.run_directory(),
            number => format!("{}/repetition-{number}", self.run_directory()),
        };
        match self.dataset_role {
            DatasetRole::Job => directory,
            DatasetRole::Check(number) => format!("{directory}/checked-{number}"),
            DatasetRole::ErrorLimit(number) => format!("{directory}/error-limit-{number}"),
            DatasetRole::Prediction => format!("{directory}/scored"),
            DatasetRole::Gaps => format!("{directory}/gaps"),
            DatasetRole::Holidays => format!("{directory}/holidays"),
            DatasetRole::Survey(number) => format!("{directory}/survey-{number}"),
            DatasetRole::Examples => format!("{directory}/examples"),
            DatasetRole::MergeSource => format!("{directory}/source"),
            DatasetRole::KeyRanges => format!("{directory}/keys"),
            DatasetRole::AffectedFiles => format!("{directory}/affected"),
            DatasetRole::Labels => format!("{directory}/labelled"),
            DatasetRole::ScriptTable(number) => format!("{directory}/table-{number}"),
        }
    }

    /// Sends an event to the job's feed.
    fn emit(&self, event: WatchEvent) {
        self.context.feeds.for_job(&self.job).send(event);
    }

    /// Writes a line to the process log and to the job log.
    fn log(&self, step: Option<u64>, text: String) {
        self.log_with_code(None, step, text);
    }

    /// Like [`Self::log`]. A line with a code is a warning.
    fn log_with_code(&self, code: Option<DiagnosticCode>, step: Option<u64>, text: String) {
        let level = if code.is_some() { "warn" } else { "info" };
        let phase = self.open_phase.as_ref().map_or_else(String::new, |open| open.name.clone());
        match code {
            Some(code) => warn!(%code, job = %self.job, phase, step, "{text}"),
            None => info!(job = %self.job, phase, step, "{text}"),
        }
        self.emit(WatchEvent::Log(v1::LogLine { level: level.to_owned(), phase, step, text, ..Default::default() }));
    }

    /// Shows a message to watchers, and writes it to the job log.
    fn note(&self, text: String) {
        self.emit(WatchEvent::Note(v1::Note { text }));
    }

    /// Adds a warning to the result and sends it to watchers. Duplicates are ignored.
    fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.warnings.contains(&text) {
            self.emit(WatchEvent::Note(v1::Note { text: format!("warning: {text}") }));
            self.warnings.push(text);
        }
    }

    /// Starts a phase. If a previous leader already finished it, returns its journaled result and moves on to the next
    /// phase.
    async fn enter_phase<T: DeserializeOwned>(&mut self, phase: &str, detail: &str) -> Result<Option<T>, ExecutionError> {
        let Some(document) = self.start_phase(phase, detail).await? else { return Ok(None) };
        let JournaledPhase { value, warnings, timings, seconds, .. } = self.context.documents.get_record(&document).await?;
        // Restore the warnings and timings that the phase produced when it ran.
        for warning in warnings {
            self.warn(warning);
        }
        self.timings.extend(timings);
        self.leave_phase(seconds);
        Ok(Some(value))
    }

    /// Reports the start of a phase. Returns the reference to its journaled result if it has one, and otherwise logs its start.
    async fn start_phase(&mut self, phase: &str, detail: &str) -> Result<Option<String>, ExecutionError> {
        // Qualify the name when the phase works on other rows than the job's own.
        let phase = match self.dataset_role {
            DatasetRole::Prediction if phase != "score" => &format!("{phase} predictions"),
            DatasetRole::Gaps => "infer frequency",
            DatasetRole::Holidays => "read holidays",
            DatasetRole::Survey(_) => "check series",
            DatasetRole::Examples => &format!("{phase} examples"),
            DatasetRole::MergeSource => &format!("{phase} source"),
            DatasetRole::KeyRanges => "find keys",
            DatasetRole::AffectedFiles => "find files",
            DatasetRole::Labels => &format!("{phase} labels"),
            DatasetRole::ScriptTable(_) => &format!("{phase} table"),
            DatasetRole::Check(_) | DatasetRole::ErrorLimit(_) => &format!("{phase} for checks"),
            _ => phase,
        };
        let elapsed_before_s =
            self.journal.entered_at(self.phase_number).map_or(0.0, |entered| now().since(entered).0 as f64 / 1e3);
        let (name, started_at) = (phase.to_owned(), Instant::now());
        let (first_warning, timings) = (self.warnings.len(), self.timings.len());
        self.open_phase = Some(OpenPhase { name, started_at, elapsed_before_s, first_warning, first_timing: timings });
        tracing::Span::current().record("phase", phase);
        info!(detail, "phase started");
        self.emit(WatchEvent::PhaseStarted(v1::PhaseStarted { phase: phase.to_owned(), detail: detail.to_owned() }));
        if let Some(document) = self.journal.document(self.phase_number) {
            return Ok(Some(document.clone()));
        }
        // The job may be stopped again, unless this is the phase whose commit a previous leader has decided.
        if self.commit_decision.as_ref().is_none_or(|decision| decision.phase != self.phase_number) {
            self.stop_gate.open();
        }
        let entry = ClusterLogEntry::PhaseEntered {
            job: self.job.clone(),
            phase: phase.to_owned(),
            number: self.phase_number,
            now: now(),
        };
        self.context.propose(entry).await?;
        Ok(None)
    }

    /// Journals the result of the current phase, together with the warnings and timings that it produced.
    async fn finish_phase<T: Serialize>(&mut self, value: &T) -> Result<(), ExecutionError> {
        let open =
            self.open_phase.as_ref().ok_or_else(|| ExecutionError::internal("a phase was finished that was not entered"))?;
        let seconds = open.seconds();
        // The job of an embedded cluster never resumes, so nothing would read its journal.
        let mut document = String::new();
        if self.context.is_durable {
            let warnings = self.warnings[open.first_warning..].to_vec();
            let timings = self.timings[open.first_timing..].to_vec();
            let phase = JournaledPhase { value, run: self.journal.current_run(), warnings, timings, seconds };
            document = self.context.documents.put_unless_small(&phase).await?;
        }
        let entry = ClusterLogEntry::PhaseFinished { job: self.job.clone(), number: self.phase_number, document, now: now() };
        self.context.propose(entry).await?;
        crash::crash_point("after-journal");
        self.leave_phase(seconds);
        Ok(())
    }

    /// Closes the current phase, reports its duration, and advances to the next phase number.
    fn leave_phase(&mut self, seconds: f64) {
        self.phase_number += 1;
        // Each phase has its own range of stage numbers, so that a resumed job assigns the same numbers.
        self.next_stage_number = self.phase_number * STAGES_PER_PHASE;
        if let Some(open) = self.open_phase.take() {
            info!(seconds, "phase finished");
            self.emit(WatchEvent::PhaseFinished(v1::PhaseFinished { phase: open.name.clone(), seconds }));
            self.phase_seconds.push((open.name, seconds));
        }
    }

    /// Loads the checkpoint of a stage and returns it with its log record. Without a usable checkpoint, the stage
    /// starts from the beginning.
    async fn load_checkpoint(&self, stage: &StageId) -> (ResumePoint, Option<CheckpointRecord>) {
        let Some(record) = self.checkpoints.get(&stage.number).cloned() else { return Default::default() };
        match checkpoint::load(&self.context, &self.job, &record).await {
            Ok(resume) => {
                self.log(Some(resume.step), format!("resuming from the checkpoint before step {}", resume.step));
                (resume, Some(record))
            }
            Err(reason) => {
                let step = record.step;
                self.log_with_code(
                    Some(DiagnosticCode::RecordUnreadable),
                    None,
                    format!(
                        "the checkpoint before step {step} cannot be used, so training restarts from the beginning: {reason}"
                    ),
                );
                (ResumePoint::default(), None)
            }
        }
    }

    /// Runs the next stage to completion and records its timings.
    async fn run_next_stage(
        &mut self,
        plan: StagePlan,
        spec: StageSpecification,
        use_checkpoints: bool,
    ) -> Result<FinishedStage, ExecutionError> {
        let number = self.next_stage_number;
        self.next_stage_number += 1;
        let finished_stage = self.run_stage(number, plan, spec, use_checkpoints, /* is_concurrent */ false).await?;
        self.timings.push((self.phase_name(), finished_stage.timings.clone()));
        Ok(finished_stage)
    }

    fn phase_name(&self) -> String {
        self.open_phase.as_ref().map_or_else(String::new, |open| open.name.clone())
    }

    /// Runs the stage with the given number to completion. `is_concurrent` marks a stage that may overlap with others
    /// of its phase.
    async fn run_stage(
        &self,
        number: u32,
        mut plan: StagePlan,
        spec: StageSpecification,
        use_checkpoints: bool,
        is_concurrent: bool,
    ) -> Result<FinishedStage, ExecutionError> {
        // The scheduler does not run the stages of a job that it has stopped, so a stop command must get through.
        self.stop_gate.open();
        // Python code usually costs more than decoding a row group twice, so a lease may start at any shard.
        if self.user_code_scope.is_some() && plan.can_divide_units {
            plan.boundaries = (0..plan.shards).collect();
        }
        let phase = self.phase_name();
        let stage = StageId { job: self.job.clone(), number };
        let (mut resume, record) = if use_checkpoints { self.load_checkpoint(&stage).await } else { Default::default() };
        let key = inherited_training::compute_key(self, &spec)?;
        if let (Some(key), None) = (&key, &record) {
            resume = Box::pin(inherited_training::inherit(self, number, key)).await?;
        }
        let job_directory = match key {
            Some(_) => self.context.registry.json_store().location(&kept_training::training_directory(&self.job.0)),
            None => self.temporary_directory(),
        };
        let schedule = use_checkpoints.then(|| Arc::new(CheckpointSchedule::new(self.context.checkpoint_interval)));
        let checkpoint_writer =
            CheckpointWriter::new(self.context.clone(), stage.clone(), schedule.clone(), key, record.as_ref());
        let (step, reports) = (resume.step, resume.reports.clone());
        let (position, position_receiver) =
            watch::channel(StagePosition { step, earlier_reports: reports.len(), reports, snapshot: None });
        let store = self.context.store_root.clone();
        let blobs = BlobLocations { store, job_directory, stage: number, keeps_model: phase == kept_training::TRAIN_PHASE };
        let spec = spec.with_blob_locations(blobs);
        let held_spec = self.spec_writer.hold(&self.context.documents, &spec)?;
        let work = self.context.execution.stores.meter().begin();
        let (reply, stage_result) = oneshot::channel();
        let aggregator = start_aggregator(
            (stage.clone(), &phase),
            (&spec, &self.context.execution.stores),
            plan.shards,
            resume,
            schedule,
            self.context.merge_pool.clone(),
            self.context.events.clone(),
        )?;
        let position = use_checkpoints.then_some(position);
        let launch = StageLaunch {
            stage: stage.clone(),
            phase: phase.clone(),
            is_concurrent,
            plan: plan.with_phase(&phase),
            spec_hash: held_spec.spec.hash.clone(),
            user_code_scope: self.user_code_scope.clone(),
            claim: self.claim.clone(),
            spec: Arc::new(spec),
            aggregator: aggregator.clone(),
            position,
            reply,
        };
        self.context.events.send(LoopInput::OpenStage(Box::new(launch)));
        let _guard = CloseOnDrop { context: self.context.clone(), stage: stage.clone() };
        // Wait for the stage's result while writing its checkpoints. The writer returns only on failure.
        tokio::select! {
            stage_result = stage_result => match stage_result {
                Ok(stage_result) => stage_result.inspect(|stage| work.finish(stage.timings.count_store_requests())),
                // The reply is dropped only if the event loop has ended. The term is then over, and the job resumes
                // under the next leader.
                Err(_) => std::future::pending().await,
            },
            error = checkpoint_writer.run(position_receiver, aggregator) => Err(error),
        }
    }
}

/// Closes a stage when its driver is stopped. Closing a stage that has already ended has no effect.
struct CloseOnDrop {
    context: CoordinatorContext,
    stage: StageId,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.context.events.send(LoopInput::Event(SchedulerEvent::StageClosed { stage: self.stage.clone() }));
    }
}
