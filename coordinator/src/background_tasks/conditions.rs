//! Trigger conditions: cron schedules, new files, successful jobs and violated monitoring thresholds.
//!
//! Each kind of condition scans forward from a cursor, and advances the cursor past the event that it returns.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sheaf_cluster_requests::trigger::{JobTrigger, TriggerCondition};
use sheaf_cluster_scheduler::id::{JobId, Millis};
use sheaf_cluster_scheduler::replicated_state::{JobOutcome, JobState};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::timestamp::format_rfc3339;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_model_registry::models::model_name;
use sheaf_model_registry::observation::ObservationLog;
use sheaf_numeric::canonical_json::hash_bytes;

use super::schedule::CronSchedule;
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::tenancy;

/// The scan position of a trigger. Each kind of condition uses its own fields.
///
/// The cursor is stored in the Raft log as JSON, so the serialized field names must not change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TriggerCursor {
    /// For a schedule: the next scheduled time.
    pub next_ms: Option<i64>,
    /// For new files: the location of the stored listing of known files, relative to the store root.
    pub files: Option<String>,
    /// For new files: the name of a changed listing and the time since which it has been stable.
    #[serde(rename = "settling")]
    pending_listing: Option<(String, i64)>,
    /// For jobs: the latest end time processed, and the jobs that ended at that time.
    #[serde(rename = "ended")]
    processed_jobs: (Millis, Vec<JobId>),
    /// For thresholds: the number of the last observation processed.
    #[serde(rename = "observed")]
    last_observation: u64,
    /// For thresholds: the time of the last firing, from which the cooldown is measured.
    #[serde(rename = "counted_ms")]
    last_fired_ms: i64,
}

/// An event that satisfies a trigger's condition.
pub struct TriggerEvent {
    /// The value of `$now` for the triggered job, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// The cause of the firing, as shown to users.
    pub description: String,
    /// Whether the event is only recorded, without starting a job.
    pub is_skipped: bool,
}

/// Evaluates the condition of one trigger. `directory` is where the trigger's state files are stored.
pub struct ConditionEvaluator<'a> {
    /// The cluster-wide context, which is used only for the log and the trigger's own files.
    pub context: &'a CoordinatorContext,
    pub trigger: &'a JobTrigger,
    pub directory: String,
}

/// The number of recent observations that a new trigger searches for the latest one of its model.
const LOOKBACK_OBSERVATIONS: u64 = 32;

/// The names, sizes and modification times of files.
type FileListing = BTreeSet<(String, u64, i64)>;

fn invalid_trigger(message: String) -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Job, message)
}

/// Returns the error for a trigger's file that does not match the hash in its name.
pub fn corrupt_file_error(file: &str) -> ExecutionError {
    ExecutionError::internal(format!(
        "{file} in the store is corrupt: its content does not match its checksum; remove the trigger and add it again"
    ))
}

/// Returns whether a path component is hidden or marks a file that is still being written. The `_delta_log` directory
/// of a Delta Lake table does not count as hidden.
pub fn is_hidden(component: &str) -> bool {
    (component.starts_with(['.', '_']) && component != "_delta_log")
        || component.ends_with(".tmp")
        || component.ends_with(".part")
}

fn event_at(now_ms: i64, description: String) -> Option<TriggerEvent> {
    Some(TriggerEvent { now_ms, description, is_skipped: false })
}

/// Returns the context through which the directories and models that a trigger's condition names are read.
async fn enter_namespace(context: &CoordinatorContext, trigger: &JobTrigger) -> Result<CoordinatorContext, ExecutionError> {
    tenancy::enter_namespace(context, tenancy::resolve_namespace(&trigger.namespace)).await
}

/// Lists a directory, skipping empty, hidden and unfinished files.
async fn list_files(stores: &StoreRegistry, directory: &str) -> Result<FileListing, ExecutionError> {
    let files = stores.list_entries(directory).await?.into_iter();
    let files = files.filter(|file| file.bytes > 0 && !file.name.split('/').any(is_hidden));
    Ok(files.map(|file| (file.name, file.bytes, file.modified_ms)).collect())
}

/// The position at which a new trigger starts, before any of it is stored.
pub struct TriggerStart {
    cursor: TriggerCursor,
    /// The files that the watched directory already has.
    listing: Option<FileListing>,
}

