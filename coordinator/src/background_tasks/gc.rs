//! Mark-and-sweep garbage collection of the store.
//!
//! Removes the documents (content-addressed files in `objects/`) and the uploads that no job or model references and,
//! on request, old jobs, model versions and monitoring observations. It can run concurrently with any other operation;
//! [`sheaf_data_storage::gc_roots`] describes the protocol. If a root cannot be read, collection stops before any document is
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use sheaf_cluster_requests::transfer::{DOWNLOADS_DIR, LAST_USED_FILE, QUERY_BATCHES_DIR, UPLOADS_DIR, check_id};
use sheaf_cluster_requests::trigger::JobTemplate;
use sheaf_data_formats::database::scope::EXTRACTS_DIR;
use sheaf_data_storage::gc_roots::{
    GC_MARKER_DIR, GC_MARKER_VALIDITY, JobGcRoots, LARGE_DOCUMENT_BYTES, REUSED_SUFFIX, ROOTS_FILE, RUNNING_FILE, RunningMarker,
};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_data_storage::pin::{MAX_CONCURRENT_LOOKUPS, MAX_CONCURRENT_OPENS};
use sheaf_data_storage::stores::ObjectEntry;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, record_format};
use sheaf_model_registry::models::{ModelRecord, ModelRegistry, rollback_stack, version_file};
use sheaf_model_registry::observation;
use sheaf_model_registry::versioned::VersionedRecord;

use crate::catalog::warehouse::Warehouse;
use crate::jobs::dead_jobs::{self, OUTPUTS_DIR, OutputAccess};
use crate::jobs::kept_training::{self, TRAINING_DIR};

const DAY: Duration = Duration::from_secs(86_400);
/// Days without a write after which a `sheaf run` job on another machine is assumed to have been killed.
const ASSUME_KILLED_AFTER_DAYS: u32 = 7;
/// Days for which a coordinator remembers a job.
///
/// Older releases do not record GC roots, so one of their jobs may need any document for this long.
const JOB_HISTORY_DAYS: u32 = 30;
/// The time after its last use for which an upload or download is retained. Queries and previews leave no GC roots.
const TRANSFER_RETENTION: Duration = DAY;
/// The time for which the checkpoint of a failed or cancelled training is retained for a retry.
const TRAINING_RETENTION: Duration = DAY.saturating_mul(7);
/// The number of models whose versions are read at the same time.
const CONCURRENT_MODELS: usize = 8;

/// The retention policy of a garbage collection. A limit of `None` retains everything of that kind.
#[derive(Debug, Clone)]
pub struct RetentionPolicy {
    /// The time for which finished jobs are retained, with their logs, results and unpublished models.
    pub jobs: Option<Duration>,
    /// Whether jobs that have trained a model are retained regardless of their age.
    pub keeps_job_models: bool,
    /// The number of most recent versions of each model that are retained.
    pub versions: Option<usize>,
    /// The time for which monitoring observations are retained.
    pub observations: Option<Duration>,
    /// The minimum age of a document that is removed. A document is written before anything references it.
    pub min_age: Duration,
    /// The IDs of unfinished jobs that will never resume, and can therefore be removed.
    pub abandoned: Vec<String>,
    /// Whether to only report what would be removed.
    pub dry_run: bool,
}

impl Default for RetentionPolicy {
    fn default() -> Self {
        Self {
            jobs: None,
            keeps_job_models: false,
            versions: None,
            observations: None,
            min_age: DAY / 24,
            abandoned: Vec::new(),
            dry_run: false,
        }
    }
}

/// A summary of what a garbage collection removed.
#[derive(Debug, Default, Serialize)]
pub struct GcSummary {
    /// The number of removed files.
    pub files: u64,
    /// The total size of the removed files.
    pub bytes: u64,
    /// The IDs of the removed jobs.
    pub jobs: Vec<String>,
    /// The removed model versions, as `NAME@VERSION`.
    pub versions: Vec<String>,
    /// The oldest job that may still be running. No document that was written after it started was removed.
    #[serde(rename = "held_by")]
    pub oldest_running_job: Option<String>,
}

