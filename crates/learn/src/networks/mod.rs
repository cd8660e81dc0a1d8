//! Neural networks: dense layers over numeric features and category embeddings, computed in f32 with
//! [`crate::kernels::gemm`].
//!
//! Rows are processed in blocks, and every sum has a fixed order. Results are therefore bit-for-bit identical for any
//! number of workers or threads and any SIMD instruction set.

pub mod fit;
pub mod inputs;
mod layers;
mod loss;
mod messages;
pub mod model;
pub mod optimizer;
pub mod order;
mod outer;
mod pass;
mod replicas;
mod rows;
pub mod shape;
pub mod sparse;

pub use fit::Mlp;
pub use model::NetworkModel;
pub use shape::Activation;
