//! Data-parallel training and scoring of the user's own PyTorch module or Keras model.
//!
//! Python subprocesses on the workers compute the gradients of *blocks*, the rows of one forward pass. The gradients
//! are summed along the reduction tree. Each subprocess has a *replica* of the weights and the optimizer's state, to which
//! it applies these sums. A replica is only a cache of `update_log.rs`, so any call can be repeated elsewhere. In local
//! SGD, the coordinator has the weights instead, and the optimizer runs in Rust.
//!
//! A module has trainable *parameters*, and *buffers* that the forward pass updates, such as the statistics of batch
//! normalization. Frozen parameters are never sent: every subprocess creates them from the seed or the pretrained files.

mod batches;
mod callbacks;
mod calls;
mod fit;
mod float_bytes;
mod gradients;
mod messages;
mod model;
mod partials;
mod progress;
mod step_options;
mod tensors;
mod update_log;

pub use calls::{ModuleDefinition, ModuleFramework, ModuleLoader, ModuleMemory};
pub(crate) use fit::ModuleLearner;
pub use model::ModuleModel;
pub(crate) use step_options::StepOptions;
