//! The `index_to_string` step: decodes category indices, like Spark's `IndexToString`. It is the inverse of `ordinal`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, SqlColumn};
use crate::features::plan::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

/// Maximum number of categories. Each is a branch of a SQL expression, whose size is limited.
const MAX_CATEGORIES: usize = 1_000;

const CATEGORIES: ParameterRange = ParameterRange::Other(
    "a list of 1 to 1000 strings",
    r#"{"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": 1000}"#,
);

pub const STEP: StepDefinition = StepDefinition {
    name: "index_to_string",
    doc: "replaces the indices 0, 1, 2 and so on with the names of their categories; any other value becomes missing. \
         Add `one_hot` afterward to include the names in `write.features`",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter("categories", CATEGORIES, ParameterDefault::Required, "the category names, starting with index 0")
                .with_aliases(&["labels"]),
        ],
        validate_categories,
    ),
    aliases: &["IndexToString"],
    plan: plan_arguments::<IndexToString>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IndexToString {
    columns: Vec<String>,
    categories: Vec<String>,
}

fn validate_categories(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let categories = args.get("categories").and_then(Value::as_array);
    match categories.filter(|items| items.iter().all(Value::is_string)).map_or(0, Vec::len) {
        0 => Err((
            "categories",
            "`categories` must be a non-empty list of strings",
            "for example `categories: [low, middle, high]`; put numbers and booleans in quotes",
        )),
        1..=MAX_CATEGORIES => Ok(Value::Object(args)),
        _ => Err(("categories", "`categories` has more than 1000 entries", "join a table of the names in `prepare` instead")),
    }
}

impl StepArguments for IndexToString {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let branch = |(index, name): (usize, &String)| format!("WHEN {index} THEN '{}'", name.replace('\'', "''"));
        let branches = self.categories.iter().enumerate().map(branch).collect::<Vec<_>>().join(" ");
        let mut ops = Vec::new();
        for column in planner.select_numeric(&self.columns) {
            planner.encode(&column, FeatureColumnKind::Plain(FeatureType::Text));
            // Indices may be floats, as those of `ordinal` are. Adding zero turns −0.0 into 0.0.
            let expression = format!("CASE CAST(\"{}\" AS DOUBLE) + 0 {branches} END", column.replace('"', "\"\""));
            let (params, reads, data_type) = (BTreeMap::new(), vec![column.clone()], FeatureType::Text);
            ops.push(FeatureOp::Sql(SqlColumn { column, expression, params, reads, data_type }));
        }
        vec![StepAction::Ready(ops)]
    }
}
