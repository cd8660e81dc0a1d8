//! Replicated state machine: the job records and other state that the coordinator has acknowledged to clients.
//!
//! The state changes only when a Raft log entry is applied. Every replica applies the same entries, and applying an
//! entry has no side effects.
//!
//! ```text
//! (JobSubmitted) ─▶ Queued ─ JobStarted ─▶ Running ─ JobEnded ─▶ Ended(outcome)
//!                     └────────────────── JobEnded ───────────────▶
//! ```
//!
//! Each entry carries the leader's time, and the state's clock is monotonic. [`ReplicatedState::apply`] never fails: an
//! invalid entry returns [`LogEntryReply::Rejected`] and changes only the clock.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::{JobId, Millis, Term};

/// Maximum size in bytes of a checkpoint that is stored inline in the log. Larger ones go to the object store.
pub const MAX_INLINE_CHECKPOINT_BYTES: usize = 64 * 1024;

/// Maximum number of ended jobs that are retained with their idempotency keys. The earliest to end are evicted first.
pub const MAX_ENDED_JOBS: usize = 10_000;

/// Maximum time for which an ended job is retained: 30 days.
pub const ENDED_JOB_RETENTION: Millis = Millis(30 * 24 * 3_600 * 1_000);

/// An entry of the Raft log.
///
/// Entries are stored with postcard, which identifies variants and fields by position, and every member must apply an
/// entry in the same way. An existing variant therefore never changes its fields or its effect. A new one is appended,
/// with a new storage format version. The members of a group are upgraded one at a time, so a leader may propose a new
/// variant only once every member can decode it. All releases that can form a group of several members know the
/// variants below.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterLogEntry {
    /// A new leader took over, which increments the term.
    LeaderStarted {
        /// Leader's time.
        now: Millis,
    },
    /// A client submitted a job, and it passed validation.
    JobSubmitted {
        /// The ID assigned to the job. Ignored if the idempotency key is already registered.
        job: JobId,
        /// Idempotency key. Submitting the same key again returns the first job.
        key: Option<String>,
        /// Content hash of the stored job request.
        spec: String,
        /// Higher runs first.
        priority: i32,
        /// The namespace that the job counts against for fair sharing.
        namespace: String,
        /// The time at which the job fails if it has not finished.
        deadline: Option<Millis>,
        /// Leader's time.
        now: Millis,
    },
    /// A job's driver starts. This is logged again after a leader change.
    JobStarted {
        /// The job.
        job: JobId,
        /// Leader's time.
        now: Millis,
    },
    /// A phase begins.
    PhaseEntered {
        /// The job.
        job: JobId,
        /// Name of the phase.
        phase: String,
        /// Sequence number of the phase within the job.
        number: u32,
        /// Leader's time.
        now: Millis,
    },
    /// A phase finished, and its result is final.
    PhaseFinished {
        /// The job.
        job: JobId,
        /// Sequence number of the phase.
        number: u32,
        /// A reference to the stored result, or a small inline JSON document.
        document: String,
        /// Leader's time.
        now: Millis,
    },
    /// State to resume training from.
    Checkpoint {
        /// The job.
        job: JobId,
        /// The stage number.
        stage: u32,
        /// The step that comes next.
        step: u64,
        /// The state.
        state: CheckpointLocation,
        /// Leader's time.
        now: Millis,
    },
    /// A client requested that the job be canceled.
    CancelRequested {
        /// The job.
        job: JobId,
        /// Leader's time.
        now: Millis,
    },
    /// A job reached its final state.
    JobEnded {
        /// The job.
        job: JobId,
        /// The job's outcome.
        outcome: JobOutcome,
        /// Leader's time.
        now: Millis,
    },
    /// A node joined with a one-time token. The log contains only the token's digest.
    TokenUsed {
        /// Digest of the token.
        token: String,
        /// Digest of the node's public key.
        key: String,
        /// Expiry time of the token. The record of its use is retained until then.
        expires: Millis,
        /// Leader's time.
        now: Millis,
    },
    /// An atomic update of the key-value state that outlives jobs: triggers with their progress, and unsent alerts.
    #[serde(rename = "Kept")]
    KeyValuesUpdated {
        /// Small JSON documents by key. `None` removes the key.
        changes: Vec<(String, Option<String>)>,
        /// Leader's time.
        now: Millis,
    },
    /// A compare-and-set of the key-value state. It is rejected unless all keys in `expected` have the given values.
    KeyValuesCompared {
        /// The values that the proposer has read. `None` means that the key does not exist.
        expected: Vec<(String, Option<String>)>,
        /// The changes, as in [`Self::KeyValuesUpdated`].
        changes: Vec<(String, Option<String>)>,
        /// Leader's time.
        now: Millis,
    },
    /// The current phase will make changes that users can see: it publishes a model, moves an alias or commits an
    /// output. The entry is rejected if the job's cancellation was requested before it.
    CommitDecided {
        /// The job.
        job: JobId,
        /// Sequence number of the phase.
        phase: u32,
        /// A reference to a stored document that describes the commit, if another leader needs one to complete it.
        document: Option<String>,
        /// Leader's time.
        now: Millis,
    },
}

