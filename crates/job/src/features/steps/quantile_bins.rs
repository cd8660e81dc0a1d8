//! The `quantile_bins` step: equal-frequency binning, like scikit-learn's `KBinsDiscretizer` with
//! `strategy='quantile'`.

use serde::Deserialize;
use sheaf_learn::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::bucketize;
use crate::features::op::{BinningOp, FeatureOp};
use crate::features::plan::FeaturePlanner;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

/// Bins that are no wider than this are merged, as in scikit-learn.
const MIN_BIN_WIDTH: f64 = 1e-8;

pub const STEP: StepDefinition = StepDefinition {
    name: "quantile_bins",
    doc: "replaces each value with the index of its quantile bin. Edges are interpolated as in pandas `qcut`; Spark's \
         `QuantileDiscretizer` uses observed values, so bins can differ",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "bins",
                ParameterRange::Integer(2, 1000),
                ParameterDefault::Fixed("5"),
                "number of bins; repeated values can result in fewer",
            )
            .with_aliases(&["n_bins", "num_buckets", "q"]),
        ],
        store_unchanged,
    ),
    aliases: &["KBinsDiscretizer", "QuantileDiscretizer", "qcut"],
    plan: plan_arguments::<QuantileBins>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuantileBins {
    columns: Vec<String>,
    bins: u32,
}

impl StepArguments for QuantileBins {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = bucketize::select_for_binning(planner, &self.columns);
        let ops = names.iter().map(|column| FeatureOp::Bins(BinningOp { column: column.clone(), edges: Vec::new() })).collect();
        let probabilities = (0..=self.bins).map(|index| f64::from(index) / f64::from(self.bins)).collect();
        vec![StepAction::fit_constants(
            "quantile_bins",
            FeatureStatistic::Quantiles(probabilities),
            names,
            ops,
            |op, statistics| {
                if let FeatureOp::Bins(bins) = op {
                    let quantiles = statistics.quantiles(&bins.column)?;
                    // Take the upper edge of each bin that is wide enough.
                    let mut edges: Vec<f64> =
                        quantiles.windows(2).filter(|pair| pair[1] - pair[0] > MIN_BIN_WIDTH).map(|pair| pair[1]).collect();
                    // The last edge is the maximum, which belongs in the last bin.
                    edges.pop();
                    bins.edges = edges;
                }
                Ok(())
            },
        )]
    }
}
