//! Whether the cause of a trigger has come: each kind looks from a cursor on, and moves it past what it gives.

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

/// How far a trigger has looked. Each kind of cause uses its own part.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// Of times: the next one.
    pub next_ms: Option<i64>,
    /// Of files: where the list of the known ones is, below the store.
    pub files: Option<String>,
    /// Another list, and since when it is so.
    settling: Option<(String, i64)>,
    /// Of jobs: the last end, and the jobs that ended then.
    ended: (Millis, Vec<JobId>),
    /// Of limits: the last observation, and when one last counted.
    observed: u64,
    counted_ms: i64,
}

/// A cause that has come.
pub struct Came {
    pub now_ms: i64,
    pub what: String,
    /// It starts no job.
    pub is_skipped: bool,
}

/// One look for a trigger, whose files are below `folder`.
pub struct Look<'a> {
    pub context: &'a Context,
    pub trigger: &'a Trigger,
    pub folder: String,
}

/// Observations among which a new trigger looks for the last one of its model.
const RECENT: u64 = 32;

/// Names, sizes and times of files.
type Listing = BTreeSet<(String, u64, i64)>;

fn wrong(message: String) -> Fault {
    Fault::new(Kind::Job, message)
}

/// Whether a part of a path is one that tools hide, or have not finished.
pub fn is_hidden(part: &str) -> bool {
    (part.starts_with(['.', '_']) && part != "_delta_log") || part.ends_with(".tmp") || part.ends_with(".part")
}

fn came(now_ms: i64, what: String) -> Option<Came> {
    Some(Came { now_ms, what, is_skipped: false })
}

impl Look<'_> {
    /// Where a new trigger begins: what has happened so far does not count, but for a limit that is broken now.
    pub async fn begin(&self) -> Result<Cursor, Fault> {
        let mut cursor = Cursor::default();
        match &self.trigger.cause {
            Cause::Time { cron, zone, from_ms, .. } => {
                let first = Schedule::new(cron, zone).map_err(wrong)?.after(from_ms.map_or(now().0 as i64, |from| from - 1));
                cursor.next_ms = Some(first.ok_or_else(|| wrong(format!("the time of `{cron}` never comes")))?);
            }
            Cause::Files { folder, .. } => {
                if folder.contains(['*', '?']) || self.context.stores.size(folder).await?.is_some_and(|bytes| bytes > 0) {
                    return Err(wrong(format!("{folder} is no folder; name the one that the files come into")));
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

    /// The next cause. Stores are looked into only if it is time to `poll`.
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

    /// The files of a folder but those that tools hide or have not finished, and a name for the list.
    async fn listing(&self, folder: &str) -> Result<(String, Listing), Fault> {
        let files = retry::store(|| self.context.stores.list_dated(folder)).await?.into_iter();
        let files = files.filter(|file| file.bytes > 0 && !file.name.split('/').any(is_hidden));
        let listing: Listing = files.map(|file| (file.name, file.bytes, file.written_ms)).collect();
        let hash = hash_bytes(&serde_json::to_vec(&listing).map_err(Fault::internal)?);
        Ok((format!("{}/files-{}.json", self.folder, &hash[..32]), listing))
    }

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
        // A disk that is away for a while brings nothing new when it is back.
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

    /// `$now` is that of the job before, so that a chain is about one time.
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
                            what: format!("job {job} may have been {name}: {fault}"),
                            is_skipped: true,
                        }));
                    }
                }
            }
        }
        Ok(None)
    }

    /// All observations since the last look are one cause; those of a version that has been replaced are none.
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
                what = what.or(seen.broken().next().map(|limit| format!("{current} has broken a limit: {limit}")));
            }
        }
        let Some(what) = what else { return Ok(None) };
        cursor.counted_ms = now_ms;
        Ok(came(now_ms, what))
    }
}

fn time(schedule: &Schedule, only_latest: bool, cursor: &mut Cursor) -> Option<Came> {
    let now_ms = now().0 as i64;
    let due = cursor.next_ms.filter(|next| *next <= now_ms)?;
    let written = written_time(due * 1_000_000);
    if let Some((skipped @ 1.., latest)) = only_latest.then(|| schedule.latest(due, now_ms)) {
        cursor.next_ms = Some(latest);
        return Some(Came {
            now_ms: due,
            what: format!("{skipped} of its times were missed, from {written} on"),
            is_skipped: true,
        });
    }
    cursor.next_ms = schedule.after(due);
    came(due, format!("it is {written}"))
}
