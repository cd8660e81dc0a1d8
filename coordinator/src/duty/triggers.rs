//! Triggers: submit a job exactly once for each event, and never skip an event silently.
//!
//! A single log entry advances the trigger's cursor and records the firing as due. The job is then submitted with an
//! idempotency key derived from the firing, so the submission can be retried. The next event is not processed until
//! that job has ended.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use sheaf_cluster::durable::{JobState, Outcome};
use sheaf_cluster::id::JobId;
use sheaf_job::Job;
use sheaf_job::file::is_registry_name;
use sheaf_records::alert::Alert;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::job_result::JobResult;
use sheaf_records::order::Order;
use sheaf_records::trigger::{Cause, Firing, FiringState, Standing, Template, Trigger};
use sheaf_records::{now_ns, written_time};
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::causes::{Cursor, Look, is_hidden};
use super::{DutyOptions, alerts, kept};
use crate::context::{Context, Spec};
use crate::crash;
use crate::service::jobs::{Gates, Ticket, submit};

/// The key prefix of triggers in the log.
const PREFIX: &str = "trigger/";
const MOST_TRIGGERS: usize = 1000;
/// The maximum number of state transitions per trigger and round: a job's end, a skipped event, a new event, and its
/// submission.
const STEPS: usize = 4;
/// The number of firings retained per trigger.
const FIRINGS: usize = 50;
const MESSAGE: usize = 500;

/// The state of a trigger, as stored in the log.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct State {
    /// A unique id that distinguishes the trigger from a removed one with the same name.
    id: String,
    /// The location of the job template, relative to the store root.
    template: String,
    /// The name of the jobs that the trigger submits.
    job_name: String,
    cursor: Cursor,
    standing: Standing,
}

/// Manages and evaluates the triggers of a coordinator.
pub struct Triggers {
    context: Context,
    options: DutyOptions,
    gates: Gates,
    /// Serializes changes to triggers, and holds the time at which stores were last polled.
    turn: Mutex<Option<Instant>>,
}

impl Triggers {
    /// Creates a manager for the triggers in the log.
    pub fn new(context: Context, options: DutyOptions) -> Self {
        Self { context, options, gates: Gates::default(), turn: Mutex::default() }
    }

    /// Returns the status of all triggers, sorted by name.
    pub async fn list(&self) -> Result<Vec<Standing>, Fault> {
        Ok(kept::all(&self.context, PREFIX).await?.into_values().map(|state: State| state.standing).collect())
    }

    /// Adds a trigger, or replaces the one with the same name.
    pub async fn put(&self, trigger: Trigger, template: &Template, by: String) -> Result<Standing, Fault> {
        let _turn = self.turn.lock().await;
        let mut others = kept::all::<State>(&self.context, PREFIX).await?;
        let old = others.remove(&trigger.name);
        let job = template.job(now_ns()).map_err(|why| Fault::new(Kind::Job, why))?;
        self.check_writes(&trigger, &job)?;
        let job_name = job.name;
        check(&trigger, &job_name, &others.into_values().collect::<Vec<_>>()).map_err(|why| Fault::new(Kind::Job, why))?;
        let id = old.as_ref().map_or_else(|| ulid::Ulid::new().to_string(), |old| old.id.clone());
        let cursor = match old.as_ref().filter(|old| old.standing.trigger.cause == trigger.cause) {
            Some(old) => old.cursor.clone(),
            None => self.look(&id, &trigger).begin().await?,
        };
        let file = format!("{}/job-{}.json", folder(&id), ulid::Ulid::new());
        self.context.registry.shelf().write(&file, template).await?;
        let firings = old.as_ref().map(|old| old.standing.firings.clone()).unwrap_or_default();
        let standing = Standing { trigger, by, next_ms: cursor.next_ms, trouble: None, firings };
        let state = State { id, template: file, job_name, cursor, standing };
        self.commit(old.as_ref(), &state, None).await?;
        Ok(state.standing)
    }

