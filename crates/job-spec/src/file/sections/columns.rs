//! Parser for the `columns` section, which assigns roles such as target, key or weight to the prepared columns (the
//! result of the job's `prepare` query).

use serde_json::{Value, json};
use sheaf_numeric::target_transform::TargetTransform;
use sheaf_table_spec::ColumnRoles;

use super::columns_schema;
use crate::file::reader::{JobFileReader, MapFields, MapGrammar};
use crate::file::yaml::YamlNode;

const COLUMNS: MapGrammar = MapGrammar {
    description: "`columns`",
    keys: &[
        "target",
        "target_transform",
        "positive",
        "key",
        "time",
        "group",
        "query",
        "user",
        "item",
        "items",
        "source",
        "destination",
        "event",
        "weight",
        "offset",
        "categorical",
        "ignore",
    ],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("label", "write `target`"),
        ("labelCol", "write `target`"),
        ("labels", "write `target`"),
        ("y", "write `target`"),
        ("response", "write `target`"),
        ("response_column", "write `target`"),
        ("weightCol", "write `weight`"),
        ("sample_weight", "write `weight`"),
        ("weights_column", "write `weight`"),
        ("offsetCol", "write `offset`"),
        ("userCol", "write `user`"),
        ("itemCol", "write `item`"),
        ("rating", "write `target`"),
        ("id", "write `key`"),
        ("index", "write `key`"),
        ("timestamp", "write `time`"),
        ("groups", "write `group`"),
        ("qid", "write `query`"),
        ("query_id", "write `query`"),
        ("group_column", "write `query`: the column that groups the rows that are ranked together"),
        ("pos_label", "write `positive`"),
        (
            "features",
            "all prepared columns are features, except role columns and `ignore`; use `features: [{keep: […]}]` to select \
             a subset",
        ),
        (
            "featuresCol",
            "all prepared columns are features, except role columns and `ignore`; use `features: [{keep: […]}]` to select \
             a subset",
        ),
        ("exclude", "write `ignore`"),
        ("drop", "write `ignore`"),
        ("cat_features", "write `categorical`"),
    ],
};

/// Reads the section. Also returns the columns that identify a series, which a forecast lists in `group`.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode) -> (ColumnRoles, Vec<String>) {
    let Some(fields) = reader.fields(node, "columns", &COLUMNS) else { return Default::default() };
    let series = if reader.is_forecast { read_list_role(reader, &fields, "group") } else { Vec::new() };
    let roles = ColumnRoles {
        target: read_single_role(reader, &fields, "target"),
        target_transform: fields.get("target_transform").and_then(|n| read_target_transform(reader, n)),
        positive: fields.get("positive").and_then(|n| read_positive_class(reader, n)),
        key: read_list_role(reader, &fields, "key"),
        time: read_single_role(reader, &fields, "time"),
        group: if reader.is_forecast { series.first().cloned() } else { read_single_role(reader, &fields, "group") },
        query: read_single_role(reader, &fields, "query"),
        user: read_single_role(reader, &fields, "user"),
        item: read_single_role(reader, &fields, "item"),
        items: read_single_role(reader, &fields, "items"),
        source: read_single_role(reader, &fields, "source"),
        destination: read_single_role(reader, &fields, "destination"),
        event: read_single_role(reader, &fields, "event"),
        weight: read_single_role(reader, &fields, "weight"),
        offset: read_single_role(reader, &fields, "offset"),
        categorical: read_list_role(reader, &fields, "categorical"),
        ignore: read_list_role(reader, &fields, "ignore"),
    };
    validate_role_conflicts(reader, &roles);
    (roles, series)
}

fn read_single_role(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, role: &str) -> Option<String> {
    fields.get(role).and_then(|n| reader.name(n, &fields.path_of(role)))
}

fn read_list_role(reader: &mut JobFileReader<'_>, fields: &MapFields<'_>, role: &str) -> Vec<String> {
    fields.get(role).and_then(|n| reader.names(n, &fields.path_of(role))).unwrap_or_default()
}

fn read_target_transform(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<TargetTransform> {
    let name = reader.keyword(node, "columns.target_transform", &TargetTransform::ALL.map(TargetTransform::name), &[])?;
    TargetTransform::ALL.into_iter().find(|transform| transform.name() == name)
}

fn read_positive_class(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<Value> {
    let value = reader.json(node, "columns.positive")?;
    if value.is_object() || value.is_array() {
        reader.report_expected(node, "columns.positive", "a single value of the target");
        return None;
    }
    Some(value)
}

/// Records an error if the target, weight or offset column also has another role.
pub fn validate_role_conflicts(reader: &mut JobFileReader<'_>, roles: &ColumnRoles) {
    let exclusive_roles = [("target", &roles.target), ("weight", &roles.weight), ("offset", &roles.offset)];
    let other_roles = [("time", &roles.time), ("group", &roles.group), ("query", &roles.query), ("event", &roles.event)];
    let other_roles = [&other_roles[..], &roles.learner_key_roles()].concat();
    let list_roles = [("key", &roles.key), ("ignore", &roles.ignore), ("categorical", &roles.categorical)];
    for (i, (role, column)) in exclusive_roles.iter().enumerate() {
        let Some(column) = column else { continue };
        let single_conflicts = exclusive_roles[i + 1..]
            .iter()
            .chain(&other_roles)
            .filter(|(_, other_column)| other_column.as_ref() == Some(column))
            .map(|(role_name, _)| *role_name);
        let list_conflicts =
            list_roles.iter().filter(|(_, role_columns)| role_columns.contains(column)).map(|(role_name, _)| *role_name);
        for other in single_conflicts.chain(list_conflicts) {
            let path = format!("columns.{other}");
            let span = reader.spans.get(&path).unwrap_or_default();
            reader.error(span, &path, format!("`{column}` cannot be both {role} and {other}"));
        }
    }
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let column_name = json!({"type": "string", "minLength": 1});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "target": column_name,
            "target_transform": {"enum": TargetTransform::ALL.map(TargetTransform::name)},
            "positive": {"type": ["string", "number", "boolean"]},
            "key": columns_schema(),
            "time": column_name,
            "group": columns_schema(),
            "query": column_name,
            "user": column_name,
            "item": column_name,
            "items": column_name,
            "source": column_name,
            "destination": column_name,
            "event": column_name,
            "weight": column_name,
            "offset": column_name,
            "categorical": columns_schema(),
            "ignore": columns_schema()
        }
    })
}
