//! The integration tests of `numeric`, linked as one binary. A new file needs a `mod` line here.

mod hash_known_answers;
mod math_golden;
mod reduction_tree;
mod reproducible;