    /// Rejects a job that writes to the directory that its trigger watches, because it would retrigger itself.
    fn check_writes(&self, trigger: &Trigger, job: &Job) -> Result<(), Fault> {
        let Cause::Files { folder, .. } = &trigger.cause else { return Ok(()) };
        let whole = |place: &str| self.context.stores.canonical(place).map(|place| format!("{}/", place.trim_end_matches('/')));
        let written = job.predict.iter().map(|section| &section.to).chain(&job.write.prepared).chain(&job.write.features);
        for place in written.chain([&self.context.base]) {
            if whole(place)?.strip_prefix(&whole(folder)?).is_some_and(|below| !below.split('/').any(is_hidden)) {
                return Err(Fault::new(
                    Kind::Job,
                    format!("the job writes to {place}, inside the watched directory, and would trigger itself endlessly; watch a different directory"),
                ));
            }
        }
        Ok(())
    }

    /// Removes a trigger. Returns `false` if it does not exist.
    pub async fn remove(&self, name: &str) -> Result<bool, Fault> {
        let _turn = self.turn.lock().await;
        let Some(old) = kept::all::<State>(&self.context, PREFIX).await?.remove(name) else { return Ok(false) };
        kept::commit(&self.context, vec![(format!("{PREFIX}{name}"), None)]).await?;
        self.context.stores.delete_folder(&self.context.registry.shelf().location(&folder(&old.id))).await?;
        Ok(true)
    }

    /// Advances every trigger as far as currently possible.
    pub(super) async fn round(&self) -> Result<(), Fault> {
        let mut polled = self.turn.lock().await;
        let poll = polled.is_none_or(|at| at.elapsed() >= self.options.poll_every);
        *polled = poll.then(Instant::now).or(*polled);
        for (name, mut state) in kept::all::<State>(&self.context, PREFIX).await? {
            // Create the counters at zero, so that a Prometheus `rate` includes the first firing.
            ["started", "refused", "skipped"]
                .into_iter()
                .for_each(|outcome| drop(self.context.metrics.duty().firings.of([&name, outcome])));
            if state.standing.trouble.is_some() && !poll {
                continue;
            }
            for _ in 0..STEPS {
                let (next, alert) = self.step(&state, poll).await.unwrap_or_else(|fault| troubled(&state, &fault));
                if next == state {
                    break;
                }
                self.commit(Some(&state), &next, alert).await?;
                state = next;
            }
        }
        Ok(())
    }

    fn look<'a>(&'a self, id: &str, trigger: &'a Trigger) -> Look<'a> {
        Look { context: &self.context, trigger, folder: folder(id) }
    }

    /// Commits a trigger's new state with an optional alert, and deletes the files that only the old state referenced.
    async fn commit(&self, old: Option<&State>, new: &State, alert: Option<Alert>) -> Result<(), Fault> {
        let alert = alert.map(|alert| alerts::post(&self.options, &alert)).transpose()?.flatten();
        let state = kept::set(format!("{PREFIX}{}", new.standing.trigger.name), new)?;
        kept::commit(&self.context, alert.into_iter().chain([state]).collect()).await?;
        let files = |state: &State| state.cursor.files.iter().chain([&state.template]).cloned().collect::<Vec<_>>();
        for file in old.map(files).unwrap_or_default() {
            if !files(new).contains(&file) {
                self.context.registry.shelf().remove(&file).await?;
            }
        }
        Ok(())
    }

