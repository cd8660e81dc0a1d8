//! Job drivers: one asynchronous task per running job, which takes the job through its phases.
//!
//! The result of each phase is journaled, so that a new leader resumes after the last finished phase.

pub mod account;
pub mod checkpoint;
mod checks;
mod decide;
mod ending;
mod existing;
mod explain;
mod folder;
mod folds;
mod held_out;
mod journal;
mod lane;
mod leaks;
mod limits;
mod measuring;
mod monitor;
mod phases;
mod predict;
mod profile;
mod promote;
mod run;
mod scrutiny;
mod split;
mod stages;
mod tune;

pub use ending::sweep;
pub use existing::evaluated;
pub use folder::chunks;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_cluster::Event;
use sheaf_cluster::durable::{CheckpointRecord, Entry};
use sheaf_cluster::id::{JobId, Stage};
use sheaf_cluster::stage::StagePlan;
use sheaf_proto::v1::{self, watch_job_response::Event as Watch};
use sheaf_records::fault::Fault;
use sheaf_records::job_result::JobResult;
use sheaf_records::needs::{RUNNING, Running};
use sheaf_records::order::{ModelId, Order};
use sheaf_records::work::{Work, WorkWriter};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tracing::{Instrument as _, error_span, info, warn};

use crate::account::Account;
use crate::context::{Context, Spec, now};
use crate::crash;
use crate::event_loop::{DriverOrder, Ended, Input, Opening, Stop};
use crate::host::{Host, Resume};

use self::checkpoint::{Due, Keeper, Position};
use self::folder::StagedOutput;
use self::journal::{Journal, Journalled};

/// The number of stage numbers reserved for each phase.
const STAGES_PER_PHASE: u32 = 10_000;

/// Starts and stops drivers as the event loop commands, until the event loop ends.
///
/// Dropping this future aborts all drivers. Their jobs resume from the log at the next start.
pub async fn supervise(context: Context, mut orders: mpsc::UnboundedReceiver<DriverOrder>) {
    let mut drivers = JoinSet::new();
    let mut stops: BTreeMap<JobId, oneshot::Sender<Stop>> = BTreeMap::new();
    loop {
        let order = tokio::select! {
            order = orders.recv() => order,
            Some(_) = drivers.join_next() => continue,
        };
        match order {
            None => return,
            Some(DriverOrder::Start(job)) => {
                let (stop, stopped) = oneshot::channel();
                stops.insert(job.clone(), stop);
                let span = error_span!("job", %job, phase = tracing::field::Empty);
                drivers.spawn(drive(context.clone(), job, stopped).instrument(span).boxed());
            }
            Some(DriverOrder::Stop(job, why)) => match stops.remove(&job) {
                // A driver that has just finished no longer receives the signal, which is harmless.
                Some(stop) => drop(stop.send(why)),
                None => ending::end(&context, &job, Err(why)).await,
            },
        }
    }
}

async fn drive(context: Context, job: JobId, stopped: oneshot::Receiver<Stop>) {
    let staged = StagedOutput::default();
    let result = tokio::select! {
        result = AssertUnwindSafe(Driver::run(context.clone(), job.clone(), staged.clone())).catch_unwind() => {
            result.unwrap_or_else(|_| Err(Fault::internal("the job's driver panicked"))).map_err(Stop::Fail)
        }
        Ok(why) = stopped => Err(why),
    };
    staged.discard().await;
    ending::end(&context, &job, result).await;
}

/// The output of a driver that completed its phases.
pub struct Finish {
    /// The JSON result of the job.
    pub result: JobResult,
    /// The message of a violated threshold or failed check. If present, the job fails but still has a result.
    pub broken: Option<String>,
}

/// The rows that a driver is working on. A job may plan and prepare several datasets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// The job's own rows.
    Job,
    /// The rows of another table that a group of checks reads, identified by the group number.
    Check(u32),
    /// The rows that are scored after all other phases have succeeded.
    Prediction,
    /// The monitored rows that have labels.
    Labels,
}

/// The state of one running job.
struct Driver {
    context: Context,
    job: JobId,
    now_ns: i64,
    /// The fingerprint of the data that the request was validated against.
    data: String,
    /// The fingerprint of the rows that the `predict` section scores.
    scored: Option<String>,
    /// The model that training continues from.
    earlier: Option<ModelId>,
    /// The trigger that submitted the job, and the reason why it fired.
    cause: Option<String>,
    /// The rows that the driver is currently working on.
    part: Part,
    /// The phases that a previous leader logged.
    journal: Journal,
    /// The latest checkpoints written by a previous leader, by stage number.
    checkpoints: BTreeMap<u32, CheckpointRecord>,
    phase: u32,
    stage: u32,
    open_phase: Option<OpenPhase>,
    /// The duration of each finished phase, in seconds.
    seconds: Vec<(String, f64)>,
    /// The stage timings, each with the name of its phase.
    accounts: Vec<(String, Account)>,
    warnings: Vec<String>,
    /// The output that workers are writing.
    staged: StagedOutput,
    work_writer: WorkWriter,
}

