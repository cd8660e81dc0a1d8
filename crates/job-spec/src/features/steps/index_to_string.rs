//! The `index_to_string` step: decodes category indices, like Spark's `IndexToString`. It is the inverse of `ordinal`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::{quote_identifier, quote_literal};

use crate::features::op::{FeatureOp, SqlColumn};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::statistics::FeatureStatistic;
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
            define_parameter(
                "categories",
                CATEGORIES,
                ParameterDefault::Depends("those of the `ordinal` step that encoded the column"),
                "the category names, starting with index 0",
            )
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
    #[serde(default)]
    categories: Option<Vec<String>>,
}

fn validate_categories(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let Some(categories) = args.get("categories").filter(|categories| !categories.is_null()) else {
        return Ok(Value::Object(args));
    };
    match categories.as_array().filter(|items| items.iter().all(Value::is_string)).map_or(0, Vec::len) {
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
        let columns = planner.select_numeric(&self.columns);
        columns.iter().for_each(|column| planner.encode(column, FeatureColumnKind::Plain(FeatureType::Text)));
        let create_ops = |categories: &[String]| columns.iter().map(|column| create_decoder(column, categories)).collect();
        if let Some(categories) = &self.categories {
            return vec![StepAction::Ready(create_ops(categories))];
        }
        // Requesting a statistic of the columns makes this step wait until the steps that write them are fitted.
        let placeholders = create_ops(&[String::new()]);
        vec![StepAction::fit_constants("index_to_string", FeatureStatistic::Moments, columns, placeholders, |op, statistics| {
            let column = op.writes()[0].to_owned();
            let is_ordinal = |codes: &[f64]| codes.iter().enumerate().all(|(index, code)| *code == index as f64);
            match statistics.earlier_ops.iter().rfind(|earlier| earlier.writes().contains(&column.as_str())) {
                Some(FeatureOp::CategoryLookup(lookup))
                    if lookup.unseen.is_none()
                        && is_ordinal(&lookup.encoded_values)
                        && (1..=MAX_CATEGORIES).contains(&lookup.names.len()) =>
                {
                    *op = create_decoder(&column, &lookup.names);
                    Ok(())
                }
                _ => Err(statistics.step_error(&format!(
                    "column `{column}` is not the result of an `ordinal` step with 1 to {MAX_CATEGORIES} categories; set \
                     `categories`"
                ))),
            }
        })]
    }
}

fn create_decoder(column: &str, categories: &[String]) -> FeatureOp {
    let branch = |(index, name): (usize, &String)| format!("WHEN {index} THEN {}", quote_literal(name));
    let branches = categories.iter().enumerate().map(branch).collect::<Vec<_>>().join(" ");
    FeatureOp::Sql(SqlColumn {
        column: column.to_owned(),
        // Indices may be floats, as those of `ordinal` are. Adding zero turns −0.0 into 0.0.
        expression: format!("CASE CAST({} AS DOUBLE) + 0 {branches} END", quote_identifier(column)),
        params: BTreeMap::new(),
        reads: vec![column.to_owned()],
        data_type: FeatureType::Text,
    })
}
