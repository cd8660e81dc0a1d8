//! The `one_hot` step: one indicator feature per category in the training rows, like scikit-learn's `OneHotEncoder`.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_learn::registry;
use sheaf_learn_core::shard::NULL_CATEGORY;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use crate::Job;
use crate::features::op::{FeatureOp, OneHotOp, UnknownCategoryPolicy};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

/// Maximum number of categories per column. Columns with more should use the `hash` step.
pub const MAX_CATEGORIES: u64 = 100_000;

/// Hint for a native categorical feature with too many categories. Tree models do not support hashed columns.
const TOO_MANY_CATEGORIES_HINT: &str = "drop it (columns.ignore), or merge rare categories in `prepare`, as in CASE WHEN count(*) OVER (PARTITION BY c) < \
     100 THEN 'rare' ELSE c END; tree models do not support hashed columns";

pub const STEP: StepDefinition = StepDefinition {
    name: "one_hot",
    doc: "creates one indicator feature for each category seen in training",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "drop",
                ParameterRange::OneOf(&["first"]),
                ParameterDefault::Depends("none"),
                "drop the first category",
            ),
            define_parameter(
                "unknown",
                ParameterRange::OneOf(&["zero", "error"]),
                ParameterDefault::Fixed("zero"),
                "how to handle a category not seen in training: encode it as all zeros, or fail",
            ),
        ],
        normalize_arguments,
    ),
    aliases: &["OneHotEncoder", "onehot", "get_dummies", "dummy"],
    plan: plan_arguments::<OneHot>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OneHot {
    columns: Vec<String>,
    #[serde(default)]
    drop_first: bool,
    #[serde(default)]
    unknown: UnknownCategoryPolicy,
}

/// Converts the arguments to their stored form, in which `drop: first` becomes the flag `drop_first`.
fn normalize_arguments(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let drop_first = args.get("drop").is_some_and(|drop| !drop.is_null());
    Ok(json!({"columns": args.get("columns"), "drop_first": drop_first, "unknown": args.get("unknown")}))
}

impl StepArguments for OneHot {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = planner.select_categorical(&self.columns, /* allow_roles */ false);
        for name in &names {
            planner.encode(name, FeatureColumnKind::OneHot);
        }
        vec![plan_one_hot("one_hot", names, None, self.drop_first, self.unknown, /* encodes_nulls */ false)]
    }
}

/// Plans the encoding of native categorical features. For trees, nulls get a category, so that they differ from unseen ones.
pub fn plan_native_categories(job: &Job, label: &str, columns: Vec<String>) -> StepAction {
    let has_trees = job.train.iter().any(|train| registry::learner(&train.algorithm).is_ok_and(|entry| entry.is_tree_learner));
    plan_one_hot(
        label,
        columns,
        Some(TOO_MANY_CATEGORIES_HINT),
        /* drop_first */ false,
        UnknownCategoryPolicy::Zero,
        has_trees,
    )
}

/// Plans a one-hot encoding. `limit_hint` is the hint to show if a column has too many categories.
fn plan_one_hot(
    label: &str,
    columns: Vec<String>,
    limit_hint: Option<&'static str>,
    drop_first: bool,
    unknown: UnknownCategoryPolicy,
    encodes_nulls: bool,
) -> StepAction {
    let unfitted_op = |column: &String| {
        FeatureOp::OneHot(OneHotOp { column: column.clone(), names: Vec::new(), dropped: None, unknown, encodes_nulls: false })
    };
    let ops = columns.iter().map(unfitted_op).collect();
    let statistic = FeatureStatistic::DistinctValues { limit: MAX_CATEGORIES, hint: limit_hint };
    StepAction::fit_constants(label, statistic, columns, ops, move |op, statistics| {
        if let FeatureOp::OneHot(one_hot) = op {
            let counts = statistics.distinct_values(&one_hot.column)?;
            one_hot.names = counts.values.iter().map(|(value, _)| value.clone()).collect();
            one_hot.names.sort_unstable();
            one_hot.dropped = drop_first.then(|| one_hot.names.remove(0));
            one_hot.encodes_nulls = encodes_nulls && counts.nulls > 0;
            one_hot.names.extend(one_hot.encodes_nulls.then(|| NULL_CATEGORY.to_owned()));
        }
        Ok(())
    })
}
