//! `quantile_bins`: numbers as the number of their bin, of about as many training rows each, as scikit-learn's
//! `KBinsDiscretizer` with `strategy='quantile'`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::bucketize;
use crate::features::facts::Statistic;
use crate::features::op::{Bins, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

/// Edges that lie closer than this make one bin, as in scikit-learn.
const CLOSEST: f64 = 1e-8;

pub const STEP: Step = Step {
    name: "quantile_bins",
    doc: "the index of a value's quantile bin. Edges are interpolated as in pandas `qcut`; Spark's `QuantileDiscretizer` uses observed values, so bins can differ",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("bins", Range::Whole(2, 1000), Unsaid::Is("5"), "how many; fewer where values repeat").same(&[
                "n_bins",
                "num_buckets",
                "q",
            ]),
        ],
        as_written,
    ),
    same: &["KBinsDiscretizer", "QuantileDiscretizer", "qcut"],
    plan: planned::<QuantileBins>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuantileBins {
    columns: Vec<String>,
    bins: u32,
}

impl Arguments for QuantileBins {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let names = bucketize::binned(planner, &self.columns);
        let ops = names.iter().map(|column| Op::Bins(Bins { column: column.clone(), edges: Vec::new() })).collect();
        let probabilities = (0..=self.bins).map(|at| f64::from(at) / f64::from(self.bins)).collect();
        vec![Planned::learn("quantile_bins", Statistic::Quantiles(probabilities), names, ops, |op, facts| {
            if let Op::Bins(bins) = op {
                let all = facts.quantiles(&bins.column)?;
                let mut edges: Vec<f64> = all.windows(2).filter(|two| two[1] - two[0] > CLOSEST).map(|two| two[1]).collect();
                // The last one is the largest value, which lies in the last bin.
                edges.pop();
                bins.edges = edges;
            }
            Ok(())
        })]
    }
}