/// The phase that is currently running.
struct OpenPhase {
    name: String,
    began: Instant,
    /// The seconds that elapsed between a previous leader entering the phase and `began`.
    before_s: f64,
    /// The numbers of warnings and stage timings that existed before the phase started.
    warnings: usize,
    accounts: usize,
}

impl OpenPhase {
    fn seconds(&self) -> f64 {
        self.before_s + self.began.elapsed().as_secs_f64()
    }
}

impl Driver {
    async fn run(context: Context, job: JobId, staged: StagedOutput) -> Result<Finish, Fault> {
        let wanted = job.clone();
        let record = context.read(move |jobs| jobs.0.jobs.get(&wanted).cloned()).await?;
        let record = record.ok_or_else(|| Fault::internal(format!("job {job} not found in the log")))?;
        let spec: Spec = context.documents.get(&record.spec).await?;
        context.registry.shelf().create(&format!("jobs/{job}/{RUNNING}"), &Running { durable: context.is_durable }).await?;
        context.propose(Entry::JobStarted { job: job.clone(), now: now() }).await?;
        let mut driver = Driver {
            context,
            job,
            now_ns: spec.now_ns,
            data: spec.data,
            scored: spec.scored,
            earlier: spec.earlier,
            cause: spec.cause,
            part: Part::Job,
            journal: Journal::new(record.phases),
            checkpoints: record.checkpoints,
            phase: 0,
            stage: 0,
            open_phase: None,
            seconds: Vec::new(),
            accounts: Vec::new(),
            warnings: Vec::new(),
            staged,
            work_writer: WorkWriter::default(),
        };
        if record.started.is_some() {
            let finished = driver.journal.finished();
            driver.log("info", None, format!("the coordinator was restarted; resuming the job after {finished} finished phases"));
        }
        match (spec.order, spec.existing) {
            (Order::Run { .. }, Some(existing)) => existing::run(&mut driver, &existing).await,
            (Order::Run { job }, None) => run::run(&mut driver, &job).await,
            (Order::Predict(order), _) => predict::run(&mut driver, &order).await,
        }
    }

    /// Returns the directory for materialized shards, relative to the store root.
    fn area(&self) -> String {
        let area = format!("jobs/{}/prepared", self.job);
        match self.part {
            Part::Job => area,
            Part::Check(number) => format!("{area}/checked-{number}"),
            Part::Prediction => format!("{area}/scored"),
            Part::Labels => format!("{area}/labelled"),
        }
    }

    /// Sends an event to the job's feed.
    fn show(&self, event: Watch) {
        self.context.feeds.of(&self.job).send(event);
    }

    /// Writes a line to the process log and to the job log.
    fn log(&self, level: &str, step: Option<u64>, text: String) {
        let phase = self.open_phase.as_ref().map_or_else(String::new, |open| open.name.clone());
        match level {
            "warn" => warn!(job = %self.job, phase, step, "{text}"),
            _ => info!(job = %self.job, phase, step, "{text}"),
        }
        self.show(Watch::Log(v1::LogLine { level: level.to_owned(), phase, step, text, ..Default::default() }));
    }

    /// Adds a warning to the result and sends it to watchers. Duplicates are ignored.
    fn warn(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.warnings.contains(&text) {
            self.show(Watch::Note(v1::Note { text: format!("warning: {text}") }));
            self.warnings.push(text);
        }
    }

    /// Starts a phase. If a previous leader already finished it, returns its journaled result and moves on to the next
    /// phase.
    async fn enter<T: DeserializeOwned>(&mut self, phase: &str, detail: &str) -> Result<Option<T>, Fault> {
        let phase = match self.part {
            Part::Prediction if phase != "score" => &format!("{phase} predictions"),
            Part::Labels => &format!("{phase} labels"),
            Part::Check(_) => &format!("{phase} for checks"),
            _ => phase,
        };
        let before_s = self.journal.entered(self.phase).map_or(0.0, |entered| now().since(entered).0 as f64 / 1e3);
        let (name, began) = (phase.to_owned(), Instant::now());
        let (warnings, accounts) = (self.warnings.len(), self.accounts.len());
        self.open_phase = Some(OpenPhase { name, began, before_s, warnings, accounts });
        tracing::Span::current().record("phase", phase);
        info!(detail, "phase started");
        self.show(Watch::PhaseStarted(v1::PhaseStarted { phase: phase.to_owned(), detail: detail.to_owned() }));
        if let Some(document) = self.journal.document(self.phase) {
            let Journalled { value, warnings, accounts, seconds } = self.context.documents.get(document).await?;
            warnings.into_iter().for_each(|warning: String| self.warn(warning));
            self.accounts.extend(accounts);
            self.leave(seconds);
            return Ok(Some(value));
        }
        let entry = Entry::PhaseEntered { job: self.job.clone(), phase: phase.to_owned(), number: self.phase, now: now() };
        self.context.propose(entry).await?;
        Ok(None)
    }

