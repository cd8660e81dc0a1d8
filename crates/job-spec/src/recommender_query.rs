//! Queries of a recommender, which replace its predictions: top-k recommendations, similar users or items, and factors.
//!
//! Job files, `sheaf predict` and the model server use the same option names.

use serde::{Deserialize, Serialize};
use sheaf_learn::recommender::model::MAX_RANK;
use sheaf_learn::recommender::top_k::MAX_TOP;
use sheaf_model_spec::matrix_side::MatrixSide;

/// The number of results per row if `top` is not set.
const DEFAULT_TOP: usize = 10;

/// The operation of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecommenderOperation {
    /// Finds the best items for each user, or the best users for each item.
    Recommend,
    /// Finds the nearest neighbors by cosine similarity.
    Similar,
    /// Looks up the factors.
    Factors,
}

impl RecommenderOperation {
    /// All operations.
    pub const ALL: [Self; 3] = [Self::Recommend, Self::Similar, Self::Factors];

    /// Returns the name of the option that requests the operation.
    pub fn name(self) -> &'static str {
        ["recommend", "similar", "factors"][self as usize]
    }
}

/// A query that is answered for each input row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecommenderQuery {
    /// The operation.
    pub operation: RecommenderOperation,
    /// The side of the results.
    pub side: MatrixSide,
    /// The maximum number of results per row.
    pub top: usize,
}

impl RecommenderQuery {
    /// Parses the values of the options of [`RecommenderOperation::ALL`] and of `top`. Returns `None` if none is set.
    pub fn parse(sides: [Option<&str>; 3], top: Option<&str>) -> Result<Option<Self>, String> {
        let mut requested =
            RecommenderOperation::ALL.into_iter().zip(sides).filter_map(|(operation, side)| Some((operation, side?)));
        let first = requested.next();
        if requested.next().is_some() {
            return Err("`recommend`, `similar` and `factors` exclude each other; keep one of them".into());
        }
        if top.is_some() && matches!(first, None | Some((RecommenderOperation::Factors, _))) {
            return Err("`top` applies only to `recommend` and `similar`; add one of them, or remove it".into());
        }
        let Some((operation, side)) = first else { return Ok(None) };
        let side = MatrixSide::from_name(side)
            .ok_or_else(|| format!("`{}` must be `items` or `users`, not `{side:.40}`", operation.name()))?;
        let parse_top = |text: &str| {
            let top = text.parse().ok().filter(|top| (1..=MAX_TOP).contains(top));
            top.ok_or_else(|| format!("`top` must be an integer from 1 to {MAX_TOP}, not `{text:.40}`"))
        };
        Ok(Some(Self { operation, side, top: top.map_or(Ok(DEFAULT_TOP), parse_top)? }))
    }

    /// Returns the side whose column the input rows must have.
    pub fn input_side(&self) -> MatrixSide {
        if self.operation == RecommenderOperation::Recommend { self.side.opposite() } else { self.side }
    }

    /// Returns an upper bound on the number of list elements in an output row.
    pub fn max_values_per_row(&self) -> usize {
        if self.operation == RecommenderOperation::Factors { MAX_RANK } else { 2 * self.top }
    }

    /// Adapts a job that prepares rows to score, so that they need only the query's column. That column replaces the
    /// key of the training rows in the output.
    pub fn adapt_scoring_job(&self, job: &mut crate::Job) {
        let column = job.columns.recommender_column(self.input_side()).cloned();
        job.columns.key.clear();
        job.monitor = None;
        job.scoring.iter_mut().for_each(|input| input.features.retain(|name| Some(name) == column.as_ref()));
    }
}
