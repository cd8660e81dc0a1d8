//! Unifies the features of the dependencies of `learn`, `cluster` and `job`. This crate has no code; see `../generate.py`.
