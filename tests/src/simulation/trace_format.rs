//! Formats scheduler events, commands, log entries and store writes as compact trace lines.

use sheaf_cluster_scheduler::{ClusterLogEntry, LogEntryReply, SchedulerCommand, SchedulerEvent};

use super::store::StoreWrite;

/// Formats a scheduler event.
pub(super) fn format_event(event: &SchedulerEvent) -> String {
    match event {
        SchedulerEvent::WorkerJoined { worker, threads } => format!("worker {worker} joined with {threads} threads"),
        SchedulerEvent::WorkerLost { worker, reason } => format!("worker {worker} lost: {reason}"),
        SchedulerEvent::Heartbeat { worker } => format!("heartbeat from worker {worker}"),
        SchedulerEvent::DrainRequested { worker } => format!("drain requested for worker {worker}"),
        SchedulerEvent::JobQueued { job, namespace, priority, .. } => {
            format!("{job} queued in {namespace} with priority {priority}")
        }
        SchedulerEvent::CancelRequested { job } => format!("cancellation of {job} requested"),
        SchedulerEvent::JobEnded { job } => format!("{job} ended"),
        SchedulerEvent::StageOpened { stage, plan } => {
            let units = plan.boundaries.len();
            format!("{stage} opened: {} shards in {units} units, at most {:?} workers", plan.shards, plan.max_workers)
        }
        SchedulerEvent::StepReady { stage, step } => format!("{stage} step {step} ready"),
        SchedulerEvent::Prepared { worker, stage, token } => format!("worker {worker} prepared {stage} with token {token}"),
        SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest } => {
            format!(
                "worker {worker} sent {}:{} of {stage} step {step} with token {token}: {digest:016x}",
                block.level, block.index
            )
        }
        SchedulerEvent::ShardFailed { worker, stage, token, shard, message, .. } => {
            format!("worker {worker} failed shard {shard} of {stage} with token {token}: {message}")
        }
        SchedulerEvent::ShardsReturned { worker, stage, token, ranges } => {
            format!("worker {worker} returns {ranges:?} of {stage} with token {token}")
        }
        SchedulerEvent::StageClosed { stage } => format!("{stage} closed"),
        SchedulerEvent::SumArrived { .. }
        | SchedulerEvent::Exchange(_)
        | SchedulerEvent::Gang { .. }
        | SchedulerEvent::StepLoop(_)
        | SchedulerEvent::QuotasChanged { .. }
        | SchedulerEvent::ShortStatementFound { .. }
        | SchedulerEvent::LimitReached { .. }
        | SchedulerEvent::WorkerJoinedPool { .. }
        | SchedulerEvent::CapabilitiesAnnounced { .. }
        | SchedulerEvent::RequirementSet { .. } => {
            format!("{event:?}")
        }
        SchedulerEvent::Tick => "tick".to_owned(),
    }
}

/// Formats a scheduler command.
pub(super) fn format_command(command: &SchedulerCommand) -> String {
    match command {
        SchedulerCommand::StartJob { job } => format!("start {job}"),
        SchedulerCommand::FailJob { job, kind, message, .. } => format!("fail {job} ({kind:?}): {message}"),
        SchedulerCommand::CancelJob { job } => format!("cancel {job}"),
        SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
            format!("worker {worker} opens {stage} with token {token} and prepares {prepare:?}")
        }
        SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
            format!("worker {worker} computes {ranges:?} of {stage} step {step} with token {token}")
        }
        SchedulerCommand::CloseStage { worker, stage } => format!("worker {worker} closes {stage}"),
        SchedulerCommand::Accept { stage, step, block } => {
            format!("accept {}:{} of {stage} step {step}", block.level, block.index)
        }
        SchedulerCommand::Reject { worker, stage, step, block, reason } => {
            format!("reject {}:{} of {stage} step {step} from worker {worker}: {reason}", block.level, block.index)
        }
        SchedulerCommand::CompleteStep { stage, step } => format!("{stage} step {step} complete"),
        SchedulerCommand::AcceptSum { .. }
        | SchedulerCommand::RejectSum { .. }
        | SchedulerCommand::Exchange(_)
        | SchedulerCommand::Gang { .. }
        | SchedulerCommand::StepLoop(_) => {
            format!("{command:?}")
        }
        SchedulerCommand::Note(note) => format!("scheduling event in {}: {}", note.stage, note.text),
        SchedulerCommand::Disconnect { worker, reason } => format!("disconnect worker {worker}: {reason}"),
        SchedulerCommand::DrainDone { worker } => format!("release drained worker {worker}"),
    }
}

/// Formats a log entry.
pub(super) fn format_entry(entry: &ClusterLogEntry) -> String {
    match entry {
        ClusterLogEntry::KeyValuesUpdated { changes, .. } => format!("{} values stored", changes.len()),
        ClusterLogEntry::KeyValuesCompared { changes, .. } => format!("{} values stored if unchanged", changes.len()),
        ClusterLogEntry::CommitDecided { job, phase, .. } => format!("{job} decides to commit phase {phase}"),
        ClusterLogEntry::LeaderStarted { .. } => "leader started".to_owned(),
        ClusterLogEntry::JobSubmitted { job, key, .. } => format!("{job} submitted with key {key:?}"),
        ClusterLogEntry::JobStarted { job, .. } => format!("{job} started"),
        ClusterLogEntry::PhaseEntered { job, phase, .. } => format!("{job} enters {phase}"),
        ClusterLogEntry::PhaseFinished { job, number, document, .. } => format!("{job} finishes phase {number} with {document}"),
        ClusterLogEntry::Checkpoint { job, stage, step, .. } => format!("{job} checkpoint of stage {stage} before step {step}"),
        ClusterLogEntry::CancelRequested { job, .. } => format!("cancellation of {job} requested"),
        ClusterLogEntry::TokenUsed { token, .. } => format!("join token {token} used"),
        ClusterLogEntry::JobEnded { job, outcome, .. } => format!("{job} ended: {outcome:?}"),
    }
}

/// Formats the result of applying a log entry.
pub(super) fn format_reply(reply: &LogEntryReply) -> String {
    match reply {
        LogEntryReply::Ok => "ok".to_owned(),
        LogEntryReply::Submitted { job, is_new: fresh } => format!("{job}, fresh: {fresh}"),
        LogEntryReply::Rejected(reason) => format!("rejected: {reason}"),
    }
}

/// Formats a write to the object store.
pub(super) fn format_write(write: &StoreWrite) -> String {
    match write {
        StoreWrite::PutDocument(_) => "put a document".to_owned(),
        StoreWrite::PutFile { job, name, .. } => format!("put {job}/{name}"),
        StoreWrite::DeleteFile { job, name } => format!("delete {job}/{name}"),
        StoreWrite::DeleteAllFiles { job } => format!("delete the files of {job}"),
        StoreWrite::ClaimVersion { job, version } => format!("claim version {version} for {job}"),
        StoreWrite::CreateVersion { job, version } => format!("create version {version} for {job}"),
    }
}
