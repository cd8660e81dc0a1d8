//! Extensions and limits of the default dialect's parser, and traversals of its syntax tree.

pub(crate) mod column_references;
pub mod number_literals;
