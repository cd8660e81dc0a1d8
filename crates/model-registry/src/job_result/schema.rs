//! Generates the JSON Schema of the job result. It is compiled for tests only.
//!
//! `result_structs!` derives the schemas of the structs in `job_result`. This file describes the other types that those
//! structs contain. The patterns below are exhaustive, so a new field or variant of such a type is a compile error
//! until it is listed here.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use sheaf_job_spec::CheckSeverity;
use sheaf_job_spec::checks::outcome::CheckOutcome;
use sheaf_learn::algorithms::glm::summary_table::{RegressionSummary, SummaryTerm};
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::explain::dependence::PartialDependence;
use sheaf_learn::metrics::{ClassMetrics, ConfusionMatrix, EvaluationCurve};
use sheaf_learn::search::SearchMethod;
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::examples::ExamplesOutput;
use sheaf_learn_statistics::vocabulary::VocabularyValue;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::target_transform::TargetTransform;
use sheaf_sql_spec::table_change::ChangeCounts;
use sheaf_table_spec::table_version::TableVersion;
use sheaf_table_spec::{JobParam, TableFormat};

use super::{JobResult, NullableField, RESULT_KEY_ALIASES, RankingCriterion, ResultState, TrialState};
use crate::observation::{MonitoringObservation, ThresholdCheck};

/// The schemas under `$defs`, by name.
pub(super) type SchemaDefinitions = Map<String, Value>;

/// A type whose JSON form has a schema.
pub(super) trait JsonSchema {
    /// Returns the schema, and adds any objects that it references to `definitions`.
    fn describe(definitions: &mut SchemaDefinitions) -> Value;
}

/// One property of an object.
pub(super) struct FieldSchema {
    pub key: &'static str,
    pub description: &'static str,
    pub is_required: bool,
    pub schema: Value,
}

/// Returns the complete schema document.
pub(super) fn generate_schema() -> Value {
    let mut definitions = SchemaDefinitions::new();
    let mut root = JobResult::describe(&mut definitions);
    // The client adds these aliases when it prints a result.
    for &(path, old, new) in RESULT_KEY_ALIASES {
        let name = find_definition(&definitions, path);
        let properties = &mut definitions[&name]["properties"];
        assert!(properties.get(old).is_some() && properties.get(new).is_none(), "{name} must have `{old}` and not `{new}`");
        properties[new] = properties[old].clone();
        properties[old]["deprecated"] = json!(true);
    }
    root["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    root["title"] = json!("Sheaf job result");
    root["$defs"] = definitions.into();
    root
}

/// Returns the name of the definition of the objects at a path in the job result.
fn find_definition(definitions: &SchemaDefinitions, path: &str) -> String {
    let mut name = "JobResult";
    for key in path.split_terminator('.') {
        // The property may be a reference, a nullable reference or a list of references.
        let property = &definitions[name]["properties"][key];
        let reference =
            [property, &property["anyOf"][0], &property["items"]].into_iter().find_map(|schema| schema["$ref"].as_str());
        name = reference
            .and_then(|reference| reference.strip_prefix("#/$defs/"))
            .unwrap_or_else(|| panic!("the job result has no object at `{path}`"));
    }
    name.to_owned()
}

/// Adds an object to `definitions` and returns a reference to it. Other keys are allowed, since releases add keys.
pub(super) fn define_object(
    definitions: &mut SchemaDefinitions,
    name: &str,
    description: &str,
    fields: Vec<FieldSchema>,
) -> Value {
    let required: Vec<&str> = fields.iter().filter(|field| field.is_required).map(|field| field.key).collect();
    let mut properties = Map::new();
    for FieldSchema { key, description, mut schema, .. } in fields {
        schema["description"] = json!(description.trim());
        properties.insert(key.to_owned(), schema);
    }
    let object = json!({"type": "object", "description": description.trim(), "properties": properties, "required": required});
    definitions.insert(name.to_owned(), object);
    json!({"$ref": format!("#/$defs/{name}")})
}

/// Returns the schema of the field that `_accessor` selects, so that its type is inferred.
fn describe_field<S, T: JsonSchema>(_accessor: fn(&S) -> &T, definitions: &mut SchemaDefinitions) -> Value {
    T::describe(definitions)
}

/// Implements [`JsonSchema`] for types whose schema is a fixed JSON expression.
macro_rules! describe_as {
    ($($name:ty => $schema:expr;)+) => {$(
        impl JsonSchema for $name {
            fn describe(_: &mut SchemaDefinitions) -> Value {
                $schema
            }
        }
    )+};
}

/// Describes an enum of unit variants as a set of strings.
macro_rules! describe_enum {
    ($name:ident: $($variant:ident),+) => {
        impl JsonSchema for $name {
            fn describe(_: &mut SchemaDefinitions) -> Value {
                // This pattern fails to compile if a variant is not listed.
                let _exhaustive = |($($name::$variant)|+): $name| ();
                json!({"enum": [$($name::$variant),+]})
            }
        }
    };
}

/// Describes a struct that is declared elsewhere. `$title` is its name in the schema, and `$optional` lists the keys
/// that may be absent.
macro_rules! describe_struct {
    ($name:ident as $title:literal, $doc:literal, optional $optional:expr, { $($field:ident: $field_doc:literal,)+ }) => {
        impl JsonSchema for $name {
            fn describe(definitions: &mut SchemaDefinitions) -> Value {
                // This constructor fails to compile if a field is not listed.
                let _exhaustive = |value: $name| $name { $($field: value.$field),+ };
                let optional: &[&str] = &$optional;
                let fields = vec![$(FieldSchema {
                    key: stringify!($field),
                    description: $field_doc,
                    is_required: !optional.contains(&stringify!($field)),
                    schema: describe_field(|value: &$name| &value.$field, definitions),
                }),+];
                define_object(definitions, $title, $doc, fields)
            }
        }
    };
}

/// Returns the schema of an enum variant with data: an object whose only key is the variant's name.
fn describe_variant(name: &str, content: Value) -> Value {
    json!({"type": "object", "properties": {name: content}, "required": [name], "additionalProperties": false})
}

describe_as! {
    bool => json!({"type": "boolean"});
    u32 => json!({"type": "integer", "minimum": 0});
    u64 => json!({"type": "integer", "minimum": 0});
    usize => json!({"type": "integer", "minimum": 0});
    i32 => json!({"type": "integer"});
    i64 => json!({"type": "integer"});
    TableFormat => json!({"type": "string"});
    f64 => json!({"type": "number"});
    String => json!({"type": "string"});
    Value => json!({});
    VocabularyValue => json!({"oneOf": [{"type": "string"}, describe_variant("hex", json!({"type": "string"}))]});
}

impl<T: JsonSchema> JsonSchema for Option<T> {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        let mut schema = T::describe(definitions);
        // A schema without a single `type`, such as a reference or an enum, cannot be made nullable by extending that
        // key.
        if !schema["type"].is_string() {
            return json!({"anyOf": [schema, {"type": "null"}]});
        }
        schema["type"] = json!([schema["type"], "null"]);
        schema
    }
}

