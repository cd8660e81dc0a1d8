//! Unifies the features of dependencies across the workspace. This crate has no code; see `generate.py`.
