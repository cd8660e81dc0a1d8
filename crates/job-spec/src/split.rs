//! Settings of a job's train/validation/test split: random, stratified, by column or by time.
//!
//! The *prepared* rows and columns are the result of the job's `prepare` query.

use serde::{Deserialize, Serialize};

use crate::{Job, TimeSplit, TimeSplitBounds};

/// The cross-validation fold of each group, sorted by the group's canonical string. All nulls form one group.
pub type GroupFolds = Vec<(Option<String>, u32)>;

/// The method for assigning rows to the train, validation and test splits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "by", deny_unknown_fields)]
pub enum SplitSpec {
    /// Assigns rows by a salted hash of the row ID. The sizes are fractions of all rows.
    Random {
        /// Fraction for test, 0 ≤ f < 1.
        #[serde(default)]
        test: f64,
        /// Fraction for validation.
        #[serde(default)]
        validation: f64,
        /// Seed for the split. Defaults to the job's seed.
        #[serde(default)]
        seed: Option<u64>,
        /// Number of cross-validation folds. Each fold evaluates a model trained on the other folds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        folds: Option<u32>,
        /// Stratification, which gives every value of a column the same proportions.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        strata: Option<Stratification>,
        /// The fold of each group, if there are few groups. Filled in after the rows have been counted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        groups: GroupFolds,
    },
    /// Assigns rows by a string column whose values are `train`, `validation` and `test`, or configured equivalents.
    Column {
        /// The prepared column that names each row's split. It is never used as a feature.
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
        /// Number of cross-validation folds, which are assigned with the job's seed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        folds: Option<u32>,
        /// Whether validation rows are used for training; see [`SplitSpec::merge_validation_into_train`]. A job file
        /// cannot set it.
        #[serde(skip)]
        train_on_validation: bool,
        /// The fold of each group, if there are few groups. Filled in after the rows have been counted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        groups: GroupFolds,
    },
    /// Assigns rows by time, with the most recent rows as the test split.
    Time(TimeSplit),
}

impl Job {
    /// Returns the column whose groups stay in one fold. Returns `None` for a time-based split, whose folds are
    /// periods.
    pub fn fold_group(&self) -> Option<&str> {
        self.columns.split_group().filter(|_| !matches!(self.split, Some(SplitSpec::Time(_))))
    }
}

impl SplitSpec {
    /// Returns whether the split can have validation rows, as opposed to folds or no validation.
    pub fn has_validation(&self) -> bool {
        match self {
            SplitSpec::Random { validation, .. } => *validation > 0.0,
            SplitSpec::Column { folds, .. } => folds.is_none(),
            SplitSpec::Time(split) => split.validation.is_some(),
        }
    }

    /// Converts a resolved split so that its validation rows become training rows. The test rows are unchanged.
    #[must_use]
    pub fn merge_validation_into_train(mut self) -> Self {
        match &mut self {
            SplitSpec::Random { validation, strata, .. } => {
                *validation = 0.0;
                // Make the validation range empty by ending it where the test range ends.
                strata
                    .iter_mut()
                    .flat_map(|strata| &mut strata.bucket_boundaries)
                    .for_each(|(_, bucket_ends)| bucket_ends[1] = bucket_ends[0]);
            }
            SplitSpec::Column { train_on_validation: is_merged, .. } => *is_merged = true,
            SplitSpec::Time(split) => {
                split.validation = None;
                // Extend the training period to the end of the validation period, which becomes empty.
                split.bounds = split.bounds.map(|old| TimeSplitBounds {
                    train_end: old.validation[1],
                    validation: [old.validation[1]; 2],
                    ..old
                });
            }
        }
        self
    }
}

/// The stratification of a random split.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stratification {
    /// The prepared column to stratify by. Defaults to the target.
    pub column: Option<String>,
    /// For each value of the column, the boundaries of its splits. Rows are hashed into buckets, and the boundaries are
    /// the bucket numbers at which the test split, the validation split and every fold but the last end. Filled in
    /// after the rows have been counted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "cuts")]
    pub bucket_boundaries: Vec<(String, Vec<u32>)>,
}