    /// Computes one state transition: submits a due firing, checks on a started one, or looks for a new event.
    async fn step(&self, state: &State, poll: bool) -> Result<(State, Option<Alert>), Fault> {
        let (mut next, trigger) = (state.clone(), &state.standing.trigger);
        let (firings, mut promoted) = (&mut next.standing.firings, None);
        match firings.last_mut() {
            Some(firing) if firing.state == FiringState::Due => self.start(state, firing).await?,
            Some(firing) if firing.state == FiringState::Started => promoted = self.follow(firing).await?,
            last => {
                let number = last.map_or(0, |last| last.number) + 1;
                firings.extend(self.look(&state.id, trigger).next(&mut next.cursor, poll).await?.map(|came| {
                    let state = if came.is_skipped { FiringState::Skipped } else { FiringState::Due };
                    Firing { number, now_ms: came.now_ms, cause: came.what, job: None, state, message: String::new() }
                }));
                firings.drain(..firings.len().saturating_sub(FIRINGS));
            }
        }
        let changed = firings.last_mut().filter(|firing| Some(&**firing) != state.standing.firings.last());
        let alert = changed.and_then(|firing| {
            firing.message = format!("{:.MESSAGE$}", firing.message);
            self.tell(state, firing, promoted)
        });
        (next.standing.next_ms, next.standing.trouble) = (next.cursor.next_ms, None);
        Ok((next, alert))
    }

    async fn start(&self, state: &State, firing: &mut Firing) -> Result<(), Fault> {
        crash::point("after-firing");
        let (trigger, now_ns) = (&state.standing.trigger, firing.now_ms * 1_000_000);
        let ticket = ticket(trigger, format!("trigger/{}/{}", state.id, firing.number)).map_err(Fault::internal)?;
        // Look up the idempotency key first: the job may already exist, and the template may have been replaced since.
        if let Some(job) = ticket.known(&self.context).await? {
            (firing.state, firing.job) = (FiringState::Started, Some(job.0));
            return Ok(());
        }
        let template: Option<Template> = self.context.registry.shelf().read(&state.template).await?;
        let template = template.ok_or_else(|| Fault::internal("the trigger's job file is missing from the store; add the trigger again"))?;
        (firing.state, firing.job, firing.message) = match template.job(now_ns) {
            Err(why) => (FiringState::Refused, None, why),
            Ok(job) => {
                let spec =
                    Spec { now_ns, cause: Some(format!("{}: {}", trigger.name, firing.cause)), ..Spec::of(Order::Run { job }) };
                let accepted =
                    submit(&self.context, &self.gates, spec, ticket).await.map_err(|status| Fault::internal(status.message()))?;
                match accepted.errors.first() {
                    None => (FiringState::Started, Some(accepted.job), String::new()),
                    Some(error) => (FiringState::Refused, None, format!("{}: {}", error.path, error.message)),
                }
            }
        };
        Ok(())
    }

    /// Records the outcome of a firing's job, if it has ended. Returns whether its model was promoted, if promotion was
    /// requested.
    async fn follow(&self, firing: &mut Firing) -> Result<Option<bool>, Fault> {
        let (job, mut promoted) = (JobId(firing.job.clone().unwrap_or_default()), None);
        (firing.state, firing.message) =
            match self.context.read(|jobs| jobs.0.jobs.get(&job).map(|record| record.state.clone())).await? {
                Some(JobState::Queued | JobState::Running) => return Ok(None),
                None => (FiringState::Failed, "the job has ended, but its outcome is no longer in the log".to_owned()),
                Some(JobState::Ended(Outcome::Cancelled)) => (FiringState::Cancelled, String::new()),
                Some(JobState::Ended(Outcome::Failed { message, .. })) => (FiringState::Failed, message),
                Some(JobState::Ended(Outcome::Succeeded { result })) => {
                    match self.context.documents.get::<JobResult>(&result).await {
                        Err(fault) if fault.retry => return Err(fault),
                        Err(fault) => (FiringState::Succeeded, fault.message),
                        Ok(result) => {
                            promoted = result.promotion.as_ref().map(|promotion| promotion.promoted);
                            (FiringState::Succeeded, result.promotion.map(|promotion| promotion.text).unwrap_or_default())
                        }
                    }
                }
            };
        Ok(promoted)
    }