    /// Journals the result of the current phase, together with the warnings and timings that it produced.
    async fn finish<T: Serialize>(&mut self, value: &T) -> Result<(), Fault> {
        let open = self.open_phase.as_ref().ok_or_else(|| Fault::internal("a phase was finished that was not entered"))?;
        let seconds = open.seconds();
        let (warnings, accounts) = (self.warnings[open.warnings..].to_vec(), self.accounts[open.accounts..].to_vec());
        let document = self.context.documents.put(&Journalled { value, warnings, accounts, seconds }).await?;
        let entry = Entry::PhaseFinished { job: self.job.clone(), number: self.phase, document, now: now() };
        self.context.propose(entry).await?;
        crash::point("after-journal");
        self.leave(seconds);
        Ok(())
    }

    fn leave(&mut self, seconds: f64) {
        self.phase += 1;
        // Each phase has its own range of stage numbers, so that a resumed job assigns the same numbers.
        self.stage = self.phase * STAGES_PER_PHASE;
        if let Some(open) = self.open_phase.take() {
            info!(seconds, "phase finished");
            self.show(Watch::PhaseFinished(v1::PhaseFinished { phase: open.name.clone(), seconds }));
            self.seconds.push((open.name, seconds));
        }
    }

    /// Loads the checkpoint of a stage and returns it with its log record. Without a usable checkpoint, the stage
    /// starts from the beginning.
    async fn resume(&self, stage: &Stage) -> (Resume, Option<CheckpointRecord>) {
        let Some(record) = self.checkpoints.get(&stage.number).cloned() else { return Default::default() };
        match checkpoint::load(&self.context, &self.job, &record).await {
            Ok(resume) => {
                self.log("info", Some(resume.step), format!("resuming from the checkpoint before step {}", resume.step));
                (resume, Some(record))
            }
            Err(why) => {
                let step = record.step;
                self.log("warn", None, format!("the checkpoint before step {step} cannot be used, so training restarts from the beginning: {why}"));
                (Resume::default(), None)
            }
        }
    }

    /// Runs the next stage to completion and records its timings.
    async fn stage(&mut self, plan: StagePlan, work: Work, checkpoints: bool) -> Result<Ended, Fault> {
        let number = self.stage;
        self.stage += 1;
        let ended = self.run_stage(number, plan, work, checkpoints, false).await?;
        self.accounts.push((self.phase_name(), ended.account.clone()));
        Ok(ended)
    }

    fn phase_name(&self) -> String {
        self.open_phase.as_ref().map_or_else(String::new, |open| open.name.clone())
    }

    /// Runs the stage with the given number to completion. `is_concurrent` marks a stage that may overlap with others
    /// of its phase.
    async fn run_stage(&self, number: u32, plan: StagePlan, work: Work, checkpoints: bool, beside: bool) -> Result<Ended, Fault> {
        let phase = self.phase_name();
        let stage = Stage { job: self.job.clone(), number };
        let (resume, record) = if checkpoints { self.resume(&stage).await } else { Default::default() };
        let due = checkpoints.then(|| Arc::new(Due::new(self.context.checkpoint_every)));
        let keeper = Keeper::new(self.context.clone(), stage.clone(), due.clone(), record.as_ref());
        let (step, reports) = (resume.step, resume.reports.clone());
        let (position, positions) = watch::channel(Position { step, reports, snapshot: None });
        let document = self.work_writer.put(&self.context.documents, &work).await?;
        let (reply, ended) = oneshot::channel();
        let host = Host::start(stage.clone(), &work, plan.shards, resume, due, &self.context)?;
        let position = checkpoints.then_some(position);
        let opening = Opening {
            stage: stage.clone(),
            phase: phase.clone(),
            beside,
            plan: plan.of_phase(&phase),
            work: document,
            subject: Arc::new(work),
            host,
            position,
            reply,
        };
        self.context.events.send(Input::OpenStage(Box::new(opening)));
        let _guard = CloseOnDrop { context: self.context.clone(), stage: stage.clone() };
        tokio::select! {
            ended = ended => match ended {
                Ok(ended) => ended,
                // The reply is dropped only if the event loop has ended. The process is then exiting, and the job
                // resumes after the restart.
                Err(_) => std::future::pending().await,
            },
            fault = keeper.keep(positions) => Err(fault),
        }
    }
}

/// Closes a stage when its driver is stopped. Closing a stage that has already ended has no effect.
struct CloseOnDrop {
    context: Context,
    stage: Stage,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.context.events.send(Input::Event(Event::StageClosed { stage: self.stage.clone() }));
    }
}
