//! The learner that trains a PyTorch module. Its parameters are in `user_module.rs`.

use super::user_module;
use crate::networks::user_module::ModuleFramework;
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "torch",
    summary: "data-parallel training of a PyTorch module that you define in Python",
    aliases: &["pytorch"],
    tasks: user_module::TASKS,
    build: |spec, simd| user_module::build(ModuleFramework::Torch, spec, simd),
    ..user_module::SHARED_ENTRY
};