    /// Logs and counts a firing whose state has changed. Returns an alert if users should be notified.
    fn tell(&self, state: &State, firing: &Firing, promoted: Option<bool>) -> Option<Alert> {
        let (name, job) = (&state.standing.trigger.name, firing.job.as_deref().unwrap_or_default());
        let outcome = format!("{:?}", firing.state).to_lowercase();
        info!(trigger = name, number = firing.number, outcome, job, cause = firing.cause, "trigger fired");
        if matches!(firing.state, FiringState::Started | FiringState::Refused | FiringState::Skipped) {
            self.context.metrics.duty().firings.of([name, &outcome]).inc();
        }
        let (event, advice) = match (firing.state, promoted) {
            (FiringState::Refused, _) => (
                "trigger_failed",
                "fix the job file or its data and submit the job manually; this firing will not be retried".to_owned(),
            ),
            (FiringState::Skipped, _) => ("trigger_failed", "submit any skipped jobs that are still needed manually".to_owned()),
            (FiringState::Failed, _) => (
                "job_failed",
                format!("run `sheaf jobs show {job}` for details, or `sheaf jobs retry {job}` to rerun it with the same $now"),
            ),
            (_, Some(true)) => ("promoted", "no action is needed; use `sheaf models rollback` to undo the promotion".to_owned()),
            (_, Some(false)) => {
                ("not_promoted", format!("run `sheaf jobs show {job}` to compare the models, or `sheaf models promote` to promote the new one anyway"))
            }
            _ => return None,
        };
        let what = format!("trigger {name} ({}): {outcome}. {}", firing.cause, firing.message);
        Some(Alert::new(
            format!("{}-{}", state.id, firing.number),
            event,
            name,
            written_time(firing.now_ms * 1_000_000),
            &what,
            advice,
        ))
    }
}

fn folder(id: &str) -> String {
    format!("triggers/{id}")
}

fn ticket(trigger: &Trigger, key: String) -> Result<Ticket, String> {
    Ticket::new(key, trigger.namespace.clone(), trigger.priority, trigger.deadline_ms)
        .map_err(|status| status.message().to_owned())
}

/// Records an error that prevents a trigger from advancing. Only the first of consecutive errors produces an alert.
fn troubled(state: &State, fault: &Fault) -> (State, Option<Alert>) {
    let (mut next, name) = (state.clone(), &state.standing.trigger.name);
    if next.standing.trouble.is_some() {
        return (next, None);
    }
    warn!(trigger = name, error = %fault, "a trigger is blocked by an error and will retry");
    let what =
        format!("trigger {name} is blocked: {}", next.standing.trouble.insert(format!("{:.MESSAGE$}", fault.message)));
    let advice = "fix the cause; the trigger then resumes automatically without skipping any events".to_owned();
    (next, Some(Alert::new(ulid::Ulid::new().to_string(), "trigger_failed", name, written_time(now_ns()), &what, advice)))
}

fn check(trigger: &Trigger, job_name: &str, others: &[State]) -> Result<(), String> {
    ticket(trigger, String::new())?;
    if !is_registry_name(&trigger.name) {
        return Err(format!("invalid trigger name `{:.100}`; use only a-z, 0-9, `.`, `_` and `-`", trigger.name));
    }
    if others.len() >= MOST_TRIGGERS {
        return Err(format!("a cluster can have at most {MOST_TRIGGERS} triggers; remove one first"));
    }
    let Cause::Job { name } = &trigger.cause else { return Ok(()) };
    let mut others: Vec<&State> = others.iter().filter(|other| other.standing.trigger.namespace == trigger.namespace).collect();
    // Follow the chain of job triggers from this trigger's job, to detect a cycle.
    let mut started = vec![job_name];
    while let Some(job) = started.pop() {
        if job == name {
            return Err(format!("running `{job_name}` after `{name}` would create a cycle in which the job triggers itself"));
        }
        let follow = others.extract_if(.., |other| matches!(&other.standing.trigger.cause, Cause::Job { name } if name == job));
        started.extend(follow.map(|other| other.job_name.as_str()));
    }
    Ok(())
}
