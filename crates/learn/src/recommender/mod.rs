//! Collaborative filtering by matrix factorization: alternating least squares (ALS) and top-k recommendations.
//!
//! Users and items are treated alike, as the two *sides* of the rating matrix. Each side is divided into *blocks* by the
//! hash of its keys. docs/decisions/0027-partitioned-models.md explains the design.

pub(crate) mod als;
pub mod factor_table;
pub mod keys;
pub mod model;
pub(crate) mod normal_equations;
mod rating_blocks;
mod rating_rows;
mod solver;
pub mod top_k;
