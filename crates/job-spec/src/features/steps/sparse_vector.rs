//! The `sparse_vector` step: parses strings of `index:value` pairs into a sparse feature, without expanding them to
//! dense columns.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use crate::features::op::FeatureOp;
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::select_text_columns;

pub const STEP: StepDefinition = StepDefinition {
    name: "sparse_vector",
    doc: "parses strings of `index:value` pairs, such as `0:1.5 7:2`, into a sparse vector; indices start at 0",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter("size", ParameterRange::Integer(1, 1 << 24), ParameterDefault::Required, "length of the vector"),
        ],
        store_unchanged,
    ),
    aliases: &[],
    plan: plan_arguments::<SparseVector>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SparseVector {
    columns: Vec<String>,
    size: u32,
}

impl StepArguments for SparseVector {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let columns = select_text_columns(planner, &self.columns);
        for name in &columns {
            planner.encode(name, FeatureColumnKind::Sparse(self.size));
        }
        vec![StepAction::Ready(columns.into_iter().map(|column| FeatureOp::SparseVector { column, size: self.size }).collect())]
    }
}
