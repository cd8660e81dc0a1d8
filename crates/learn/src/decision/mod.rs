//! Probability calibration and decision thresholds for binary classifiers.
//!
//! [`scores`] summarizes the predicted probabilities of the validation rows. [`calibration`] and [`threshold`] are
//! fitted on that summary, in the job's `decide` phase. A [`DecidedModel`] stores both with the model, so that every
//! prediction applies them.

pub mod calibration;
pub mod scores;
pub mod threshold;

pub use crate::model::decided::{DEFAULT_THRESHOLD, DecidedModel, with_calibration_and_threshold};
