//! Neural networks: dense layers over numbers and embedded categories, in f32 on [`crate::kernels::gemm`]. Rows stand in blocks, and
//! every sum has one order, so that neither workers nor threads nor instruction sets change a bit.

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
