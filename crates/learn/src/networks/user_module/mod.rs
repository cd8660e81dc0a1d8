//! Data-parallel training and scoring of the user's own PyTorch module or Keras model.
//!
//! Python subprocesses on the workers compute the gradients of *blocks*, the rows of one forward pass. The gradients
//! are summed along the reduction tree, and the optimizer runs in Rust or, if the module has its own, in one subprocess.
//! A subprocess keeps no training state, so any call can be repeated elsewhere.
//!
//! A module has trainable *parameters*, and *buffers* that the forward pass updates, such as the statistics of batch
//! normalization. Frozen parameters are never sent: every subprocess creates them from the seed or the pretrained files.

mod batches;
mod calls;
mod fit;
mod float_bytes;
mod messages;
mod model;
mod partials;
mod progress;
mod step_options;
mod tensors;

pub use calls::{ModuleDefinition, ModuleFramework};
pub(crate) use fit::ModuleLearner;
pub use model::ModuleModel;
pub(crate) use step_options::StepOptions;
