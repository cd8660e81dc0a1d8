//! The `ordinal` step: encodes categories as 0, 1, 2 and so on, like scikit-learn's `OrdinalEncoder`.

use std::cmp::Reverse;

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::{FeatureType, canonical_float};

use super::one_hot::MAX_CATEGORIES;
use crate::features::op::{CategoryLookupOp, FeatureOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::{FeatureColumn, FeatureColumnKind};
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

const CATEGORY_ORDER: ParameterRange = ParameterRange::Other(
    "a list of categories, or frequency",
    r#"{"oneOf": [{"const": "frequency"}, {"type": "array", "items": {"type": ["string", "number", "boolean"]}, "minItems": 1, "uniqueItems": true}]}"#,
);

pub const STEP: StepDefinition = StepDefinition {
    name: "ordinal",
    doc: "encodes categories as 0, 1, 2 and so on, in a given order or in sorted order",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "order",
                CATEGORY_ORDER,
                ParameterDefault::Depends("numeric order for integers, byte order otherwise"),
                "the categories in order, starting with the one encoded as 0; `frequency` puts the most frequent first",
            )
            .with_aliases(&["categories"]),
            define_parameter(
                "unknown",
                ParameterRange::OneOf(&["missing", "error"]),
                ParameterDefault::Fixed("missing"),
                "how to handle an unknown category",
            ),
        ],
        normalize_order,
    ),
    aliases: &["OrdinalEncoder", "StringIndexer", "string_index", "label_encode"],
    plan: plan_arguments::<Ordinal>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ordinal {
    columns: Vec<String>,
    #[serde(default)]
    order: Option<CategoryOrder>,
    #[serde(default)]
    unknown: UnseenPolicy,
}

/// The `order` parameter: an explicit list of categories, or an order to fit from the training rows.
#[derive(Deserialize)]
#[serde(untagged)]
enum CategoryOrder {
    Explicit(Vec<String>),
    Fitted(FittedOrder),
}

/// A category order that is computed from the training rows.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum FittedOrder {
    Frequency,
}

/// The handling of a category that was not seen in training.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum UnseenPolicy {
    #[default]
    Missing,
    Error,
}

/// Validates `order` and converts its categories to canonical strings.
fn normalize_order(mut args: ParsedArguments) -> Result<Value, ArgumentError> {
    let canonical_string = |value: &Value| match value {
        Value::String(canonical_string) => Some(canonical_string.clone()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Number(number) if number.is_f64() => number.as_f64().map(canonical_float),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    };
    let error =
        ("order", "`order` must be a list of distinct categories, or `frequency`", "for example `order: [low, middle, high]`");
    if let Some(order) = args.get_mut("order").filter(|order| !order.is_null() && order.as_str() != Some("frequency")) {
        let categories: Option<Vec<String>> = order.as_array().and_then(|items| items.iter().map(canonical_string).collect());
        let categories = categories.filter(|items| !items.is_empty()).ok_or(error)?;
        // Reject duplicate categories.
        if (1..categories.len()).any(|i| categories[..i].contains(&categories[i])) {
            return Err(error);
        }
        *order = categories.into();
    }
    Ok(Value::Object(args))
}

impl StepArguments for Ordinal {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = planner.select_categorical(&self.columns, /* allow_roles */ false);
        let types: Vec<(String, Option<FeatureType>)> =
            names.iter().map(|name| (name.clone(), planner.schema.get(name).and_then(FeatureColumn::ty))).collect();
        for name in &names {
            planner.encode(name, FeatureColumnKind::Plain(FeatureType::Float64));
        }
        let by_frequency = matches!(self.order, Some(CategoryOrder::Fitted(FittedOrder::Frequency)));
        let order = if let Some(CategoryOrder::Explicit(order)) = &self.order { order.clone() } else { Vec::new() };
        let strict = self.unknown == UnseenPolicy::Error;
        let lookup_op = |column: &String| CategoryLookupOp {
            encoded_values: ordinal_codes(&order),
            names: order.clone(),
            strict,
            ..CategoryLookupOp::unfitted(column)
        };
        let ops = names.iter().map(|column| FeatureOp::CategoryLookup(lookup_op(column))).collect();
        // An explicit category order needs no fitting.
        if self.order.is_some() && !by_frequency {
            return vec![StepAction::Ready(ops)];
        }
        let statistic = FeatureStatistic::DistinctValues { limit: MAX_CATEGORIES, hint: None };
        vec![StepAction::fit_constants("ordinal", statistic, names, ops, move |op, statistics| {
            if let FeatureOp::CategoryLookup(lookup_op) = op {
                let mut categories = statistics.distinct_values(&lookup_op.column)?.values.clone();
                let is_integer =
                    types.iter().any(|(name, ty)| *name == lookup_op.column && ty.is_some_and(FeatureType::is_integer));
                match is_integer {
                    true => categories.sort_by_key(|(name, _)| name.parse::<i128>().unwrap_or(i128::MAX)),
                    false => categories.sort_unstable(),
                }
                if by_frequency {
                    // The sort is stable, so equally frequent categories stay in sorted order.
                    categories.sort_by_key(|(_, rows)| Reverse(*rows));
                }
                lookup_op.names = categories.into_iter().map(|(name, _)| name).collect();
                lookup_op.encoded_values = ordinal_codes(&lookup_op.names);
            }
            Ok(())
        })]
    }
}

/// Returns the codes 0, 1, 2 and so on, one for each category.
fn ordinal_codes(names: &[String]) -> Vec<f64> {
    (0..names.len()).map(|index| index as f64).collect()
}
