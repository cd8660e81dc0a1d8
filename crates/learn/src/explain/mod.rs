//! Why a model predicts what it does. Contributions of trees stand in `trees::shap`, shuffled features in `metrics::assess`.

pub mod dependence;
pub mod linear;
pub mod sample;
