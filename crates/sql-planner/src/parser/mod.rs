//! Extensions and limits of the default dialect's parser, and traversals of its syntax tree.

pub(crate) mod column_references;
pub(crate) mod lambda_syntax;
pub mod nesting_limit;
pub mod number_literals;
pub(crate) mod syntax_nodes;
pub(crate) mod walk;
