//! The learner that trains a Keras 3 model. Its parameters are in `user_module.rs`.

use super::user_module;
use crate::networks::user_module::ModuleFramework;
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "keras",
    summary: "data-parallel training of a Keras 3 model that you define in Python",
    aliases: &["tensorflow"],
    build: |spec, simd| user_module::build(ModuleFramework::Keras, spec, simd),
    check: |params| check_by_building(|spec, simd| user_module::build(ModuleFramework::Keras, spec, simd), params),
    ..user_module::SHARED_ENTRY
};