/// The location of a checkpoint's bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckpointLocation {
    /// In the log entry itself, up to [`MAX_INLINE_CHECKPOINT_BYTES`].
    Inline(Vec<u8>),
    /// In the object store.
    Object {
        /// The object's name: its content hash, which newer releases follow with a `-` and a suffix.
        hash: String,
        /// Size in bytes.
        bytes: u64,
    },
}

/// The final outcome of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOutcome {
    /// All phases completed.
    Succeeded {
        /// A reference to the stored result, or a small inline JSON document.
        result: String,
    },
    /// The job failed.
    Failed {
        /// The machine-readable category of the failure.
        kind: FailKind,
        /// The error message for the user.
        message: String,
        /// A result that is available despite the failure, such as the metrics of a model that violated a threshold.
        result: Option<String>,
    },
    /// The job was canceled on request.
    Cancelled,
}

/// The category of a job failure. The client maps it to an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailKind {
    /// The job specification is invalid or cannot be satisfied.
    Job,
    /// An input is missing, unreadable or has changed.
    Input,
    /// The data is invalid, as with a failed check or a poison shard.
    Data,
    /// A metric threshold in the job file's `evaluate.limits` was violated.
    Limit,
    /// The job exceeded its deadline.
    Deadline,
    /// An internal error occurred in the cluster.
    Internal,
}

/// The lifecycle state of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// Accepted, not started.
    Queued,
    /// Started.
    Running,
    /// Finished, with the given outcome.
    Ended(JobOutcome),
}

/// A phase of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseRecord {
    /// The name of the phase.
    pub name: String,
    /// The start time.
    pub entered: Millis,
    /// The end time and result, once the phase has finished.
    pub finished: Option<PhaseCompletion>,
}

/// The end time and result of a phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseCompletion {
    /// The end time.
    #[serde(rename = "at")]
    pub finished_at: Millis,
    /// A reference to the stored result, or a small inline JSON document.
    pub document: String,
}

/// The newest checkpoint of a stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRecord {
    /// The stage number.
    pub stage: u32,
    /// The step that comes next.
    pub step: u64,
    /// The state.
    pub state: CheckpointLocation,
    /// When it was committed.
    #[serde(rename = "at")]
    pub committed_at: Millis,
}

/// The decision to commit the changes of a phase. See [`ClusterLogEntry::CommitDecided`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitDecision {
    /// Sequence number of the phase.
    pub phase: u32,
    /// A reference to the stored document that describes the commit, or a small inline JSON document.
    pub document: Option<String>,
}

/// The replicated record of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    /// The lifecycle state.
    pub state: JobState,
    /// Content hash of the stored job request.
    pub spec: String,
    /// The idempotency key that the job was submitted with.
    pub key: Option<String>,
    /// Higher runs first.
    pub priority: i32,
    /// The namespace that the job counts against for fair sharing.
    pub namespace: String,
    /// The time at which the job fails if it has not finished.
    pub deadline: Option<Millis>,
    /// When it was submitted.
    pub submitted: Millis,
    /// When its driver first started.
    pub started: Option<Millis>,
    /// Number of times that a new leader resumed the job.
    pub restarts: u32,
    /// When it ended.
    pub ended: Option<Millis>,
    /// Term of the leader that last started it.
    pub term: Term,
    /// Whether a client has requested cancellation.
    pub cancel_requested: bool,
    /// Phases by number.
    pub phases: BTreeMap<u32, PhaseRecord>,
    /// The latest checkpoint of each stage in the current phase. Cleared when the phase ends.
    #[serde(default)]
    pub checkpoints: BTreeMap<u32, CheckpointRecord>,
    /// The latest commit decision.
    #[serde(default)]
    pub commit_decision: Option<CommitDecision>,
}

