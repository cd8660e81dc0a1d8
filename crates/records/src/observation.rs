//! Monitoring observations: the drift and performance metrics of a model on production data.
//!
//! Observations are stored as `monitor/NAME/000000001.json`. The processes that score rows number them without gaps, so
//! that triggers and alerts can track how far they have read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fault::Fault;
use crate::shelf::Shelf;
use crate::versioned::VersionedRecord;

/// The directory of the observations, relative to the store.
pub const FOLDER: &str = "monitor";
/// The subject of the metrics that are computed over all labeled rows.
pub const LABELLED: &str = "(labelled)";
/// Number of recent observations that are searched for a duplicate, and for the previous observation of the same model
/// version.
const RECENT: u64 = 32;
/// Maximum number of violations that a message lists.
const NAMED: usize = 20;

/// The result of monitoring one set of rows that a model has scored.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// A unique ID, which is the job's ID if a job made the observation.
    pub id: String,
    /// The model, as `NAME@VERSION`.
    pub model: String,
    /// The time of the observation, as RFC 3339 in UTC.
    pub at: String,
    /// `monitor`, `predict` or `serve`.
    pub source: String,
    /// The number of scored rows.
    pub rows: u64,
    /// The metrics by subject and name. A subject is a column, a slice (`channel=web`) or [`LABELED_SUBJECT`].
    pub figures: BTreeMap<String, BTreeMap<String, f64>>,
    /// The thresholds that were checked.
    pub limits: Vec<Verdict>,
    /// Notes on what could not be checked, and why.
    pub notes: Vec<String>,
    /// The active violations of this model version, each with the time at which it began.
    ///
    /// A violation stays active until its threshold is checked again and passes.
    pub standing: BTreeMap<String, String>,
    /// The violations that began with this observation.
    pub raised: Vec<String>,
    /// The violations that ended with this observation.
    pub cleared: Vec<String>,
}

/// The result of comparing one metric with its threshold.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// The metric, such as `amount.psi` or `recall[channel=web]`.
    pub name: String,
    /// The metric's value, or `None` if the column no longer has any values.
    pub value: Option<f64>,
    /// Smallest allowed value.
    pub min: Option<f64>,
    /// Largest allowed value.
    pub max: Option<f64>,
    /// For a drift metric, an upper bound on the probability that rows from the training distribution differ this much.
    pub p_value: Option<f64>,
    /// Whether the value is within its bounds, or exceeds them by no more than chance explains.
    pub passed: bool,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(value) = self.value else { return write!(f, "{} has no value: the column is empty", self.name) };
        let wanted: Vec<String> = self
            .min
            .map(|min| format!("at least {min}"))
            .into_iter()
            .chain(self.max.map(|max| format!("at most {max}")))
            .collect();
        write!(f, "{} is {value:.4}, but must be {}", self.name, wanted.join(" and "))
    }
}

impl Observation {
    /// Returns the thresholds that are violated.
    pub fn broken(&self) -> impl Iterator<Item = &Verdict> {
        self.limits.iter().filter(|limit| !limit.passed)
    }

    /// Describes the violations, one per line. Returns `None` if there are none.
    pub fn complaint(&self) -> Option<String> {
        let since = |limit: &Verdict| self.standing.get(&limit.name).unwrap_or(&self.at);
        let mut lines: Vec<String> =
            self.broken().map(|limit| format!("monitoring threshold of {} violated: {limit} (since {})", self.model, since(limit))).collect();
        if lines.len() > NAMED {
            let more = lines.split_off(NAMED).len();
            lines.push(format!("and {more} more"));
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Computes the active, new and resolved violations from those that were active before this observation.
    fn follow(&mut self, mut standing: BTreeMap<String, String>) {
        let broken: Vec<String> = self.broken().map(|limit| limit.name.clone()).collect();
        let kept = self.limits.iter().map(|limit| &limit.name).filter(|name| !broken.contains(name));
        self.cleared = kept.filter(|name| standing.remove(*name).is_some()).cloned().collect();
        self.raised = broken.into_iter().filter(|name| !standing.contains_key(name)).collect();
        standing.extend(self.raised.iter().map(|name| (name.clone(), self.at.clone())));
        self.standing = standing;
    }
}

/// The observations of all versions of one model.
pub struct History<'a> {
    shelf: &'a Shelf,
    folder: String,
}

impl<'a> History<'a> {
    /// Opens the log of the model called `name`.
    pub fn of(shelf: &'a Shelf, name: &str) -> Self {
        Self { shelf, folder: format!("{FOLDER}/{name}") }
    }

    /// Appends an observation, unless a recent one has the same ID, and returns it as stored.
    pub async fn add(&self, mut observation: Observation) -> Result<Observation, Fault> {
        loop {
            let last = self.last().await?;
            let recent = self.up_to(last, RECENT).await?;
            if let Some(there) = recent.iter().find(|there| there.id == observation.id) {
                return Ok(there.clone());
            }
            observation.follow(
                recent
                    .into_iter()
                    .rfind(|there| there.model == observation.model)
                    .map(|there| there.standing)
                    .unwrap_or_default(),
            );
            if self.shelf.create(&self.file(last + 1), &VersionedRecord::new(&observation)).await? {
                self.shelf.write(&self.hint(), &(last + 1)).await?;
                return Ok(observation);
            }
        }
    }

    /// Returns the number of the latest observation, or 0 if there is none.
    pub async fn last(&self) -> Result<u64, Fault> {
        let mut last = self.hinted().await?;
        while self.shelf.bytes(&self.file(last + 1)).await?.is_some() {
            last += 1;
        }
        Ok(last)
    }

    /// Returns the observation with this number, or `None` if it does not exist or was garbage collected.
    pub async fn get(&self, number: u64) -> Result<Option<Observation>, Fault> {
        self.shelf.read_versioned(&self.file(number)).await
    }

    /// Returns the latest `limit` observations, oldest first.
    pub async fn newest(&self, most: u64) -> Result<Vec<Observation>, Fault> {
        self.up_to(self.last().await?, most).await
    }

    async fn up_to(&self, last: u64, most: u64) -> Result<Vec<Observation>, Fault> {
        let mut found = Vec::new();
        for number in last.saturating_sub(most) + 1..=last {
            found.extend(self.get(number).await?);
        }
        Ok(found)
    }

    /// Returns the number of an observation at or shortly before the end of the log. This hint avoids listing the
    /// directory.
    pub(crate) async fn hinted(&self) -> Result<u64, Fault> {
        Ok(self.shelf.read(&self.hint()).await?.unwrap_or(0))
    }

    fn hint(&self) -> String {
        format!("{}/last.json", self.folder)
    }

    fn file(&self, number: u64) -> String {
        format!("{}/{number:09}.json", self.folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_stands_until_it_is_judged_and_kept() {
        let mut standing = BTreeMap::new();
        let mut look = |at: &str, limits: &[(&str, bool)]| {
            let limits =
                limits.iter().map(|(name, passed)| Verdict { name: (*name).into(), passed: *passed, ..Verdict::default() });
            let mut seen = Observation { at: at.into(), limits: limits.collect(), ..Observation::default() };
            seen.follow(standing.clone());
            standing = seen.standing;
            format!("+{} -{} {standing:?}", seen.raised.concat(), seen.cleared.concat())
        };
        assert_eq!(look("1", &[("a", false), ("b", true)]), r#"+a - {"a": "1"}"#);
        assert_eq!(look("2", &[("b", false)]), r#"+b - {"a": "1", "b": "2"}"#);
        assert_eq!(look("3", &[("a", false), ("b", true)]), r#"+ -b {"a": "1"}"#);
    }
}
