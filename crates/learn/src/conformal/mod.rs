//! Split conformal prediction with normalized residuals (Papadopoulos et al. 2008; Lei et al. 2018).
//!
//! A model's held-out rows are divided into two parts ([`residuals`]). One part trains a model of the size of the errors
//! ([`scale`]). The other calibrates the factor that turns these scales into intervals ([`scores`]).

pub mod residuals;
pub mod scale;
pub mod scores;
