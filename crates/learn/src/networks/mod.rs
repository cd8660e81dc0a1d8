//! Neural networks: dense layers over numeric features and category embeddings, computed in f32 with
//! [`sheaf_learn_core::kernels::gemm`].
//!
//! Rows are processed in blocks, and every sum has a fixed order. Results are therefore bit-for-bit identical for any
//! number of workers or threads and any SIMD instruction set.
//!
//! [`user_module`] trains PyTorch and Keras models with the same optimizers and schedules.

mod backpropagation;
pub mod batching;
pub mod fit;
mod input_scales;
pub mod inputs;
mod layers;
pub mod layout;
mod loss;
mod messages;
pub mod model;
pub mod optimizer;
mod outer_optimizer;
mod replicas;
pub mod settings;
mod shard_state;
pub mod sparse;
pub mod user_module;

pub use fit::MlpLearner;
pub use layout::ActivationFunction;
pub use model::NetworkModel;
