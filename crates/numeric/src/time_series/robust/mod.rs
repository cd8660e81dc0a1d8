//! Robust forecast features, which suit short histories, outliers and covariates, and do not depend on a series' unit.
//!
//! The history is decomposed into the effects of covariates and events, two seasons and a trend. Each part is shrunk by
//! the evidence for it. Throughout this module, NaN is a missing value.

mod covariates;
mod decomposition;
mod events;
mod level_shift;
mod moments;
mod neighbors;
mod observations;
mod origin;
mod peaks;
mod season;
mod spikes;

pub use observations::EventCalendar;
pub use origin::{EXTRA_FEATURE_NAMES, RobustFeatures, RobustHistory, RobustOrigin, round_ratio};
pub use season::{DEFAULT_RELIABILITY, SeasonEvidence};
