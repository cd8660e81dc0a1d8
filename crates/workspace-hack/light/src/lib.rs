//! Unifies the features of the dependencies of the pure crates. This crate has no code; see `../generate.py`.
