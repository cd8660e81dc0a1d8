//! Garbage collection of the store.
//!
//! Removes the documents that no job or model references and, on request, old jobs, model versions and observations. It
//! can run concurrently with any other operation; the GC roots module describes the protocol. If a root cannot be read,
//! collection stops before any document is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;
use sheaf_storage::stores::{ObjectEntry, is_remote};

use crate::error::{ExecutionError, ExecutionErrorKind};
use crate::gc_roots::{GC_MARKER_DIR, GC_MARKER_VALIDITY, JobGcRoots, ROOTS_FILE, RUNNING_FILE, RunningMarker};
use crate::json_store::JsonStore;
use crate::registry::{ModelRecord, ModelRegistry, rollback_stack, version_file};
use crate::trigger::JobTemplate;
use crate::versioned::VersionedRecord;
use crate::{observation, retry};

const DAY: Duration = Duration::from_secs(86_400);
/// Days without a write after which a `sheaf run` job is assumed to have been killed.
const ASSUME_KILLED_AFTER_DAYS: u32 = 7;
/// Days for which a coordinator remembers a job.
///
/// Older releases do not record GC roots, so one of their jobs may need any document for this long.
const JOB_HISTORY_DAYS: u32 = 30;

/// The retention policy of a garbage collection. A limit of `None` retains everything of that kind.
#[derive(Debug, Clone)]
pub struct RetentionPolicy {
    /// The time for which finished jobs are retained, with their logs, results and unpublished models.
    pub jobs: Option<Duration>,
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
        Self { jobs: None, versions: None, observations: None, min_age: DAY / 24, abandoned: Vec::new(), dry_run: false }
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
    pub held_by: Option<String>,
}

/// Collects the garbage in a registry's store.
pub async fn collect_garbage(registry: &ModelRegistry, policy: &RetentionPolicy) -> Result<GcSummary, ExecutionError> {
    let now_ms = crate::now_ns() / 1_000_000;
    let (needed, in_use, cleaned) = Default::default();
    let horizon_ms = now_ms - policy.min_age.as_millis() as i64;
    let mut cleaner = GarbageCollector {
        registry,
        shelf: registry.json_store(),
        policy,
        now_ms,
        horizon_ms,
        reachable: needed,
        in_use,
        summary: cleaned,
    };
    cleaner.mark_trigger_references().await?;
    // Scan jobs before models. A job that finishes in between has published its model by the time models are scanned.
    let mut jobs = group_by_directory(cleaner.shelf.list("jobs").await?);
    // Ignore directories that Sheaf did not create.
    jobs.retain(|job, _| ulid::Ulid::from_string(job).is_ok() || job.starts_with("import-"));
    if let Some(job) = policy.abandoned.iter().find(|job| !jobs.contains_key(*job)) {
        return Err(ExecutionError::new(
            ExecutionErrorKind::Job,
            format!("job {job} not found in the store; specify the full job ID"),
        ));
    }
    for (job, files) in jobs {
        cleaner.collect_job(&job, &files).await?;
    }
    for (name, files) in group_by_directory(cleaner.shelf.list("models").await?) {
        cleaner.collect_model(&name, &files).await?;
    }
    cleaner.collect_observations().await?;
    cleaner.sweep_documents().await?;
    Ok(cleaner.summary)
}