/// The replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedState {
    /// Term of the newest leader; 0 before the first.
    pub term: Term,
    /// Jobs by id.
    pub jobs: BTreeMap<JobId, JobRecord>,
    /// Jobs by idempotency key.
    #[serde(rename = "keys")]
    pub jobs_by_key: BTreeMap<String, JobId>,
    /// Ended jobs ordered by end time, so that the oldest can be evicted.
    #[serde(rename = "ended")]
    pub ended_jobs: BTreeSet<(Millis, JobId)>,
    /// Largest time seen in an entry.
    pub clock: Millis,
    /// Used join tokens by digest, retained until they expire.
    #[serde(rename = "tokens")]
    pub used_tokens: BTreeMap<String, UsedToken>,
    /// The key-value state written by [`ClusterLogEntry::KeyValuesUpdated`] and [`ClusterLogEntry::KeyValuesCompared`].
    #[serde(default)]
    #[serde(rename = "kept")]
    pub key_values: BTreeMap<String, String>,
}

/// A join token that was used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedToken {
    /// Digest of the public key of the node that used it.
    pub key: String,
    /// The expiry time of the token.
    pub expires: Millis,
}

/// The result of applying a log entry, returned to its proposer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogEntryReply {
    /// The job is recorded in the log.
    Submitted {
        /// The job's ID. If the idempotency key was already registered, this is the ID of the earlier job.
        job: JobId,
        /// Whether this entry created the job.
        #[serde(rename = "fresh")]
        is_new: bool,
    },
    /// The entry was applied, or an identical one had been applied before.
    Ok,
    /// The entry was invalid for the given reason, and changed nothing but the clock.
    Rejected(String),
}

impl ReplicatedState {
    /// Applies the next entry of the log.
    pub fn apply(&mut self, entry: ClusterLogEntry) -> LogEntryReply {
        match self.try_apply(entry) {
            Ok(reply) => reply,
            Err(reason) => LogEntryReply::Rejected(reason),
        }
    }

    fn try_apply(&mut self, entry: ClusterLogEntry) -> Result<LogEntryReply, String> {
        match entry {
            ClusterLogEntry::LeaderStarted { now } => {
                self.advance_clock(now);
                self.term = Term(self.term.0.saturating_add(1));
                Ok(LogEntryReply::Ok)
            }
            ClusterLogEntry::JobSubmitted { job, key, spec, priority, namespace, deadline, now } => {
                let submitted = self.advance_clock(now);
                self.evict_ended_jobs();
                self.submit(job, JobRecord::queued(key, spec, priority, namespace, deadline, submitted))
            }
            ClusterLogEntry::JobStarted { job, now } => {
                let term = self.term;
                self.update_job(&job, now, |record, now| record.start(term, now))
            }
            ClusterLogEntry::PhaseEntered { job, phase, number, now } => {
                self.update_job(&job, now, |record, now| record.enter_phase(phase, number, now))
            }
            ClusterLogEntry::PhaseFinished { job, number, document, now } => {
                self.update_job(&job, now, |record, now| record.finish_phase(number, document, now))
            }
            ClusterLogEntry::Checkpoint { job, stage, step, state, now } => self.update_job(&job, now, |record, now| {
                record.save_checkpoint(CheckpointRecord { stage, step, state, committed_at: now })
            }),
            ClusterLogEntry::CancelRequested { job, now } => self.update_job(&job, now, |record, _| record.request_cancel()),
            ClusterLogEntry::JobEnded { job, outcome, now } => {
                let reply = self.update_job(&job, now, |record, now| record.end(outcome, now))?;
                self.index_ended_job(job);
                Ok(reply)
            }
            ClusterLogEntry::TokenUsed { token, key, expires, now } => self.use_token(token, UsedToken { key, expires }, now),
            ClusterLogEntry::KeyValuesUpdated { changes, now } => self.compare_and_set(&[], changes, now),
            ClusterLogEntry::KeyValuesCompared { expected, changes, now } => self.compare_and_set(&expected, changes, now),
            ClusterLogEntry::CommitDecided { job, phase, document, now } => {
                self.update_job(&job, now, |record, _| record.decide_commit(CommitDecision { phase, document }))
            }
        }
    }

    /// Applies `changes` to the key-value state if all keys in `expected` have the given values.
    fn compare_and_set(
        &mut self,
        expected: &[(String, Option<String>)],
        changes: Vec<(String, Option<String>)>,
        now: Millis,
    ) -> Result<LogEntryReply, String> {
        self.advance_clock(now);
        if let Some((name, _)) = expected.iter().find(|(name, value)| self.key_values.get(name) != value.as_ref()) {
            return Err(format!("{name} has changed since it was read"));
        }
        for (name, value) in changes {
            match value {
                Some(value) => self.key_values.insert(name, value),
                None => self.key_values.remove(&name),
            };
        }
        Ok(LogEntryReply::Ok)
    }