impl TriggerStart {
    /// Finds the start of a trigger. Past events are ignored, except for a threshold that is currently violated.
    pub async fn find(context: &CoordinatorContext, trigger: &JobTrigger) -> Result<Self, ExecutionError> {
        let mut listing = None;
        let mut cursor = TriggerCursor::default();
        match &trigger.condition {
            TriggerCondition::Schedule { cron, time_zone: zone, start_ms: from_ms, .. } => {
                // Subtract 1 ms so that an occurrence exactly at the start time is included.
                let first = CronSchedule::new(cron, zone)
                    .map_err(invalid_trigger)?
                    .next_after(from_ms.map_or(now().0 as i64, |start_ms| start_ms - 1));
                cursor.next_ms =
                    Some(first.ok_or_else(|| invalid_trigger(format!("the schedule `{cron}` has no future occurrence")))?);
            }
            TriggerCondition::FilesChanged { directory, .. } => {
                let stores = enter_namespace(context, trigger).await?.execution.stores;
                // Reject glob patterns and regular files.
                if directory.contains(['*', '?']) || stores.size(directory).await?.is_some_and(|bytes| bytes > 0) {
                    return Err(invalid_trigger(format!(
                        "{directory} is not a directory; specify the directory in which new files arrive"
                    )));
                }
                listing = Some(list_files(&stores, directory).await?);
            }
            // End times come from the log's clock, which an earlier leader may have advanced beyond this one's.
            TriggerCondition::JobSucceeded { .. } => {
                let read = context.read(|jobs| {
                    let ended_now = jobs.0.ended_jobs.range((jobs.0.clock, JobId(String::new()))..);
                    (jobs.0.clock, ended_now.map(|(_, job)| job.clone()).collect())
                });
                cursor.processed_jobs = read.await?;
            }
            TriggerCondition::ThresholdViolated { model, .. } => {
                let registry = enter_namespace(context, trigger).await?.registry;
                let current = registry.resolve(model).await?.pinned_reference();
                let history = ObservationLog::for_model(registry.json_store(), model_name(model));
                let last = history.latest_number().await?;
                cursor.last_observation = last;
                // Start just before the latest checked observation of the current version, so that a current violation
                // fires.
                for number in (last.saturating_sub(LOOKBACK_OBSERVATIONS)..last).rev() {
                    if history
                        .get(number + 1)
                        .await?
                        .is_some_and(|observation| observation.model == current && !observation.limits.is_empty())
                    {
                        cursor.last_observation = number;
                        break;
                    }
                }
            }
        }
        Ok(Self { cursor, listing })
    }
}

