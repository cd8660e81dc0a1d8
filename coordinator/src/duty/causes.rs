//! Trigger conditions: cron schedules, new files, successful jobs and violated monitoring thresholds.
//!
//! Each kind of condition scans forward from a cursor, and advances the cursor past the event that it returns.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sheaf_cluster::durable::{JobState, Outcome};
use sheaf_cluster::id::{JobId, Millis};
use sheaf_records::canonical::hash_bytes;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::observation::History;
use sheaf_records::registry::name_of;
use sheaf_records::trigger::{Cause, Trigger};
use sheaf_records::{retry, written_time};

use super::schedule::Schedule;
use crate::context::{Context, Spec, now};

/// The scan position of a trigger. Each kind of condition uses its own fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// For a schedule: the next scheduled time.
    pub next_ms: Option<i64>,
    /// For new files: the location of the stored listing of known files, relative to the store root.
    pub files: Option<String>,
    /// For new files: the name of a changed listing and the time since which it has been stable.
    settling: Option<(String, i64)>,
    /// For jobs: the latest end time processed, and the jobs that ended at that time.
    ended: (Millis, Vec<JobId>),
    /// For thresholds: the number of the last observation processed.
    observed: u64,
    /// For thresholds: the time of the last firing, from which the cooldown is measured.
    counted_ms: i64,
}

/// An event that satisfies a trigger's condition.
pub struct Came {
    pub now_ms: i64,
    pub what: String,
    /// Whether the event is only recorded, without starting a job.
    pub is_skipped: bool,
}

/// Evaluates the condition of one trigger. `directory` is where the trigger's state files are stored.
pub struct Look<'a> {
    pub context: &'a Context,
    pub trigger: &'a Trigger,
    pub folder: String,
}

/// The number of recent observations that a new trigger searches for the latest one of its model.
const RECENT: u64 = 32;

/// The names, sizes and modification times of files.
type Listing = BTreeSet<(String, u64, i64)>;

fn wrong(message: String) -> Fault {
    Fault::new(Kind::Job, message)
}

/// Returns whether a path component is hidden or marks a file that is still being written.
pub fn is_hidden(part: &str) -> bool {
    (part.starts_with(['.', '_']) && part != "_delta_log") || part.ends_with(".tmp") || part.ends_with(".part")
}

fn came(now_ms: i64, what: String) -> Option<Came> {
    Some(Came { now_ms, what, is_skipped: false })
}

