//! Isolation forests for anomaly detection (F. T. Liu, K. M. Ting, Z.-H. Zhou, "Isolation forest", ICDM 2008).
//!
//! The trees split at random. A row that is isolated after only a few splits is an anomaly.
//!
//! * [`sampling`]: bottom-k sampling of the rows for each tree; samples can be merged in any order
//! * [`grow`]: builds a tree from its sample, on the coordinator
//! * [`model`]: the fitted model, which converts path lengths to anomaly scores
//! * [`radix_select`]: finds the score threshold that corresponds to `contamination`
//! * [`forest`]: implements [`sheaf_learn_core::algorithm::DistributedAlgorithm`] using the modules above

pub mod forest;
pub mod grow;
pub mod model;
pub mod radix_select;
pub mod sampling;