impl<T: JsonSchema> JsonSchema for NullableField<T> {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        Option::<T>::describe(definitions)
    }
}

impl<T: JsonSchema> JsonSchema for Vec<T> {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        json!({"type": "array", "items": T::describe(definitions)})
    }
}

impl<T: JsonSchema, const N: usize> JsonSchema for [T; N] {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        json!({"type": "array", "items": T::describe(definitions), "minItems": N, "maxItems": N})
    }
}

impl<A: JsonSchema, B: JsonSchema> JsonSchema for (A, B) {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        let items = [A::describe(definitions), B::describe(definitions)];
        json!({"type": "array", "prefixItems": items, "minItems": 2, "maxItems": 2})
    }
}

impl<T: JsonSchema> JsonSchema for BTreeMap<String, T> {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        json!({"type": "object", "additionalProperties": T::describe(definitions)})
    }
}

impl JsonSchema for JobParam {
    fn describe(_: &mut SchemaDefinitions) -> Value {
        let _exhaustive = |(JobParam::Bool(_)
                           | JobParam::Int(_)
                           | JobParam::Float(_)
                           | JobParam::Date(_)
                           | JobParam::Timestamp(_)
                           | JobParam::Text(_)): JobParam| ();
        // Each variant's name, with the JSON type of its value.
        let kinds = [
            ("bool", "boolean"),
            ("int", "integer"),
            ("float", "number"),
            ("date", "string"),
            ("timestamp", "string"),
            ("text", "string"),
        ];
        let variants = kinds.map(|(name, kind)| describe_variant(name, json!({"type": kind})));
        json!({"oneOf": variants})
    }
}

impl JsonSchema for ProbabilityCalibration {
    fn describe(definitions: &mut SchemaDefinitions) -> Value {
        let _exhaustive =
            |(ProbabilityCalibration::Isotonic(_) | ProbabilityCalibration::Platt { .. }): ProbabilityCalibration| ();
        let isotonic = Vec::<(f64, f64)>::describe(definitions);
        let number = f64::describe(definitions);
        let platt =
            json!({"type": "object", "properties": {"slope": number, "intercept": number}, "required": ["slope", "intercept"]});
        json!({"oneOf": [describe_variant("isotonic", isotonic), describe_variant("platt", platt)]})
    }
}

describe_enum!(SearchMethod: Grid, Random, Tpe, Halving);
describe_enum!(RankingCriterion: Gain, Coefficient);
describe_enum!(ResultState: Succeeded, Failed);
describe_enum!(DataSplit: Train, Validation, Test);
describe_enum!(CheckSeverity: Fail, Warn);
describe_enum!(TargetTransform: Log, Log1p, Sqrt);
describe_enum!(PredictionTask: Regression, Binary, Multiclass, Ranking, Anomaly, Cluster, Recommendation, Survival, Topics, Patterns, GraphCluster, Custom);
describe_enum!(TrialState: Done, Stopped, Failed);

