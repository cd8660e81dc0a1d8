//! The `quantile_bins` step: equal-frequency binning, like scikit-learn's `KBinsDiscretizer` with
//! `strategy='quantile'`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::bucketize;
use crate::features::facts::Statistic;
use crate::features::op::{Bins, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

/// Bins that are no wider than this are merged, as in scikit-learn.
const CLOSEST: f64 = 1e-8;

pub const STEP: Step = Step {
    name: "quantile_bins",
    doc: "replaces each value with the index of its quantile bin. Edges are interpolated as in pandas `qcut`; Spark's `QuantileDiscretizer` uses observed values, so bins can differ",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("bins", Range::Whole(2, 1000), Unsaid::Is("5"), "number of bins; repeated values can result in fewer").same(&[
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
                // The last edge is the maximum, which belongs in the last bin.
                edges.pop();
                bins.edges = edges;
            }
            Ok(())
        })]
    }
}
