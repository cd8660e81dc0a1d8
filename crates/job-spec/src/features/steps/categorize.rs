//! The `categorize` step: treats low-cardinality numeric columns as categorical and leaves the others numeric, like
//! Spark's `VectorIndexer`.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::one_hot::MAX_CATEGORIES;
use crate::features::op::{AffineOp, FeatureOp, OneHotOp, UnknownCategoryPolicy};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "categorize",
    doc: "one-hot encodes numeric columns that have few distinct values in the training rows; the others stay numeric",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "max_categories",
                ParameterRange::Integer(2, MAX_CATEGORIES),
                ParameterDefault::Fixed("20"),
                "maximum number of distinct values in a categorical column",
            ),
            define_parameter(
                "unknown",
                ParameterRange::OneOf(&["zero", "error"]),
                ParameterDefault::Fixed("zero"),
                "how to handle a category not seen in training: encode it as all zeros, or fail",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["VectorIndexer"],
    plan: plan_arguments::<Categorize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Categorize {
    columns: Vec<String>,
    max_categories: u64,
    unknown: UnknownCategoryPolicy,
}

impl StepArguments for Categorize {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let Categorize { columns, max_categories, unknown } = self;
        let names = planner.select_numeric(&columns);
        // Which columns stay numeric depends on the data, so later steps must treat all of them as encoded.
        for name in &names {
            planner.encode(name, FeatureColumnKind::OneHot);
        }
        let unfitted_op = |column: &String| {
            FeatureOp::OneHot(OneHotOp {
                column: column.clone(),
                names: Vec::new(),
                dropped: None,
                unknown,
                encodes_nulls: false,
            })
        };
        let ops = names.iter().map(unfitted_op).collect();
        vec![StepAction::fit_constants(
            "categorize",
            FeatureStatistic::LowCardinalityValues(max_categories),
            names,
            ops,
            |op, statistics| {
                let FeatureOp::OneHot(one_hot) = op else { return Ok(()) };
                one_hot.names = statistics.low_cardinality_values(&one_hot.column)?;
                // The column has too many distinct values, so pass it through unchanged.
                if one_hot.names.is_empty() {
                    let column = one_hot.column.clone();
                    *op = FeatureOp::Affine(AffineOp { column, shift: 0.0, scale: 1.0 });
                }
                Ok(())
            },
        )]
    }
}