impl ConditionEvaluator<'_> {
    /// Stores the files of a trigger's start, and returns its cursor.
    pub async fn store_start(&self, start: TriggerStart) -> Result<TriggerCursor, ExecutionError> {
        let TriggerStart { mut cursor, listing } = start;
        if let Some(listing) = listing {
            cursor.files = Some(self.store_listing(&self.name_listing(&listing)?, &listing).await?);
        }
        Ok(cursor)
    }

    /// Returns the next event, if any. Conditions that read a store are evaluated only if `poll` is set.
    pub async fn next_event(&self, cursor: &mut TriggerCursor, poll: bool) -> Result<Option<TriggerEvent>, ExecutionError> {
        match &self.trigger.condition {
            TriggerCondition::Schedule { cron, time_zone: zone, only_latest, .. } => {
                Ok(check_schedule(&CronSchedule::new(cron, zone).map_err(invalid_trigger)?, *only_latest, cursor))
            }
            TriggerCondition::JobSucceeded { name } => self.check_finished_jobs(name, cursor).await,
            _ if !poll => Ok(None),
            TriggerCondition::FilesChanged { directory, settle_ms } => self.check_new_files(directory, *settle_ms, cursor).await,
            TriggerCondition::ThresholdViolated { model, repeat_interval_ms: cooldown_ms } => {
                self.check_violations(model, *cooldown_ms, cursor).await
            }
        }
    }

    /// Returns a name for a listing, derived from its hash.
    fn name_listing(&self, listing: &FileListing) -> Result<String, ExecutionError> {
        let hash = hash_bytes(&serde_json::to_vec(listing).map_err(ExecutionError::internal)?);
        Ok(format!("{}/files-{}", self.directory, &hash[..32]))
    }

    /// Stores a listing and returns its file. The same listing can recur, so the file's name includes the epoch;
    /// otherwise a deposed leader could delete one that is in use again.
    async fn store_listing(&self, name: &str, listing: &FileListing) -> Result<String, ExecutionError> {
        let file = format!("{name}-{}.json", self.context.epoch);
        self.context.registry.json_store().write(&file, listing).await?;
        Ok(file)
    }

    /// Reads a stored listing and verifies it against the hash in its name. A missing listing is empty.
    async fn load_listing(&self, file: &str) -> Result<FileListing, ExecutionError> {
        let Some(listing) = self.context.registry.json_store().read(file).await? else { return Ok(FileListing::new()) };
        if file.starts_with(&self.name_listing(&listing)?) { Ok(listing) } else { Err(corrupt_file_error(file)) }
    }

    /// Returns an event if there are new files and the listing has been stable for `settle_ms`.
    async fn check_new_files(
        &self,
        directory: &str,
        settle_ms: i64,
        cursor: &mut TriggerCursor,
    ) -> Result<Option<TriggerEvent>, ExecutionError> {
        let stores = enter_namespace(self.context, self.trigger).await?.execution.stores;
        let listing = list_files(&stores, directory).await?;
        let name = self.name_listing(&listing)?;
        let now_ms = now().0 as i64;
        // The wait restarts whenever the listing changes.
        let stable_since_ms = cursor
            .pending_listing
            .take()
            .filter(|(pending_name, _)| *pending_name == name)
            .map_or(now_ms, |(_, stable_since_ms)| stable_since_ms);
        // There is nothing to do if the listing equals the stored one.
        let Some(previous_name) = cursor.files.as_ref().filter(|previous_name| !previous_name.starts_with(&name)) else {
            return Ok(None);
        };
        if now_ms - stable_since_ms < settle_ms {
            cursor.pending_listing = Some((name, stable_since_ms));
            return Ok(None);
        }
        let previous_listing = self.load_listing(previous_name).await?;
        let new_files: Vec<_> = listing.difference(&previous_listing).collect();
        // Keep the old listing if files only disappeared, so that a temporarily unmounted disk does not fire the
        // trigger when it returns.
        let Some((first, ..)) = new_files.first() else {
            cursor.pending_listing = Some((name, stable_since_ms));
            return Ok(None);
        };
        cursor.files = Some(self.store_listing(&name, &listing).await?);
        Ok(event_at(
            now_ms,
            if new_files.len() == 1 {
                format!("new file {first}")
            } else {
                format!("new file {first}, and {} more", new_files.len() - 1)
            },
        ))
    }

    /// Returns an event for the next successful job named `name`.
    ///
    /// The event inherits that job's `$now`, so that all jobs in a chain refer to the same time.
    async fn check_finished_jobs(&self, name: &str, cursor: &mut TriggerCursor) -> Result<Option<TriggerEvent>, ExecutionError> {
        let (ended_at, processed) = cursor.processed_jobs.clone();
        // Collect the jobs that ended at or after the cursor's time and have not been processed yet.
        let ended_jobs = self.context.read(|jobs| {
            let unprocessed =
                jobs.0.ended_jobs.range((ended_at, JobId(String::new()))..).filter(|(_, job)| !processed.contains(job));
            unprocessed
                .filter_map(|(ended_at, job)| Some((*ended_at, job.clone(), jobs.0.jobs.get(job)?.clone())))
                .collect::<Vec<_>>()
        });
        for (ended_at, job, record) in ended_jobs.await? {
            if cursor.processed_jobs.0 != ended_at {
                cursor.processed_jobs = (ended_at, Vec::new());
            }
            cursor.processed_jobs.1.push(job.clone());
            if record.namespace == self.trigger.namespace && matches!(record.state, JobState::Ended(JobOutcome::Succeeded { .. }))
            {
                match tenancy::load_spec(self.context, &record).await {
                    Ok(spec) if spec.request.job().name == name => {
                        return Ok(event_at(spec.now_ns / 1_000_000, format!("job {job} ({name}) has succeeded")));
                    }
                    Ok(_) => {}
                    Err(error) if error.retry => return Err(error),
                    Err(error) => {
                        return Ok(Some(TriggerEvent {
                            now_ms: ended_at.0 as i64,
                            description: format!("could not determine whether job {job} is named {name}: {error}"),
                            is_skipped: true,
                        }));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns one event for all threshold violations since the last poll. Observations of superseded model versions
    /// are ignored.
    async fn check_violations(
        &self,
        model: &str,
        cooldown_ms: i64,
        cursor: &mut TriggerCursor,
    ) -> Result<Option<TriggerEvent>, ExecutionError> {
        let registry = enter_namespace(self.context, self.trigger).await?.registry;
        let (history, now_ms) = (ObservationLog::for_model(registry.json_store(), model_name(model)), now().0 as i64);
        let last = history.latest_number().await?;
        if last == cursor.last_observation {
            return Ok(None);
        }
        let current = registry.resolve(model).await?.pinned_reference();
        let mut description = None;
        for number in std::mem::replace(&mut cursor.last_observation, last) + 1..=last {
            let Some(observation) = history.get(number).await?.filter(|observation| observation.model == current) else {
                continue;
            };
            // A new violation fires at once. An ongoing one fires again only after the cooldown.
            if !observation.raised.is_empty() || now_ms - cursor.last_fired_ms >= cooldown_ms {
                description =
                    description.or(observation.violations().next().map(|limit| format!("{current} violated a limit: {limit}")));
            }
        }
        let Some(description) = description else { return Ok(None) };
        cursor.last_fired_ms = now_ms;
        Ok(event_at(now_ms, description))
    }
}

/// Returns an event if a scheduled time is due. With `only_latest`, earlier missed times become one skipped event.
fn check_schedule(schedule: &CronSchedule, only_latest: bool, cursor: &mut TriggerCursor) -> Option<TriggerEvent> {
    let now_ms = now().0 as i64;
    let due = cursor.next_ms.filter(|next| *next <= now_ms)?;
    let due_text = format_rfc3339(due * 1_000_000);
    if let Some((skipped @ 1.., latest)) = only_latest.then(|| schedule.latest_occurrence(due, now_ms)) {
        cursor.next_ms = Some(latest);
        return Some(TriggerEvent {
            now_ms: due,
            description: format!("{skipped} scheduled times were missed, starting at {due_text}"),
            is_skipped: true,
        });
    }
    cursor.next_ms = schedule.next_after(due);
    event_at(due, format!("scheduled time {due_text}"))
}