describe_struct!(TableVersion as "TableVersion", "One version of a table.", optional ["schema_id"], {
    format: "`delta` or `iceberg`.",
    table_id: "The ID that the table got when it was created.",
    version: "The Delta version or the Iceberg snapshot ID.",
    schema_id: "The ID of an Iceberg table's schema.",
});

describe_struct!(ChangeCounts as "ChangeCounts", "The effect of a statement on its table.", optional [], {
    num_affected_rows: "The number of updated, deleted and inserted rows.",
    num_updated_rows: "The number of updated rows.",
    num_deleted_rows: "The number of deleted rows.",
    num_inserted_rows: "The number of inserted rows.",
    num_removed_files: "The number of data files that were rewritten or dropped.",
});

describe_struct!(CheckOutcome as "CheckResult", "The outcome of one data check.", optional ["examples"], {
    name: "The check's name.",
    severity: "Whether a failure stops the job or only warns.",
    passed: "Whether the check passed.",
    violations: "The number of violations.",
    rows: "The number of rows that were checked.",
    message: "The outcome in words.",
    examples: "The first rows that violate the check.",
});

describe_struct!(ExamplesOutput as "ExampleRows", "Example rows, with their values as strings.", optional [], {
    columns: "The column names.",
    rows: "The values of each row. A value that is not UTF-8 is given in hexadecimal.",
});

describe_struct!(ClassMetrics as "ClassMetrics", "The metrics of one class.", optional [], {
    class: "The class's name.",
    precision: "The precision. It is null if the class is never predicted.",
    recall: "The recall. It is null if no row has the class.",
    f1: "The harmonic mean of precision and recall.",
    support: "The total weight of the class's rows.",
});

describe_struct!(ConfusionMatrix as "ConfusionMatrix", "A confusion matrix.", optional [], {
    classes: "The class names, in the order of the rows and columns.",
    counts: "The total row weights, with a row for each true class and a column for each predicted class.",
});

describe_struct!(EvaluationCurve as "EvaluationCurve", "The points from which evaluation charts are drawn.", optional ["scores", "rows"], {
    scores: "For a binary classifier: the score, positive weight and negative weight of each bin, highest score first.",
    rows: "For a regression: the predicted and actual values of sampled rows.",
});

describe_struct!(RegressionSummary as "RegressionSummary", "The summary of an unpenalized linear model.", optional [], {
    family: "The distribution of the target.",
    link: "The link function.",
    statistic: "`t` if the dispersion is estimated, otherwise `z`.",
    terms: "The intercept and the features, in order.",
    rows: "The number of training rows with a positive weight.",
    dispersion: "Pearson's estimate of the dispersion, or 1 if the family fixes it.",
    theta: "The θ of the negative binomial family.",
    deviance: "The residual deviance.",
    residual_df: "The residual degrees of freedom.",
    null_deviance: "The deviance of the model without features.",
    null_df: "The degrees of freedom of that model.",
    aic: "Akaike's information criterion. The Tweedie family has none.",
    warnings: "The reasons to distrust the table.",
});

describe_struct!(SummaryTerm as "SummaryTerm", "One coefficient of a regression summary.", optional [], {
    name: "The feature's name, or `(intercept)`.",
    estimate: "The coefficient. It is undefined for a reference category and for a constant or collinear feature.",
    standard_error: "The standard error if the family's variance is right.",
    robust_standard_error: "The heteroskedasticity-consistent standard error.",
    statistic: "The estimate divided by its standard error.",
    p_value: "The two-sided p-value of the statistic.",
    confidence_interval: "The 95% Wald interval.",
});

describe_struct!(PartialDependence as "PartialDependence", "The partial dependence of the predictions on one feature.", optional [], {
    feature: "The feature's name.",
    values: "The numbers or categories that the feature was set to.",
    means: "For each model output, the mean prediction at each value.",
});

describe_struct!(MonitoringObservation as "MonitoringObservation", "Drift and quality metrics of a batch of scored rows.", optional [], {
    id: "The observation's unique id, which is the job's id if there is a job.",
    model: "The model, as `NAME@VERSION`.",
    at: "The time of the observation, in RFC 3339 format.",
    source: "The command that scored the rows: `monitor`, `predict` or `serve`.",
    rows: "The number of rows that were scored.",
    figures: "The metrics by subject and name. A subject is a column, a slice or `(labelled)`.",
    limits: "The limits that were evaluated.",
    notes: "The reasons why other limits were not evaluated.",
    standing: "The active violations, each with the time at which it began.",
    raised: "The violations that began with this observation.",
    cleared: "The violations that ended with this observation.",
});

describe_struct!(ThresholdCheck as "MonitoringLimitResult", "The outcome of one monitoring limit.", optional [], {
    name: "The subject and metric, such as `amount.psi`.",
    value: "The metric's value. It is null if the column has no values.",
    min: "The smallest allowed value.",
    max: "The largest allowed value.",
    p_value: "For a drift metric, an upper bound on the probability of such a distance without drift.",
    passed: "Whether the value is within its bounds, or exceeds them only as far as chance explains.",
});