    /// Advances the monotonic clock to `now`, unless it is already later, and returns its value.
    fn advance_clock(&mut self, now: Millis) -> Millis {
        self.clock = self.clock.max(now);
        self.clock
    }

    /// Adds a job that has ended to the eviction order, and evicts the jobs that exceed the limits.
    fn index_ended_job(&mut self, job: JobId) {
        if let Some(ended_at) = self.jobs.get(&job).and_then(|record| record.ended) {
            self.ended_jobs.insert((ended_at, job));
        }
        self.evict_ended_jobs();
    }

    /// Evicts ended jobs that exceed the count or age limit, oldest first. Every replica evicts them at the same entry.
    fn evict_ended_jobs(&mut self) {
        while let Some((ended_at, _)) = self.ended_jobs.first()
            && (self.ended_jobs.len() > MAX_ENDED_JOBS || self.clock.since(*ended_at) > ENDED_JOB_RETENTION)
        {
            let Some((_, job)) = self.ended_jobs.pop_first() else { return };
            let key = self.jobs.remove(&job).and_then(|record| record.key);
            if let Some(key) = key.filter(|key| self.jobs_by_key.get(key) == Some(&job)) {
                self.jobs_by_key.remove(&key);
            }
        }
    }

    /// Applies `change` to a job's record, passing it the monotonic time. Fails if the job is unknown or `change`
    /// fails.
    fn update_job(
        &mut self,
        job: &JobId,
        now: Millis,
        change: impl FnOnce(&mut JobRecord, Millis) -> Result<(), String>,
    ) -> Result<LogEntryReply, String> {
        let now = self.advance_clock(now);
        let record = self.jobs.get_mut(job).ok_or_else(|| format!("job {job} not found"))?;
        change(record, now).map_err(|reason| format!("job {job}: {reason}"))?;
        Ok(LogEntryReply::Ok)
    }

    /// Records the use of a one-time join token.
    ///
    /// The same public key may present the token again, so that a node can retry after a lost response. Only expired
    /// tokens are evicted, and the clock is monotonic, so an evicted token cannot be reused.
    fn use_token(&mut self, token: String, usage: UsedToken, now: Millis) -> Result<LogEntryReply, String> {
        let now = self.advance_clock(now);
        if usage.expires <= now {
            return Err("the join token has expired according to the cluster's clock; create a new one".to_owned());
        }
        if let Some(previous) = self.used_tokens.get(&token) {
            let is_same_node = previous.key == usage.key;
            return is_same_node
                .then_some(LogEntryReply::Ok)
                .ok_or("the join token has been used already and is valid only once; create a new one".to_owned());
        }
        self.used_tokens.retain(|_, previous| previous.expires > now);
        self.used_tokens.insert(token, usage);
        Ok(LogEntryReply::Ok)
    }

    /// Adds a job, unless its idempotency key or its ID is already registered.
    fn submit(&mut self, job: JobId, record: JobRecord) -> Result<LogEntryReply, String> {
        if let Some(existing_job) = record.key.as_ref().and_then(|key| self.jobs_by_key.get(key)) {
            return Ok(LogEntryReply::Submitted { job: existing_job.clone(), is_new: false });
        }
        if let Some(existing) = self.jobs.get(&job) {
            // A client that received no response may retry, so an identical proposal refers to the same job.
            let is_duplicate = existing.spec == record.spec && existing.key == record.key;
            return if is_duplicate {
                Ok(LogEntryReply::Submitted { job, is_new: false })
            } else {
                Err(format!("job {job} already exists with a different specification; submit it under a new ID"))
            };
        }
        if let Some(key) = &record.key {
            self.jobs_by_key.insert(key.clone(), job.clone());
        }
        self.jobs.insert(job.clone(), record);
        Ok(LogEntryReply::Submitted { job, is_new: true })
    }
}

impl JobRecord {
    fn queued(
        key: Option<String>,
        spec: String,
        priority: i32,
        namespace: String,
        deadline: Option<Millis>,
        submitted: Millis,
    ) -> Self {
        Self {
            state: JobState::Queued,
            spec,
            key,
            priority,
            namespace,
            deadline,
            submitted,
            started: None,
            restarts: 0,
            ended: None,
            term: Term(0),
            cancel_requested: false,
            phases: BTreeMap::new(),
            checkpoints: BTreeMap::new(),
            commit_decision: None,
        }
    }

