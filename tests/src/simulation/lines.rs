//! Formats scheduler events, commands and log entries as compact trace lines.

use sheaf_cluster::{Command, Entry, Event, Reply};

/// Formats a scheduler event.
pub(super) fn event(event: &Event) -> String {
    match event {
        Event::WorkerJoined { worker, threads } => format!("worker {worker} joined with {threads} threads"),
        Event::WorkerLost { worker, reason } => format!("worker {worker} lost: {reason}"),
        Event::Heartbeat { worker } => format!("heartbeat from worker {worker}"),
        Event::DrainRequested { worker } => format!("drain requested for worker {worker}"),
        Event::JobQueued { job, namespace, priority, .. } => format!("{job} queued in {namespace} with priority {priority}"),
        Event::CancelRequested { job } => format!("cancellation of {job} requested"),
        Event::JobEnded { job } => format!("{job} ended"),
        Event::StageOpened { stage, plan } => {
            let units = plan.boundaries.len();
            format!("{stage} opened: {} shards in {units} units, at most {:?} workers", plan.shards, plan.max_workers)
        }
        Event::StepReady { stage, step } => format!("{stage} step {step} ready"),
        Event::Prepared { worker, stage, token } => format!("worker {worker} prepared {stage} with token {token}"),
        Event::BlockArrived { worker, stage, step, token, block, digest } => {
            format!("worker {worker} sent {}:{} of {stage} step {step} with token {token}: {digest:016x}", block.level, block.index)
        }
        Event::ShardFailed { worker, stage, token, shard, message, .. } => {
            format!("worker {worker} failed shard {shard} of {stage} with token {token}: {message}")
        }
        Event::ShardsReturned { worker, stage, token, ranges } => {
            format!("worker {worker} returns {ranges:?} of {stage} with token {token}")
        }
        Event::StageClosed { stage } => format!("{stage} closed"),
        Event::SumArrived { .. } | Event::Exchange(_) => format!("{event:?}"),
        Event::Tick => "tick".to_owned(),
    }
}

/// Formats a scheduler command.
pub(super) fn command(command: &Command) -> String {
    match command {
        Command::StartJob { job } => format!("start {job}"),
        Command::FailJob { job, kind, message, .. } => format!("fail {job} ({kind:?}): {message}"),
        Command::CancelJob { job } => format!("cancel {job}"),
        Command::OpenStage { worker, stage, token, prepare } => {
            format!("worker {worker} opens {stage} with token {token} and prepares {prepare:?}")
        }
        Command::Compute { worker, stage, step, token, ranges } => {
            format!("worker {worker} computes {ranges:?} of {stage} step {step} with token {token}")
        }
        Command::CloseStage { worker, stage } => format!("worker {worker} closes {stage}"),
        Command::Accept { stage, step, block } => format!("accept {}:{} of {stage} step {step}", block.level, block.index),
        Command::Refuse { worker, stage, step, block, reason } => {
            format!("reject {}:{} of {stage} step {step} from worker {worker}: {reason}", block.level, block.index)
        }
        Command::CompleteStep { stage, step } => format!("{stage} step {step} complete"),
        Command::AcceptSum { .. } | Command::RefuseSum { .. } | Command::Exchange(_) => format!("{command:?}"),
        Command::Note(note) => format!("scheduling event in {}: {}", note.stage, note.text),
        Command::Disconnect { worker, reason } => format!("disconnect worker {worker}: {reason}"),
        Command::DrainDone { worker } => format!("release drained worker {worker}"),
    }
}

/// Formats a log entry.
pub(super) fn entry(entry: &Entry) -> String {
    match entry {
        Entry::Kept { changes, .. } => format!("{} values stored", changes.len()),
        Entry::LeaderStarted { .. } => "leader started".to_owned(),
        Entry::JobSubmitted { job, key, .. } => format!("{job} submitted with key {key:?}"),
        Entry::JobStarted { job, .. } => format!("{job} started"),
        Entry::PhaseEntered { job, phase, .. } => format!("{job} enters {phase}"),
        Entry::PhaseFinished { job, number, document, .. } => format!("{job} finishes phase {number} with {document}"),
        Entry::Checkpoint { job, stage, step, .. } => format!("{job} checkpoint of stage {stage} before step {step}"),
        Entry::CancelRequested { job, .. } => format!("cancellation of {job} requested"),
        Entry::TokenUsed { token, .. } => format!("join token {token} used"),
        Entry::JobEnded { job, outcome, .. } => format!("{job} ended: {outcome:?}"),
    }
}

/// Formats the result of applying a log entry.
pub(super) fn reply(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "ok".to_owned(),
        Reply::Submitted { job, fresh } => format!("{job}, fresh: {fresh}"),
        Reply::Rejected(reason) => format!("rejected: {reason}"),
    }
}