impl Look<'_> {
    /// Returns the cursor of a new trigger. Past events are ignored, except for a threshold that is currently violated.
    pub async fn begin(&self) -> Result<Cursor, Fault> {
        let mut cursor = Cursor::default();
        match &self.trigger.cause {
            Cause::Time { cron, zone, from_ms, .. } => {
                let first = Schedule::new(cron, zone).map_err(wrong)?.after(from_ms.map_or(now().0 as i64, |from| from - 1));
                cursor.next_ms = Some(first.ok_or_else(|| wrong(format!("the schedule `{cron}` has no future occurrence")))?);
            }
            Cause::Files { folder, .. } => {
                if folder.contains(['*', '?']) || self.context.stores.size(folder).await?.is_some_and(|bytes| bytes > 0) {
                    return Err(wrong(format!("{folder} is not a directory; specify the directory in which new files arrive")));
                }
                let (name, listing) = self.listing(folder).await?;
                self.context.registry.shelf().write(&name, &listing).await?;
                cursor.files = Some(name);
            }
            Cause::Job { .. } => cursor.ended.0 = now(),
            Cause::Limit { model, .. } => {
                let current = self.context.registry.resolve(model).await?.pinned();
                let history = History::of(self.context.registry.shelf(), name_of(model));
                let last = history.last().await?;
                cursor.observed = last;
                for number in (last.saturating_sub(RECENT)..last).rev() {
                    if history.get(number + 1).await?.is_some_and(|seen| seen.model == current && !seen.limits.is_empty()) {
                        cursor.observed = number;
                        break;
                    }
                }
            }
        }
        Ok(cursor)
    }

    /// Returns the next event, if any. Conditions that read a store are evaluated only if `poll` is set.
    pub async fn next(&self, cursor: &mut Cursor, poll: bool) -> Result<Option<Came>, Fault> {
        match &self.trigger.cause {
            Cause::Time { cron, zone, only_latest, .. } => {
                Ok(time(&Schedule::new(cron, zone).map_err(wrong)?, *only_latest, cursor))
            }
            Cause::Job { name } => self.job(name, cursor).await,
            _ if !poll => Ok(None),
            Cause::Files { folder, settle_ms } => self.files(folder, *settle_ms, cursor).await,
            Cause::Limit { model, again_ms } => self.limit(model, *again_ms, cursor).await,
        }
    }

    /// Lists a directory, skipping empty, hidden and unfinished files. Also returns a name for the listing, derived
    /// from its hash.
    async fn listing(&self, folder: &str) -> Result<(String, Listing), Fault> {
        let files = retry::store(|| self.context.stores.list_dated(folder)).await?.into_iter();
        let files = files.filter(|file| file.bytes > 0 && !file.name.split('/').any(is_hidden));
        let listing: Listing = files.map(|file| (file.name, file.bytes, file.written_ms)).collect();
        let hash = hash_bytes(&serde_json::to_vec(&listing).map_err(Fault::internal)?);
        Ok((format!("{}/files-{}.json", self.folder, &hash[..32]), listing))
    }

    /// Returns an event if there are new files and the listing has been stable for `settle_ms`.
    async fn files(&self, folder: &str, settle_ms: i64, cursor: &mut Cursor) -> Result<Option<Came>, Fault> {
        let ((name, listing), now_ms, shelf) = (self.listing(folder).await?, now().0 as i64, self.context.registry.shelf());
        let since = cursor.settling.take().filter(|(seen, _)| *seen == name).map_or(now_ms, |(_, since)| since);
        let Some(before) = cursor.files.as_ref().filter(|before| **before != name) else { return Ok(None) };
        if now_ms - since < settle_ms {
            cursor.settling = Some((name, since));
            return Ok(None);
        }
        let known: Listing = shelf.read(before).await?.unwrap_or_default();
        let new: Vec<_> = listing.difference(&known).collect();
        // Keep the old listing if files only disappeared, so that a temporarily unmounted disk does not fire the
        // trigger when it returns.
        let Some((first, ..)) = new.first() else {
            cursor.settling = Some((name, since));
            return Ok(None);
        };
        shelf.write(&name, &listing).await?;
        cursor.files = Some(name);
        Ok(came(
            now_ms,
            if new.len() == 1 { format!("new file {first}") } else { format!("new file {first}, and {} more", new.len() - 1) },
        ))
    }

    /// Returns an event for the next successful job named `name`.
    ///
    /// The event inherits that job's `$now`, so that all jobs in a chain refer to the same time.
    async fn job(&self, name: &str, cursor: &mut Cursor) -> Result<Option<Came>, Fault> {
        let (at, seen) = cursor.ended.clone();
        let ended = self.context.read(|jobs| {
            let later = jobs.0.ended.range((at, JobId(String::new()))..).filter(|(_, job)| !seen.contains(job));
            later.filter_map(|(at, job)| Some((*at, job.clone(), jobs.0.jobs.get(job)?.clone()))).collect::<Vec<_>>()
        });
        for (at, job, record) in ended.await? {
            if cursor.ended.0 != at {
                cursor.ended = (at, Vec::new());
            }
            cursor.ended.1.push(job.clone());
            if record.namespace == self.trigger.namespace && matches!(record.state, JobState::Ended(Outcome::Succeeded { .. })) {
                match self.context.documents.get::<Spec>(&record.spec).await {
                    Ok(spec) if spec.order.job().name == name => {
                        return Ok(came(spec.now_ns / 1_000_000, format!("job {job} ({name}) has succeeded")));
                    }
                    Ok(_) => {}
                    Err(fault) if fault.retry => return Err(fault),
                    Err(fault) => {
                        return Ok(Some(Came {
                            now_ms: at.0 as i64,
                            what: format!("could not determine whether job {job} is named {name}: {fault}"),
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
    async fn limit(&self, model: &str, again_ms: i64, cursor: &mut Cursor) -> Result<Option<Came>, Fault> {
        let (history, now_ms) = (History::of(self.context.registry.shelf(), name_of(model)), now().0 as i64);
        let last = history.last().await?;
        if last == cursor.observed {
            return Ok(None);
        }
        let current = self.context.registry.resolve(model).await?.pinned();
        let mut what = None;
        for number in std::mem::replace(&mut cursor.observed, last) + 1..=last {
            let Some(seen) = history.get(number).await?.filter(|seen| seen.model == current) else { continue };
            if !seen.raised.is_empty() || now_ms - cursor.counted_ms >= again_ms {
                what = what.or(seen.broken().next().map(|limit| format!("{current} violated a limit: {limit}")));
            }
        }
        let Some(what) = what else { return Ok(None) };
        cursor.counted_ms = now_ms;
        Ok(came(now_ms, what))
    }
}

/// Returns an event if a scheduled time is due. With `only_latest`, earlier missed times become one skipped event.
fn time(schedule: &Schedule, only_latest: bool, cursor: &mut Cursor) -> Option<Came> {
    let now_ms = now().0 as i64;
    let due = cursor.next_ms.filter(|next| *next <= now_ms)?;
    let written = written_time(due * 1_000_000);
    if let Some((skipped @ 1.., latest)) = only_latest.then(|| schedule.latest(due, now_ms)) {
        cursor.next_ms = Some(latest);
        return Some(Came {
            now_ms: due,
            what: format!("{skipped} scheduled times were missed, starting at {written}"),
            is_skipped: true,
        });
    }
    cursor.next_ms = schedule.after(due);
    came(due, format!("scheduled time {written}"))
}
