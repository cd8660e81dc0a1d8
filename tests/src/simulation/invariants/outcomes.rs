//! Invariant: every job outcome is justified.
//!
//! A job may only fail or be canceled for one of these reasons:
//!
//! * It has a poison shard, which the error names. Poison in one job never fails another.
//! * A shard used up its attempts, through failures or lost workers. Heavy fault injection can cause this by chance.
//! * Its deadline passed.
//! * Its client canceled it.

use sheaf_cluster::{Entry, FailKind, JobId, Millis, Options, Outcome};

use super::super::clients::JobSpec;
use super::{Book, Fact, Invariant};

#[derive(Default)]
pub(super) struct Outcomes {
    now: Millis,
}

impl Outcomes {
    fn judge(&self, job: &JobId, outcome: &Outcome, deadline: Option<Millis>, book: &Book) -> Result<(), String> {
        let Some(spec) = book.spec(job) else { return Err(format!("{job} ended but was never submitted")) };
        match outcome {
            Outcome::Succeeded { .. } if spec.poison.is_some() => Err(format!("{job} has a poison shard but succeeded")),
            Outcome::Succeeded { .. } => Ok(()),
            Outcome::Cancelled if book.was_cancelled(job) => Ok(()),
            Outcome::Cancelled => Err(format!("{job} was canceled without a request")),
            Outcome::Failed { kind: FailKind::Deadline, .. } => match deadline {
                Some(deadline) if deadline <= self.now => Ok(()),
                _ => Err(format!("{job} failed with the deadline {deadline:?}, which had not passed at {}", self.now)),
            },
            Outcome::Failed { kind: FailKind::Data, message, .. } => shard_failed(job, spec, message, book),
            Outcome::Failed { kind, message, .. } => Err(format!("{job} failed ({kind:?}): {message}")),
        }
    }
}

fn shard_failed(job: &JobId, spec: &JobSpec, message: &str, book: &Book) -> Result<(), String> {
    if let Some(poison) = spec.poison
        && message.contains(&format!("shard {} of stage {job}/", poison.shard))
    {
        return Ok(());
    }
    let tries = Options::default().max_attempts;
    let often = |((stage, shard), count): (&(sheaf_cluster::Stage, u32), &u32)| {
        stage.job == *job && *count >= tries && message.contains(&format!("shard {shard} of stage {stage} "))
    };
    match book.failures.iter().any(often) || book.ledger.losses.iter().any(often) {
        true => Ok(()),
        false => Err(format!("{job} failed because of a shard that did not fail {tries} times: {message}")),
    }
}

impl Invariant for Outcomes {
    fn name(&self) -> &'static str {
        "outcomes"
    }

    fn see(&mut self, fact: &Fact<'_>, book: &Book) -> Result<(), String> {
        match fact {
            Fact::Event { now, .. } => {
                // The leader's clock may jump back, so compare deadlines with the latest time that it has shown.
                self.now = self.now.max(*now);
                Ok(())
            }
            Fact::Applied { entry: Entry::JobEnded { job, outcome, .. }, durable, .. } => {
                let deadline = durable.jobs.get(job).and_then(|record| record.deadline);
                self.judge(job, outcome, deadline, book)
            }
            _ => Ok(()),
        }
    }
}
