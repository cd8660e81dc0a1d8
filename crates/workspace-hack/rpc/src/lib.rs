//! Unifies the features of the dependencies of `proto` and `runtime`. This crate has no code; see `../generate.py`.
