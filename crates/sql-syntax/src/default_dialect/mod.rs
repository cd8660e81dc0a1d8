//! The default dialect's parser, which extends sqlparser's generic dialect.

pub mod asof_syntax;
pub mod distinct_from_precedence;
mod lambda_syntax;
pub mod nesting_limit;
pub mod syntax_nodes;
pub mod walk;