/// Collects the garbage in a registry's store, and the files that its dead jobs have staged in their outputs.
pub async fn collect_garbage(
    registry: &ModelRegistry,
    policy: &RetentionPolicy,
    outputs: OutputAccess<'_>,
) -> Result<GcSummary, ExecutionError> {
    let now_ms = sheaf_data_storage::timestamp::now_ns() / 1_000_000;
    let (reachable, in_use, summary) = Default::default();
    let horizon_ms = now_ms - policy.min_age.as_millis() as i64;
    let mut collector = GarbageCollector {
        registry,
        store: registry.json_store(),
        policy,
        outputs,
        now_ms,
        horizon_ms,
        reachable,
        in_use,
        summary,
    };
    collector.mark_trigger_references().await?;
    // Scan jobs before models. A job that finishes in between has published its model by the time models are scanned.
    let mut jobs = group_by_directory(collector.store.list("jobs").await?);
    // Ignore directories that Sheaf did not create.
    jobs.retain(|job, _| ulid::Ulid::from_string(job.strip_prefix("import-").unwrap_or(job)).is_ok());
    if let Some(job) = policy.abandoned.iter().find(|job| !jobs.contains_key(*job)) {
        return Err(ExecutionError::new(
            ExecutionErrorKind::Job,
            format!("job {job} not found in the store; specify the full job ID"),
        ));
    }
    collector.collect_jobs(jobs).await?;
    let read = |(name, files): (String, Vec<ObjectEntry>)| async move {
        let (protected, records) =
            futures::try_join!(find_protected_versions(registry, &name), registry.list_versions(&name).err_into())?;
        Ok::<_, ExecutionError>((name, files, protected, records))
    };
    let mut models =
        stream::iter(group_by_directory(collector.store.list("models").await?)).map(read).buffered(CONCURRENT_MODELS).boxed();
    while let Some((name, files, protected, records)) = models.try_next().await? {
        collector.collect_model(&name, &files, protected, records).await?;
    }
    collector.collect_observations().await?;
    collector.sweep_documents().await?;
    collector.sweep_transfers().await?;
    if !policy.dry_run {
        Warehouse::open(&collector.store.stores, &collector.store.base, &Default::default())?.delete_abandoned().await?;
    }
    Ok(collector.summary)
}

/// Returns the versions of a model that are always retained: those with an alias, those that one rollback restores, and
/// the latest.
async fn find_protected_versions(registry: &ModelRegistry, name: &str) -> Result<BTreeSet<u32>, ExecutionError> {
    let (aliases, history) = (registry.aliases(name).await?, registry.history(name).await?);
    let rollback_versions = aliases.keys().filter_map(|alias| rollback_stack(&history, alias).pop());
    let aliased_versions: Vec<u32> = rollback_versions.chain(aliases.values().copied()).collect();
    Ok(aliased_versions.into_iter().chain(registry.resolve_version(name).await?).collect())
}

/// The running marker and the GC roots of a job.
struct JobMarkers {
    running_marker: Option<RunningMarker>,
    has_process_ended: Option<bool>,
    roots: Option<JobGcRoots>,
}

impl JobMarkers {
    async fn read(store: &JsonStore, job: &str) -> Result<Self, ExecutionError> {
        // Read in this order, because a job records its result as a root before it removes its running marker.
        let running_marker: Option<RunningMarker> = store.read(&format!("jobs/{job}/{RUNNING_FILE}")).await?;
        let has_process_ended = running_marker.as_ref().and_then(|marker| marker.process.as_ref()?.has_ended());
        Ok(Self { running_marker, has_process_ended, roots: store.read(&format!("jobs/{job}/{ROOTS_FILE}")).await? })
    }
}

/// The retention decision for a job.
enum JobVerdict {
    /// These files of its directory are removed.
    Expired(Vec<ObjectEntry>),
    /// It is retained with these documents.
    Retained { documents: Vec<String>, is_unfinished: bool },
}

/// The state of one mark-and-sweep pass.
struct GarbageCollector<'a> {
    registry: &'a ModelRegistry,
    store: &'a JsonStore,
    policy: &'a RetentionPolicy,
    outputs: OutputAccess<'a>,
    now_ms: i64,
    /// Documents that were written at or after this time are retained.
    horizon_ms: i64,
    /// The hashes that retained jobs and models reference.
    reachable: BTreeSet<String>,
    /// The hashes that unfinished jobs reference, and the model references in the jobs of triggers.
    in_use: BTreeSet<String>,
    summary: GcSummary,
}