/// The state of one mark-and-sweep pass.
struct GarbageCollector<'a> {
    registry: &'a ModelRegistry,
    shelf: &'a JsonStore,
    policy: &'a RetentionPolicy,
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
    fn all_older_than(&self, files: &[ObjectEntry], age: Duration) -> bool {
        files.iter().all(|file| self.now_ms - file.written_ms > age.as_millis() as i64)
    }

    async fn remove(&mut self, directory: &str, file: &ObjectEntry) -> Result<(), ExecutionError> {
        self.summary.files += 1;
        self.summary.bytes += file.bytes;
        if self.policy.dry_run { Ok(()) } else { self.shelf.remove(&format!("{directory}/{}", file.name)).await }
    }

    async fn mark_trigger_references(&mut self) -> Result<(), ExecutionError> {
        for file in self.shelf.list("triggers").await?.iter().filter(|file| file.name.contains("/job-")) {
            let Some(template) = self.shelf.read::<JobTemplate>(&format!("triggers/{}", file.name)).await? else { continue };
            let job = template.instantiate(crate::now_ns()).map_err(ExecutionError::internal)?;
            let named = job.model.iter().chain(job.evaluate.baselines()).map(String::as_str).chain(job.warm_start());
            self.in_use.extend(named.map(str::to_owned));
        }
        Ok(())
    }

    /// Removes a job if it has expired or was abandoned. Otherwise marks the documents that it references.
    async fn collect_job(&mut self, job: &String, files: &[ObjectEntry]) -> Result<(), ExecutionError> {
        let directory = format!("jobs/{job}");
        // Read in this order, because a job records its result as a root before it removes its running marker.
        let running: Option<RunningMarker> = self.shelf.read(&format!("{directory}/{RUNNING_FILE}")).await?;
        let needs: Option<JobGcRoots> = self.shelf.read(&format!("{directory}/{ROOTS_FILE}")).await?;
        let is_killed = running.as_ref().is_some_and(|running| !running.durable)
            && self.all_older_than(files, DAY * ASSUME_KILLED_AFTER_DAYS);
        let is_abandoned = is_killed || self.policy.abandoned.contains(job);
        let is_unknown = needs.is_none()
            && files.iter().any(|file| file.name != "published.json")
            && !self.all_older_than(files, DAY * JOB_HISTORY_DAYS);
        let is_unfinished =
            !is_abandoned && (running.is_some() || is_unknown || needs.as_ref().is_some_and(|needs| !needs.ended));
        if !is_unfinished
            && !self.in_use.contains(job)
            && (is_abandoned || self.policy.jobs.is_some_and(|age| self.all_older_than(files, age)))
        {
            // Remove the roots file last. Without it, the directory would look like a job of an older release.
            for file in
                files.iter().filter(|file| file.name != ROOTS_FILE).chain(files.iter().filter(|file| file.name == ROOTS_FILE))
            {
                self.remove(&directory, file).await?;
            }
            self.summary.jobs.push(job.clone());
            return self.prune(&directory);
        }
        if running.is_some() || is_unknown {
            // The ULID encodes when the job was accepted. Subtract a margin because stores report times only to the
            // second.
            let accepted = ulid::Ulid::from_string(job).ok().map(|id| id.timestamp_ms() as i64);
            let began = files.iter().map(|file| file.written_ms).chain(accepted).min().unwrap_or(0) - 2000;
            if began < self.horizon_ms {
                (self.horizon_ms, self.summary.held_by) = (began, Some(job.clone()));
            }
        }
        let documents = needs.map(|needs| needs.documents).unwrap_or_default();
        for file in documents.iter().map(|hash| format!("objects/{hash}.json")).chain([format!("{directory}/model.json")]) {
            let referenced = extract_hashes(&self.shelf.read_bytes(&file).await?.unwrap_or_default());
            self.in_use.extend(referenced.iter().filter(|_| is_unfinished).cloned());
            self.reachable.extend(referenced);
        }
        self.reachable.extend(documents);
        if is_unfinished { Ok(()) } else { self.prune(&directory) }
    }

    /// Returns the versions that are always retained: those with an alias, those that one rollback restores, and the
    /// latest.
    async fn protected_versions(&self, name: &str) -> Result<BTreeSet<u32>, ExecutionError> {
        let (aliases, history) = (self.registry.aliases(name).await?, self.registry.history(name).await?);
        let earlier = aliases.keys().filter_map(|alias| rollback_stack(&history, alias).pop());
        let named: Vec<u32> = earlier.chain(aliases.values().copied()).collect();
        Ok(named.into_iter().chain(self.registry.resolve_version(name).await?).collect())
    }

    /// Removes the expired versions of a model with their exports, and marks the documents of the other versions.
    async fn collect_model(&mut self, name: &str, files: &[ObjectEntry]) -> Result<(), ExecutionError> {
        let (folder, mut protected) = (format!("models/{name}"), self.protected_versions(name).await?);
        let (mut removed_exports, mut exports) = (Vec::new(), BTreeSet::new());
        for (rank, version) in self.registry.versions(name).await?.into_iter().rev().enumerate() {
            let Some(record) = self.shelf.read_versioned::<ModelRecord>(&version_file(name, version)).await? else { continue };
            let is_old = self.policy.versions.is_some_and(|most| rank >= most.max(1));
            let file = files.iter().find(|file| format!("{folder}/{}", file.name) == version_file(name, version));
            if let Some(file) = file.filter(|_| {
                is_old
                    && !protected.contains(&version)
                    && !self.in_use.contains(&record.artifact)
                    && !self.in_use.contains(&record.pinned_reference())
            }) {
                let aliases = self.registry.aliases(name).await?;
                if !aliases.values().any(|named| *named == version) {
                    self.remove(&folder, file).await?;
                    if self.registry.aliases(name).await? == aliases || self.policy.dry_run {
                        self.summary.versions.push(record.pinned_reference());
                        removed_exports.extend(record.exports.into_values().map(|export| export.file));
                        continue;
                    }
                    // The aliases changed, so this version may just have been promoted. Restore it.
                    self.shelf.create(&version_file(name, version), &VersionedRecord::new(&record)).await?;
                }
            }
            protected
                .extend(record.warm_start.iter().filter(|parent| parent.name == record.name).filter_map(|parent| parent.version));
            exports.extend(record.exports.into_values().map(|export| export.file));
            self.reachable.extend(
                [Some(record.artifact), record.training_profile, record.warm_start.map(|parent| parent.artifact)]
                    .into_iter()
                    .flatten(),
            );
        }
        removed_exports.retain(|export| !exports.contains(export));
        for file in files.iter().filter(|file| removed_exports.contains(&format!("{folder}/{}", file.name))) {
            self.remove(&folder, file).await?;
        }
        Ok(())
    }

    /// Removes expired observations.
    ///
    /// The latest observation of each model is retained, because it holds the active violations and determines the next
    /// sequence number.
    async fn collect_observations(&mut self) -> Result<(), ExecutionError> {
        let Some(age) = self.policy.observations else { return Ok(()) };
        for (name, mut files) in group_by_directory(self.shelf.list(observation::OBSERVATIONS_DIR).await?) {
            let last = observation::ObservationLog::for_model(self.shelf, &name).read_hint().await?;
            files.retain(|file| file.name.trim_end_matches(".json").parse().is_ok_and(|number: u64| number < last));
            files.retain(|file| self.all_older_than(std::slice::from_ref(file), age));
            for file in &files {
                self.remove(&format!("{}/{name}", observation::OBSERVATIONS_DIR), file).await?;
            }
        }
        Ok(())
    }

    /// Removes the unreachable documents that are older than the horizon.
    async fn sweep_documents(&mut self) -> Result<(), ExecutionError> {
        let mut unneeded = self.shelf.list("objects").await?;
        let is_unneeded = |hash: &str| extract_hashes(hash.as_bytes()) == [hash] && !self.reachable.contains(hash);
        unneeded.retain(|file| file.written_ms < self.horizon_ms && file.name.strip_suffix(".json").is_some_and(is_unneeded));
        let mut unneeded = self.exclude_legacy_requests(unneeded).await?;
        while let Some(file) = unneeded.pop_if(|_| self.policy.dry_run) {
            self.remove("objects", &file).await?;
        }
        while !unneeded.is_empty() {
            let marker = format!("{GC_MARKER_DIR}/{}.json", ulid::Ulid::new());
            // The marker is empty, so that it can be created on a full disk.
            self.shelf.write_bytes(&marker, bytes::Bytes::new()).await?;
            let removed = self.remove_batch(&mut unneeded).await;
            self.shelf.remove(&marker).await.and(removed)?;
        }
        Ok(())
    }

    /// Removes the job requests of older releases, and the documents that they reference, from `unneeded`.
    ///
    /// A job that an older release accepted may still be queued in the coordinator's log, with nothing in the store but
    /// its request. Such a request has no `cause` key.
    async fn exclude_legacy_requests(&mut self, mut unneeded: Vec<ObjectEntry>) -> Result<Vec<ObjectEntry>, ExecutionError> {
        for file in &unneeded {
            let bytes = self.shelf.read_bytes(&format!("objects/{}", file.name)).await?.unwrap_or_default();
            if bytes.starts_with(b"{\"order\":")
                && serde_json::from_slice(&bytes).is_ok_and(|order: serde_json::Value| order.get("cause").is_none())
            {
                self.reachable.extend(extract_hashes(&bytes).into_iter().chain([file.name.replace(".json", "")]));
            }
        }
        unneeded.retain(|file| !self.reachable.contains(file.name.trim_end_matches(".json")));
        Ok(unneeded)
    }

    /// Removes documents for as long as the current GC marker is valid. Skips any that were rewritten since they were
    /// listed.
    async fn remove_batch(&mut self, unneeded: &mut Vec<ObjectEntry>) -> Result<(), ExecutionError> {
        let began = Instant::now();
        while let Some(file) = unneeded.pop_if(|_| began.elapsed() < GC_MARKER_VALIDITY) {
            let location = self.shelf.location(&format!("objects/{}", file.name));
            let written = retry::with_store_retries(|| self.shelf.stores.written_ms(&location)).await?;
            if written.is_some_and(|written| written <= file.written_ms) && began.elapsed() < GC_MARKER_VALIDITY * 10 {
                self.remove("objects", &file).await?;
            }
        }
        Ok(())
    }

    /// Removes the empty directories of a finished job. Object stores have no directories.
    fn prune(&self, folder: &str) -> Result<(), ExecutionError> {
        fn prune(folder: &Path) {
            let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).for_each(|entry| prune(&entry.path()));
            // This fails, as intended, if the directory is not empty.
            let _ = std::fs::remove_dir(folder);
        }
        if !self.policy.dry_run && !is_remote(&self.shelf.base) {
            prune(&self.shelf.stores.resolve_local_path(&self.shelf.location(folder))?);
        }
        Ok(())
    }
}

/// Groups files by their first path component, and makes their names relative to it.
fn group_by_directory(files: Vec<ObjectEntry>) -> BTreeMap<String, Vec<ObjectEntry>> {
    let mut folders = BTreeMap::<_, Vec<_>>::new();
    for file in &files {
        if let Some((folder, name)) = file.name.split_once('/') {
            folders.entry(folder.to_owned()).or_default().push(ObjectEntry { name: name.to_owned(), ..*file });
        }
    }
    folders
}

/// Returns every string in a JSON document that looks like a SHA-256 hash, regardless of its key.
fn extract_hashes(text: &[u8]) -> Vec<String> {
    let found = text.split(|byte| *byte == b'"').filter(|word| word.len() == 64 && word.iter().all(u8::is_ascii_hexdigit));
    found.map(|hash| String::from_utf8_lossy(hash).into_owned()).collect()
}