    /// Returns whether the job has reached its final state.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, JobState::Ended(_))
    }

    /// Returns whether the job has decided a commit and has not entered another phase since. Its driver must then run,
    /// even if the job has been cancelled or its deadline has passed.
    pub fn is_committing(&self) -> bool {
        let last_phase = self.phases.keys().next_back();
        !self.has_ended() && self.commit_decision.as_ref().is_some_and(|decision| Some(&decision.phase) == last_phase)
    }

    fn ensure_running(&self) -> Result<(), String> {
        match self.state {
            JobState::Running => Ok(()),
            JobState::Queued => Err("not started yet".to_owned()),
            JobState::Ended(_) => Err("already ended".to_owned()),
        }
    }

    fn start(&mut self, term: Term, now: Millis) -> Result<(), String> {
        if self.has_ended() {
            return Err("already ended".to_owned());
        }
        self.state = JobState::Running;
        match self.started {
            None => self.started = Some(now),
            // A repeated entry within the same term does not count as a restart.
            Some(_) if self.term < term => self.restarts = self.restarts.saturating_add(1),
            Some(_) => {}
        }
        self.term = term;
        Ok(())
    }

    fn enter_phase(&mut self, name: String, number: u32, now: Millis) -> Result<(), String> {
        self.ensure_running()?;
        if let Some(existing) = self.phases.get(&number) {
            // A new leader re-enters the phase that was in progress.
            return match (existing.name == name, &existing.finished) {
                (true, None) => Ok(()),
                (true, Some(_)) => Err(format!("phase {number} ({name}) has already finished")),
                (false, _) => Err(format!("phase {number} is {}, not {name}", existing.name)),
            };
        }
        if let Some((last_number, _)) = self.phases.last_key_value()
            && *last_number > number
        {
            return Err(format!("cannot enter phase {number} ({name}) after phase {last_number}; phase numbers must increase"));
        }
        self.phases.insert(number, PhaseRecord { name, entered: now, finished: None });
        Ok(())
    }

    fn finish_phase(&mut self, number: u32, document: String, now: Millis) -> Result<(), String> {
        self.ensure_running()?;
        let phase = self.phases.get_mut(&number).ok_or_else(|| format!("phase {number} was never entered"))?;
        match &phase.finished {
            None => {
                phase.finished = Some(PhaseCompletion { finished_at: now, document });
                self.checkpoints.clear();
                Ok(())
            }
            Some(existing) if existing.document == document => Ok(()),
            Some(_) => Err(format!("phase {number} has already finished with a different result")),
        }
    }

    fn save_checkpoint(&mut self, checkpoint: CheckpointRecord) -> Result<(), String> {
        self.ensure_running()?;
        if let CheckpointLocation::Inline(bytes) = &checkpoint.state
            && bytes.len() > MAX_INLINE_CHECKPOINT_BYTES
        {
            return Err(format!(
                "checkpoint of {} bytes is too large for the log; write it to the object store instead",
                bytes.len()
            ));
        }
        // An earlier step may replace a later one: that happens when a leader finds the latest checkpoint corrupt.
        self.checkpoints.insert(checkpoint.stage, checkpoint);
        Ok(())
    }

    fn decide_commit(&mut self, decision: CommitDecision) -> Result<(), String> {
        self.ensure_running()?;
        // A new leader repeats the decision of the phase that it resumes.
        if self.commit_decision.as_ref() == Some(&decision) {
            return Ok(());
        }
        if self.cancel_requested {
            return Err("cancellation was requested".to_owned());
        }
        if self.phases.last_key_value().is_none_or(|(number, phase)| *number != decision.phase || phase.finished.is_some()) {
            return Err(format!("phase {} is not in progress", decision.phase));
        }
        self.commit_decision = Some(decision);
        Ok(())
    }

    fn request_cancel(&mut self) -> Result<(), String> {
        if self.has_ended() {
            return Err("already ended".to_owned());
        }
        self.cancel_requested = true;
        Ok(())
    }

    fn end(&mut self, outcome: JobOutcome, now: Millis) -> Result<(), String> {
        match &self.state {
            JobState::Ended(existing) if *existing == outcome => Ok(()),
            JobState::Ended(_) => Err("already ended with a different outcome".to_owned()),
            JobState::Queued | JobState::Running => {
                self.state = JobState::Ended(outcome);
                self.ended = Some(now);
                self.checkpoints.clear();
                // Only a job that is resumed reads its inline documents.
                let phases = self.phases.values_mut().filter_map(|phase| Some(&mut phase.finished.as_mut()?.document));
                let decision = self.commit_decision.as_mut().and_then(|decision| decision.document.as_mut());
                phases
                    .chain(decision)
                    .filter(|document| document.starts_with('{'))
                    .for_each(|document| *document = String::new());
                Ok(())
            }
        }
    }
}
