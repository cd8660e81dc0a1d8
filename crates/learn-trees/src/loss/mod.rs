//! Loss functions: the objectives, their quantized gradients, and the statistics of the data that scale them.
//!
//! An [`objective`] has [`gradients`] if it is pointwise, and otherwise [`ranking_gradients`]. [`gradient_pair`] defines
//! their quantized form.

pub mod dataset_statistics;
pub mod exact_sum;
pub mod gradient_pair;
pub mod gradients;
pub mod objective;
pub mod ranking_gradients;
mod weight_histogram;
