//! How rows get their segment, as a job says it.

use serde::{Deserialize, Serialize};

use crate::{Bounds, Job, Roles, TimeSplit};

/// The cross-validation fold of each group, sorted by the group's canonical text. Rows with a null are one group.
pub type GroupFolds = Vec<(Option<String>, u32)>;

/// How rows get their segment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "by", deny_unknown_fields)]
pub enum Split {
    /// By a salted hash of the row id; fractions of all rows.
    Random {
        /// Fraction for test, 0 ≤ f < 1.
        #[serde(default)]
        test: f64,
        /// Fraction for validation.
        #[serde(default)]
        validation: f64,
        /// Own seed; else the job's.
        #[serde(default)]
        seed: Option<u64>,
        /// Folds that training rows are drawn into: a model of the others is measured on each.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        folds: Option<u32>,
        /// The same shares of the rows of every value of a column.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        strata: Option<Strata>,
        /// The folds of groups, if there are few; known once the rows have been counted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        groups: GroupFolds,
    },
    /// By a text column that says `train`, `validation` or `test` (values can be renamed).
    Column {
        /// The prepared column; it becomes a role, never a feature.
        column: String,
        /// Value that means train; default "train".
        #[serde(default)]
        train: Option<String>,
        /// Value that means validation; default "validation".
        #[serde(default)]
        validation: Option<String>,
        /// Value that means test; default "test".
        #[serde(default)]
        test: Option<String>,
        /// Folds that training rows are drawn into, by the job's seed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        folds: Option<u32>,
        /// Validation rows train as well: [`Split::joined`]. Nobody can say so in a job.
        #[serde(skip)]
        joined: bool,
        /// The folds of groups, if there are few; known once the rows have been counted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        groups: GroupFolds,
    },
    /// By time: what is newest tests.
    Time(TimeSplit),
}

impl Roles {
    /// Returns the column whose rows of one value are drawn together, in a split and in the folds of an encoder.
    pub fn split_group(&self) -> Option<&str> {
        self.query.as_deref().or(self.group.as_deref())
    }
}

impl Job {
    /// Returns the column whose rows of one value stay in one fold. Folds of a split by time are periods instead.
    pub fn fold_group(&self) -> Option<&str> {
        self.columns.split_group().filter(|_| !matches!(self.split, Some(Split::Time(_))))
    }
}

impl Split {
    /// Whether rows may be given to validation, and no folds take their place.
    pub fn has_validation(&self) -> bool {
        match self {
            Split::Random { validation, .. } => *validation > 0.0,
            Split::Column { folds, .. } => folds.is_none(),
            Split::Time(split) => split.validation.is_some(),
        }
    }

    /// A settled split in which validation rows train as well; test rows stay the same.
    #[must_use]
    pub fn joined(mut self) -> Self {
        match &mut self {
            Split::Random { validation, strata, .. } => {
                *validation = 0.0;
                strata.iter_mut().flat_map(|strata| &mut strata.cuts).for_each(|(_, ends)| ends[1] = ends[0]);
            }
            Split::Column { joined, .. } => *joined = true,
            Split::Time(split) => {
                split.validation = None;
                split.bounds =
                    split.bounds.map(|old| Bounds { train: old.validation[1], validation: [old.validation[1]; 2], ..old });
            }
        }
        self
    }
}

/// What a split takes the same shares of.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Strata {
    /// The prepared column; absent: the target.
    pub column: Option<String>,
    /// Its values, each with the cells of draws at which test, validation and every fold but the last end; known when all rows are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cuts: Vec<(String, Vec<u32>)>,
}
