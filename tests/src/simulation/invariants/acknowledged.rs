//! Durability invariant: a job that was acknowledged to a client is never lost.

use std::collections::BTreeSet;

use sheaf_cluster::{Durable, JobId};

use super::{Book, Fact, Invariant};

#[derive(Default)]
pub(super) struct Acknowledged {
    jobs: BTreeSet<JobId>,
}

impl Acknowledged {
    fn check(&self, durable: &Durable) -> Result<(), String> {
        match self.jobs.iter().find(|job| !durable.jobs.contains_key(*job)) {
            Some(job) => Err(format!("{job} was acknowledged but is not in the log")),
            None => Ok(()),
        }
    }
}

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn see(&mut self, fact: &Fact<'_>, _: &Book) -> Result<(), String> {
        match fact {
            Fact::Acknowledged { job, .. } => {
                self.jobs.insert((*job).clone());
                Ok(())
            }
            Fact::Applied { durable, .. } | Fact::Recovered { durable } => self.check(durable),
            Fact::NotFound { job: Some(job) } if self.jobs.contains(*job) => {
                Err(format!("{job} was acknowledged, but its client was later told that it does not exist"))
            }
            _ => Ok(()),
        }
    }
}