impl GarbageCollector<'_> {
    /// Returns whether all files were last modified more than `age` ago.
    fn all_older_than(&self, files: &[ObjectEntry], age: Duration) -> bool {
        files.iter().all(|file| self.now_ms - file.modified_ms > age.as_millis() as i64)
    }

    /// Counts the files of a directory in the summary and, unless this is a dry run, removes them.
    async fn remove(&mut self, directory: &str, files: &[ObjectEntry]) -> Result<(), ExecutionError> {
        self.summary.files += files.len() as u64;
        self.summary.bytes += files.iter().map(|file| file.bytes).sum::<u64>();
        let locations = files.iter().map(|file| self.store.location(&format!("{directory}/{}", file.name)));
        if self.policy.dry_run { Ok(()) } else { Ok(self.store.stores.delete_all(locations.collect()).await?) }
    }

    /// Marks the models that the job templates of triggers refer to as in use, and their Python bundles as reachable.
    async fn mark_trigger_references(&mut self) -> Result<(), ExecutionError> {
        for file in self.store.list("triggers").await?.iter().filter(|file| file.name.contains("/job-")) {
            let Some(template) = self.store.read::<JobTemplate>(&format!("triggers/{}", file.name)).await? else { continue };
            let job = template.instantiate(sheaf_data_storage::timestamp::now_ns()).map_err(ExecutionError::internal)?;
            let model_references = job.model.iter().chain(job.evaluate.baselines()).map(String::as_str).chain(job.warm_start());
            self.in_use.extend(model_references.map(str::to_owned));
            self.reachable.extend(job.python_documents());
            // A job with a malformed call can never run, so it needs no model.
            self.in_use.extend(job.list_model_calls().unwrap_or_default().into_iter().map(|(_, reference)| reference));
        }
        Ok(())
    }

    /// Removes the jobs that have expired or were abandoned, and marks the documents that the others reference.
    async fn collect_jobs(&mut self, jobs: BTreeMap<String, Vec<ObjectEntry>>) -> Result<(), ExecutionError> {
        let store = self.store;
        let read = |(job, files): (String, Vec<ObjectEntry>)| async move {
            JobMarkers::read(store, &job).await.map(|markers| (job, files, markers))
        };
        let mut jobs = stream::iter(jobs).map(read).buffered(MAX_CONCURRENT_LOOKUPS).boxed();
        let (mut expired, mut roots, mut finished) = (Vec::new(), Vec::new(), Vec::new());
        while let Some((job, files, markers)) = jobs.try_next().await? {
            match self.judge_job(&job, files, markers).await? {
                JobVerdict::Expired(files) => {
                    expired.extend(files.into_iter().map(|file| ObjectEntry { name: format!("{job}/{}", file.name), ..file }));
                    self.summary.jobs.push(job.clone());
                    finished.push(job);
                }
                JobVerdict::Retained { documents, is_unfinished } => {
                    let files =
                        documents.iter().map(|hash| format!("objects/{hash}.json")).chain([format!("jobs/{job}/model.json")]);
                    roots.extend(files.map(|file| (file, is_unfinished)));
                    self.reachable.extend(documents);
                    finished.extend((!is_unfinished).then_some(job));
                }
            }
        }

        // Mark the hashes that the documents and the model record of each retained job contain.
        let read = |(file, is_unfinished): (String, bool)| async move {
            let bytes = store.read_bytes(&file).await?.unwrap_or_default();
            record_format::check_version(&store.location(&file), &bytes)?;
            Ok::<_, ExecutionError>((extract_hashes(&bytes), is_unfinished))
        };
        let mut roots = stream::iter(roots).map(read).buffered(MAX_CONCURRENT_OPENS).boxed();
        while let Some((referenced, is_unfinished)) = roots.try_next().await? {
            self.in_use.extend(referenced.iter().filter(|_| is_unfinished).cloned());
            self.reachable.extend(referenced);
        }

        // Remove the roots files last. Without its own, a directory would look like a job of an older release.
        let (last, first): (Vec<_>, Vec<_>) =
            expired.into_iter().partition(|file| file.name.split_once('/').is_some_and(|(_, name)| name == ROOTS_FILE));
        self.remove("jobs", &first).await?;
        self.remove("jobs", &last).await?;
        for job in finished {
            self.prune(&format!("jobs/{job}")).await?;
        }
        Ok(())
    }

    /// Decides whether a job is retained. It ends one whose process was killed.
    async fn judge_job(
        &mut self,
        job: &String,
        mut files: Vec<ObjectEntry>,
        markers: JobMarkers,
    ) -> Result<JobVerdict, ExecutionError> {
        let JobMarkers { mut running_marker, has_process_ended, mut roots } = markers;
        if has_process_ended == Some(true) {
            if !self.policy.dry_run {
                dead_jobs::end_job(self.store, job, "its process was killed").await?;
            }
            running_marker = None;
            roots = roots.map(|roots| JobGcRoots { finished: true, ..roots });
        } else if has_process_ended == Some(false) && self.policy.abandoned.contains(job) {
            let message = format!("job {job} is still running on this machine; stop it before you abandon it");
            return Err(ExecutionError::new(ExecutionErrorKind::Job, message));
        }
        // A job that is not durable cannot resume, so a long time without writes means that its process was killed.
        let is_killed = has_process_ended.is_none()
            && running_marker.as_ref().is_some_and(|running_marker| !running_marker.durable)
            && self.all_older_than(&files, DAY * ASSUME_KILLED_AFTER_DAYS);
        let is_abandoned = is_killed || self.policy.abandoned.contains(job);
        // A job of an older release has no roots file, so it may still be running if its files are recent.
        let is_recent_legacy_job = roots.is_none()
            && files.iter().any(|file| file.name != "published.json")
            && !self.all_older_than(&files, DAY * JOB_HISTORY_DAYS);
        let is_unfinished = !is_abandoned
            && (running_marker.is_some() || is_recent_legacy_job || roots.as_ref().is_some_and(|roots| !roots.finished));
        // A job is retained while its records are needed to find its staged files.
        let has_staged_files = !is_unfinished
            && !self.policy.dry_run
            && files.iter().any(|file| file.name.starts_with(OUTPUTS_DIR))
            && !dead_jobs::try_remove_staged_outputs(self.store, job, self.outputs).await;
        let has_kept_model = self.policy.keeps_job_models && files.iter().any(|file| file.name == "model.json");
        let has_expired =
            !has_staged_files && !has_kept_model && self.policy.jobs.is_some_and(|age| self.all_older_than(&files, age));
        // Remove a job that has ended, is not referenced, and was abandoned or has expired.
        let is_removed = !is_unfinished && !self.in_use.contains(job) && (is_abandoned || has_expired);
        // Nothing can retry the job of a killed process.
        if is_removed || has_process_ended == Some(true) || (!is_unfinished && self.all_older_than(&files, TRAINING_RETENTION)) {
            self.remove_training(job, &mut files).await?;
        }
        if is_removed {
            // Ending the job has changed its files.
            let has_changed = has_process_ended == Some(true) && !self.policy.dry_run;
            let files = if has_changed { self.store.list(&format!("jobs/{job}")).await? } else { files };
            return Ok(JobVerdict::Expired(files));
        }
        // A job that may be running can have written documents that nothing references yet, so move the horizon back to
        // its start.
        if running_marker.is_some() || is_recent_legacy_job {
            // The ULID encodes when the job was accepted. Subtract a margin because stores report times only to the
            // second.
            let accepted_ms = ulid::Ulid::from_string(job).ok().map(|id| id.timestamp_ms() as i64);
            let start_ms = files.iter().map(|file| file.modified_ms).chain(accepted_ms).min().unwrap_or(0) - 2000;
            if start_ms < self.horizon_ms {
                (self.horizon_ms, self.summary.oldest_running_job) = (start_ms, Some(job.clone()));
            }
        }
        Ok(JobVerdict::Retained { documents: roots.map(|roots| roots.documents).unwrap_or_default(), is_unfinished })
    }

    /// Removes the training that a job has kept for a retry, from the store and from the list of its files.
    async fn remove_training(&mut self, job: &str, files: &mut Vec<ObjectEntry>) -> Result<(), ExecutionError> {
        let is_kept = |file: &mut ObjectEntry| file.name.split_once('/').is_some_and(|(name, _)| name == TRAINING_DIR);
        let kept: Vec<ObjectEntry> = files.extract_if(.., is_kept).collect();
        self.summary.files += kept.len() as u64;
        self.summary.bytes += kept.iter().map(|file| file.bytes).sum::<u64>();
        if kept.is_empty() || self.policy.dry_run { Ok(()) } else { kept_training::remove_training(self.store, job).await }
    }

    /// Removes the expired versions of a model with their exports, and marks the documents of the other versions.
    async fn collect_model(
        &mut self,
        name: &str,
        files: &[ObjectEntry],
        mut protected: BTreeSet<u32>,
        records: Vec<(u32, ModelRecord)>,
    ) -> Result<(), ExecutionError> {
        let directory = format!("models/{name}");
        let listed: BTreeMap<String, &ObjectEntry> =
            files.iter().map(|file| (format!("{directory}/{}", file.name), file)).collect();
        let (mut expired, mut retained) = (BTreeMap::new(), Vec::new());
        for (rank, (version, record)) in records.into_iter().rev().enumerate() {
            let is_expired = self.policy.versions.is_some_and(|max_versions| rank >= max_versions.max(1))
                && listed.contains_key(&version_file(name, version))
                && !protected.contains(&version)
                && !self.in_use.contains(&record.artifact)
                && !self.in_use.contains(&record.pinned_reference());
            if is_expired {
                expired.insert(version, record);
            } else {
                // Protect the version that this one was warm-started from, which comes later in this loop.
                protected.extend(
                    record.warm_start.iter().filter(|parent| parent.name == record.name).filter_map(|parent| parent.version),
                );
                retained.push(record);
            }
        }

        // The aliases are read before and after the removal, to detect a concurrent promotion.
        if !expired.is_empty() {
            let aliases = self.registry.aliases(name).await?;
            let mut is_promoted = aliases.values().any(|version| expired.contains_key(version));
            if !is_promoted {
                let files: Vec<_> = expired.keys().map(|version| listed[&version_file(name, *version)].clone()).collect();
                self.remove(&directory, &files).await?;
                is_promoted = !self.policy.dry_run && self.registry.aliases(name).await? != aliases;
            }
            while is_promoted && let Some((version, record)) = expired.pop_last() {
                self.store.create(&version_file(name, version), &VersionedRecord::new(&record)).await?;
                retained.push(record);
            }
        }
        self.summary.versions.extend(expired.values().rev().map(ModelRecord::pinned_reference));

        let mut unused_exports: BTreeSet<String> =
            expired.into_values().flat_map(|record| record.exports.into_values()).map(|export| export.file).collect();
        for record in retained {
            // Reproducing the model, or scoring with some of its tables, reads the uploads that it was trained on.
            self.reachable.extend(record.job.tables.iter().flat_map(|table| extract_hashes(table.path.as_bytes())));
            let kept_extracts = record.result.extracts.iter().filter_map(|extract| extract.location.as_ref());
            self.reachable.extend(kept_extracts.flat_map(|location| extract_hashes(location.as_bytes())));
            let carried = self.registry.find_carried(&record).await?.into_iter().flat_map(|carried| carried.tables.into_values());
            carried.for_each(|location| self.reachable.extend(extract_hashes(location.as_bytes())));
            self.reachable.extend(record.blobs);
            // An export file may be shared with a removed version.
            unused_exports.retain(|file| record.exports.values().all(|export| export.file != *file));
            let documents = [Some(record.artifact), record.training_profile, record.warm_start.map(|parent| parent.artifact)];
            self.reachable.extend(documents.into_iter().flatten());
        }
        let files: Vec<ObjectEntry> = unused_exports.iter().filter_map(|file| listed.get(file).copied().cloned()).collect();
        self.remove(&directory, &files).await
    }

    /// Removes expired observations.
    ///
    /// The latest observation of each model is retained, because it holds the active violations and determines the next
    /// sequence number.
    async fn collect_observations(&mut self) -> Result<(), ExecutionError> {
        let Some(age) = self.policy.observations else { return Ok(()) };
        for (name, mut files) in group_by_directory(self.store.list(observation::OBSERVATIONS_DIR).await?) {
            let last_sequence = observation::ObservationLog::for_model(self.store, &name).read_hint().await?;
            files.retain(|file| file.name.trim_end_matches(".json").parse().is_ok_and(|number: u64| number < last_sequence));
            files.retain(|file| self.all_older_than(std::slice::from_ref(file), age));
            self.remove(&format!("{}/{name}", observation::OBSERVATIONS_DIR), &files).await?;
        }
        Ok(())
    }

    /// Removes the unreachable documents that are older than the horizon.
    async fn sweep_documents(&mut self) -> Result<(), ExecutionError> {
        let mut garbage = self.store.list("objects").await?;
        let stored: BTreeSet<String> =
            garbage.iter().filter_map(|file| file.name.strip_suffix(".json")).map(str::to_owned).collect();
        // Only a file whose name is a hash is a document. The record of a reuse stays as long as its document.
        let is_hash = |text: &str| extract_hashes(text.as_bytes()) == [text];
        let is_garbage = |name: &str| match name.strip_suffix(REUSED_SUFFIX) {
            Some(hash) => is_hash(hash) && !stored.contains(hash),
            None => name.strip_suffix(".json").is_some_and(|hash| is_hash(hash) && !self.reachable.contains(hash)),
        };
        garbage.retain(|file| file.modified_ms < self.horizon_ms && is_garbage(&file.name));
        let are_reused = stream::iter(garbage.clone()).map(|file| self.is_reused(file)).buffered(MAX_CONCURRENT_LOOKUPS);
        let are_reused: Vec<bool> = are_reused.boxed().try_collect().await?;
        let garbage = garbage.into_iter().zip(are_reused).filter_map(|(file, is_reused)| (!is_reused).then_some(file)).collect();
        let garbage = self.exclude_legacy_requests(garbage).await?;
        self.remove_unless_reused("objects", garbage, None).await
    }

    /// Removes the uploads and extracts that no retained job or model reads, and the downloads that no client has fetched.
    async fn sweep_transfers(&mut self) -> Result<(), ExecutionError> {
        for parent in [UPLOADS_DIR, DOWNLOADS_DIR, EXTRACTS_DIR, QUERY_BATCHES_DIR] {
            for (id, mut files) in group_by_directory(self.store.list(parent).await?) {
                let is_needed = match parent {
                    UPLOADS_DIR => self.reachable.contains(&id),
                    // Only its journal refers to the extracts of a running job.
                    EXTRACTS_DIR => self.reachable.contains(&id) || files.iter().any(|file| file.modified_ms >= self.horizon_ms),
                    _ => self.in_use.contains(&id),
                };
                // Ignore directories that Sheaf did not create.
                if is_needed
                    || check_id(&id).is_err()
                    || !self.all_older_than(&files, self.policy.min_age.max(TRANSFER_RETENTION))
                {
                    continue;
                }
                // Files are removed from the end of the list, and the one that shows a new use must go last.
                files.sort_by_key(|file| file.name != LAST_USED_FILE);
                let (directory, last_used) =
                    (format!("{parent}/{id}"), files.first().filter(|file| file.name == LAST_USED_FILE).cloned());
                self.remove_unless_reused(&directory, files, last_used.as_ref()).await?;
                self.prune(&directory).await?;
            }
        }
        Ok(())
    }

    /// Removes files under GC markers, except those that have been used again since they were listed. A use rewrites
    /// the file `last_used` if there is one, and otherwise the file itself.
    async fn remove_unless_reused(
        &mut self,
        directory: &str,
        mut garbage: Vec<ObjectEntry>,
        last_used: Option<&ObjectEntry>,
    ) -> Result<(), ExecutionError> {
        // A dry run only counts the files, so it needs no GC marker.
        if self.policy.dry_run {
            return self.remove(directory, &garbage).await;
        }
        while !garbage.is_empty() {
            let marker = format!("{GC_MARKER_DIR}/{}.json", ulid::Ulid::generate());
            // The marker is empty, so that it can be created on a full disk.
            self.store.write_bytes(&marker, bytes::Bytes::new()).await?;
            let result = self.remove_batch(directory, &mut garbage, last_used).await;
            self.store.remove(&marker).await.and(result)?;
        }
        Ok(())
    }

    /// Removes the job requests of older releases, and the documents that they reference, from `garbage`.
    ///
    /// A job that an older release accepted may still be queued in the coordinator's log, with nothing in the store but
    /// its request. Such a request has no `cause` key.
    async fn exclude_legacy_requests(&mut self, mut garbage: Vec<ObjectEntry>) -> Result<Vec<ObjectEntry>, ExecutionError> {
        let store = self.store;
        let read = |file: ObjectEntry| async move {
            store.read_bytes(&format!("objects/{}", file.name)).await.map(|bytes| (file, bytes.unwrap_or_default()))
        };
        // No request is large, and the parts of a pretrained model must not be read.
        let small: Vec<ObjectEntry> = garbage.iter().filter(|file| file.bytes < LARGE_DOCUMENT_BYTES).cloned().collect();
        let mut documents = stream::iter(small).map(read).buffered(MAX_CONCURRENT_OPENS).boxed();
        while let Some((file, bytes)) = documents.try_next().await? {
            if bytes.starts_with(b"{\"order\":")
                && serde_json::from_slice(&bytes).is_ok_and(|request: serde_json::Value| request.get("cause").is_none())
            {
                self.reachable.extend(extract_hashes(&bytes).into_iter().chain([file.name.replace(".json", "")]));
            }
        }
        garbage.retain(|file| !self.reachable.contains(file.name.trim_end_matches(".json")));
        Ok(garbage)
    }

    /// Does the work of [`Self::remove_unless_reused`] for as long as the current GC marker is valid.
    async fn remove_batch(
        &mut self,
        directory: &str,
        garbage: &mut Vec<ObjectEntry>,
        last_used: Option<&ObjectEntry>,
    ) -> Result<(), ExecutionError> {
        let start = Instant::now();
        while !garbage.is_empty() && start.elapsed() < GC_MARKER_VALIDITY {
            // The file that shows a new use is the first, and is removed on its own.
            let kept = usize::from(last_used.is_some() && garbage.len() > 1);
            let batch = garbage.split_off(garbage.len().saturating_sub(MAX_CONCURRENT_LOOKUPS).max(kept));
            let unused = match last_used {
                Some(file) if self.is_unchanged(directory, file).await? => batch,
                Some(_) => continue,
                None => {
                    let checks = try_join_all(batch.iter().map(|file| self.is_unchanged(directory, file))).await?;
                    batch.into_iter().zip(checks).filter_map(|(file, is_unchanged)| is_unchanged.then_some(file)).collect()
                }
            };
            // Check the time again, because a lookup may have stalled for so long that writers no longer wait for the marker.
            if start.elapsed() < GC_MARKER_VALIDITY * 10 {
                self.remove(directory, &unused).await?;
            }
        }
        Ok(())
    }

    /// Returns whether a file exists, and has not been written since it was listed.
    async fn is_unchanged(&self, directory: &str, listed: &ObjectEntry) -> Result<bool, ExecutionError> {
        let written_ms = self.store.stores.modified_ms(&self.store.location(&format!("{directory}/{}", listed.name))).await?;
        let is_reused = directory == "objects" && self.is_reused(listed.clone()).await?;
        Ok(!is_reused && written_ms.is_some_and(|written_ms| written_ms <= listed.modified_ms))
    }

    /// Returns whether a large document has been reused since the horizon, which does not rewrite it.
    async fn is_reused(&self, document: ObjectEntry) -> Result<bool, ExecutionError> {
        let Some(hash) = document.name.strip_suffix(".json").filter(|_| document.bytes >= LARGE_DOCUMENT_BYTES) else {
            return Ok(false);
        };
        let reused_ms = self.store.stores.modified_ms(&self.store.location(&format!("objects/{hash}{REUSED_SUFFIX}"))).await?;
        Ok(reused_ms.is_some_and(|reused_ms| reused_ms >= self.horizon_ms))
    }

    /// Removes empty directories, unless this is a dry run.
    async fn prune(&self, directory: &str) -> Result<(), ExecutionError> {
        if self.policy.dry_run { Ok(()) } else { self.store.remove_empty_directories(directory).await }
    }
}

/// Groups files by their first path component, and makes their names relative to it.
fn group_by_directory(files: Vec<ObjectEntry>) -> BTreeMap<String, Vec<ObjectEntry>> {
    let mut directories = BTreeMap::<_, Vec<_>>::new();
    for file in &files {
        if let Some((directory, name)) = file.name.split_once('/') {
            directories.entry(directory.to_owned()).or_default().push(ObjectEntry { name: name.to_owned(), ..file.clone() });
        }
    }
    directories
}

/// Returns every string or path segment in a JSON document that looks like a SHA-256 hash, regardless of its key.
fn extract_hashes(text: &[u8]) -> Vec<String> {
    let hashes = text
        .split(|byte| matches!(byte, b'"' | b'/'))
        .filter(|token| token.len() == 64 && token.iter().all(u8::is_ascii_hexdigit));
    hashes.map(|hash| String::from_utf8_lossy(hash).into_owned()).collect()
}
