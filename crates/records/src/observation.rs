//! What was seen of a model at work: `monitor/NAME/000000001.json`, numbered without gaps by whoever scores, so that triggers
//! and alerts can say how far they have read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fault::Fault;
use crate::shelf::Shelf;
use crate::versioned::VersionedRecord;

/// Where they are, below the store.
pub const FOLDER: &str = "monitor";
/// The subject of figures that are about rows with labels as a whole.
pub const LABELLED: &str = "(labelled)";
/// Observations among which one looks for itself, and for the last one of its version.
const RECENT: u64 = 32;
/// Broken limits that a message names.
const NAMED: usize = 20;

/// One look at rows that a model has scored.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// Tells it from all others: its job, where it has one.
    pub id: String,
    /// `NAME@VERSION`.
    pub model: String,
    /// When, RFC 3339 UTC.
    pub at: String,
    /// `monitor`, `predict` or `serve`.
    pub source: String,
    /// Rows that were scored.
    pub rows: u64,
    /// By subject and name. A subject is a column, a slice (`channel=web`) or [`LABELLED`].
    pub figures: BTreeMap<String, BTreeMap<String, f64>>,
    /// The limits that were judged.
    pub limits: Vec<Verdict>,
    /// What was not, and why.
    pub notes: Vec<String>,
    /// The limits of this version that were broken when they were last judged, each with since when.
    pub standing: BTreeMap<String, String>,
    /// Those that came to be among them by this look.
    pub raised: Vec<String>,
    /// Those that no longer are.
    pub cleared: Vec<String>,
}

/// A figure beside its limit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// `amount.psi`, `recall[channel=web]`.
    pub name: String,
    /// What it is; absent: the column has no values any more.
    pub value: Option<f64>,
    /// Smallest allowed value.
    pub min: Option<f64>,
    /// Largest allowed value.
    pub max: Option<f64>,
    /// Of a distance from training: how likely rows of the same source differ so much, at most.
    pub p_value: Option<f64>,
    /// It is within its bounds, or beyond them as far as chance goes.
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
        write!(f, "{} is {value:.4}, it must be {}", self.name, wanted.join(" and "))
    }
}

impl Observation {
    /// The limits that are broken.
    pub fn broken(&self) -> impl Iterator<Item = &Verdict> {
        self.limits.iter().filter(|limit| !limit.passed)
    }

    /// The same for people, a line each.
    pub fn complaint(&self) -> Option<String> {
        let since = |limit: &Verdict| self.standing.get(&limit.name).unwrap_or(&self.at);
        let mut lines: Vec<String> =
            self.broken().map(|limit| format!("limit of {}: {limit} (since {})", self.model, since(limit))).collect();
        if lines.len() > NAMED {
            let more = lines.split_off(NAMED).len();
            lines.push(format!("and {more} more"));
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Says what stands after it.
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
    /// Of the model of a name.
    pub fn of(shelf: &'a Shelf, name: &str) -> Self {
        Self { shelf, folder: format!("{FOLDER}/{name}") }
    }

    /// Adds one, once; gives it as it is kept.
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

    /// The number of the last one; 0: there is none.
    pub async fn last(&self) -> Result<u64, Fault> {
        let mut last = self.hinted().await?;
        while self.shelf.bytes(&self.file(last + 1)).await?.is_some() {
            last += 1;
        }
        Ok(last)
    }

    /// The one of a number, unless it was cleaned away.
    pub async fn get(&self, number: u64) -> Result<Option<Observation>, Fault> {
        self.shelf.read_versioned(&self.file(number)).await
    }

    /// The newest ones, the oldest of them first.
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

    /// A number that is there, near the last: nobody has to list years of them.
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
