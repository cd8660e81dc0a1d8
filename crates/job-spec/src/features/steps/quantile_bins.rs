//! The `quantile_bins` step: equal-frequency binning, like scikit-learn's `KBinsDiscretizer` with
//! `strategy='quantile'`, or like Spark's `QuantileDiscretizer` with a relative error of 0.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::bucketize;
use crate::features::op::{BinningOp, FeatureOp};
use crate::features::planner::FeaturePlanner;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

/// Bins that are no wider than this are merged, as in scikit-learn.
const MIN_BIN_WIDTH: f64 = 1e-8;

pub const STEP: StepDefinition = StepDefinition {
    name: "quantile_bins",
    doc: "replaces each value with the index of its quantile bin",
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
            define_parameter(
                "method",
                ParameterRange::OneOf(&["interpolated", "observed"]),
                ParameterDefault::Fixed("interpolated"),
                "`interpolated` puts edges between values, as pandas `qcut` does; `observed` uses values of the column as \
                 edges, as Spark's `QuantileDiscretizer` does",
            ),
        ],
        omit_default_method,
    ),
    aliases: &["KBinsDiscretizer", "QuantileDiscretizer", "qcut"],
    plan: plan_arguments::<QuantileBins>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuantileBins {
    columns: Vec<String>,
    bins: u32,
    #[serde(default)]
    method: EdgeMethod,
}

/// The definition of the quantiles that become bin edges.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum EdgeMethod {
    #[default]
    Interpolated,
    Observed,
}

/// Omits the default `method` from the stored job, so that jobs from releases without this parameter keep their hashes.
fn omit_default_method(mut args: ParsedArguments) -> Result<Value, ArgumentError> {
    args.retain(|key, value| key != "method" || value.as_str() != Some("interpolated"));
    Ok(Value::Object(args))
}

impl StepArguments for QuantileBins {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = bucketize::select_for_binning(planner, &self.columns);
        let ops = names.iter().map(|column| FeatureOp::Bins(BinningOp { column: column.clone(), edges: Vec::new() })).collect();
        let method = self.method;
        // Only the interpolated method needs the minimum and the maximum.
        let indices = match method {
            EdgeMethod::Interpolated => 0..self.bins + 1,
            EdgeMethod::Observed => 1..self.bins,
        };
        let statistic = FeatureStatistic::Quantiles(indices.map(|index| f64::from(index) / f64::from(self.bins)).collect());
        vec![StepAction::fit_constants("quantile_bins", statistic, names, ops, move |op, statistics| {
            if let FeatureOp::Bins(bins) = op {
                bins.edges = match method {
                    EdgeMethod::Interpolated => interpolated_edges(&statistics.quantiles(&bins.column)?),
                    // As in Spark, an edge at the minimum is retained, and leaves the first bin empty.
                    EdgeMethod::Observed => statistics.observed_quantiles(&bins.column)?,
                };
                bins.edges.dedup();
            }
            Ok(())
        })]
    }
}

/// Returns the inner bin edges for quantiles that include the minimum and the maximum.
fn interpolated_edges(quantiles: &[f64]) -> Vec<f64> {
    // Take the upper edge of each bin that is wide enough.
    let mut edges: Vec<f64> = quantiles.windows(2).filter(|pair| pair[1] - pair[0] > MIN_BIN_WIDTH).map(|pair| pair[1]).collect();
    // The last edge is the maximum, which belongs in the last bin.
    edges.pop();
    edges
}
