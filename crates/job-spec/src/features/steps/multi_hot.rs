//! The `multi_hot` step: one indicator for each distinct element of a list of strings, like scikit-learn's
//! `MultiLabelBinarizer`. It is a binary bag of words whose tokens are the elements.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::count_words::plan_vocabulary;
use crate::features::planner::FeaturePlanner;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::{TextStepArgs, is_text_list};

pub const STEP: StepDefinition = StepDefinition {
    name: "multi_hot",
    doc: "multi-hot encoding: one feature for each string in the training lists, which is 1 if a row's list contains it",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "min_count",
                ParameterRange::Integer(1, u64::MAX),
                ParameterDefault::Fixed("1"),
                "minimum number of training rows that must contain a string",
            ),
            define_parameter(
                "max_categories",
                ParameterRange::Integer(1, 1 << 24),
                ParameterDefault::Fixed("100000"),
                "maximum number of features for each column; the most frequent strings are kept",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["MultiLabelBinarizer"],
    plan: plan_arguments::<MultiHot>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MultiHot {
    columns: Vec<String>,
    min_count: u64,
    max_categories: u64,
}

impl StepArguments for MultiHot {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let columns = planner.select(&self.columns, is_text_list, is_text_list, "lists of strings", /* allow_roles */ false);
        if columns.is_empty() {
            return Vec::new();
        }
        let args = TextStepArgs::for_indicators(columns, self.min_count, self.max_categories);
        plan_vocabulary(&args, planner, "multi_hot", |_, _| None)
    }
}
