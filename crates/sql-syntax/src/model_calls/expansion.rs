//! Expansion of model calls into calls of scalar functions, whose arguments are in the order of the model's inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_errors::suggest::{format_name_list, suggest_name};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::{ModelOutput, SqlModel, SqlModels};
use sheaf_table_spec::python::PythonCall;
use sheaf_table_spec::{JobParam, SqlDialect, TableSpec};

use super::calls::{ModelCall, find_calls};
use crate::parser::is_listed;
use crate::statement::parse_tree;
use crate::tree::{NodeKind, SyntaxNode};

/// The struct column that holds the predictions inside the expansion of `ML.PREDICT`.
const SCORES: &str = "ml_predict_scores";
/// The same for the feature attributions of `ML.EXPLAIN_PREDICT`.
const ATTRIBUTIONS: &str = "ml_predict_attributions";

/// The names that decide which model a call refers to.
#[derive(Debug, Clone, Copy)]
pub struct ModelCallScope<'a> {
    /// The parameters, which may hold model references.
    pub params: &'a BTreeMap<String, JobParam>,
    /// The job's own functions, which hide model functions of the same name.
    pub functions: &'a BTreeMap<String, PythonCall>,
}

impl ModelCallScope<'_> {
    /// Returns the key path and the model reference of each call in the views among `tables`, and in the stored query at `path`.
    pub fn list_references(&self, tables: &[TableSpec], sql: &str, path: &str) -> Result<Vec<(String, String)>, JobError> {
        let views = tables.iter().filter_map(|table| Some((format!("tables.{}.sql", table.name), table.sql.as_deref()?)));
        let mut references = Vec::new();
        for (path, sql) in views.chain([(path.to_owned(), sql)]) {
            let Some(tree) = parse_tree(&SqlQuery::decode(sql)) else { continue };
            let calls = find_calls(&tree, self.params, self.functions, &path)?;
            references.extend(calls.into_iter().map(|call| (path.clone(), call.reference)));
        }
        Ok(references)
    }

    /// Expands the calls in the views among `tables`.
    pub fn expand_views(&self, tables: &mut [TableSpec], models: &SqlModels) -> Result<(), JobError> {
        for table in tables {
            if let Some(sql) = &mut table.sql {
                *sql = self.expand(sql, models, &format!("tables.{}.sql", table.name))?;
            }
        }
        Ok(())
    }

    /// Returns a stored query with its calls expanded. The text after a call keeps its line number.
    pub fn expand(&self, sql: &str, models: &SqlModels, path: &str) -> Result<String, JobError> {
        let query = SqlQuery::decode(sql);
        let Some(tree) = parse_tree(&query) else { return Ok(sql.to_owned()) };
        let calls = find_calls(&tree, self.params, self.functions, path)?;
        let expander = CallExpander { sql: query.text(), dialect: query.dialect(), tree: &tree, calls, models, path };
        let text = expander.expand_bytes(0..query.text().len())?;
        Ok(query.with_text(text).encode())
    }
}

struct CallExpander<'a> {
    sql: &'a str,
    dialect: SqlDialect,
    tree: &'a SyntaxNode,
    calls: Vec<ModelCall<'a>>,
    models: &'a SqlModels,
    path: &'a str,
}

impl CallExpander<'_> {
    fn expand_bytes(&self, range: Range<usize>) -> Result<String, JobError> {
        let sql = self.sql;
        let mut text = String::new();
        let mut position = range.start;
        for call in &self.calls {
            let bytes = call.span.clone();
            if bytes.start >= position && bytes.end <= range.end {
                let expansion = self.expand_call(call)?;
                text.push_str(&sql[position..bytes.start]);
                text.push_str(&expansion);
                position = bytes.end;
                text.push_str(&"\n".repeat(sql[bytes].lines().count().saturating_sub(expansion.lines().count())));
            }
        }
        text.push_str(&sql[position..range.end]);
        Ok(text)
    }

    fn expand_call(&self, call: &ModelCall<'_>) -> Result<String, JobError> {
        let Some(model) = self.models.get(&call.reference) else {
            let error = JobError::at(self.path, format!("the query was not accepted with the model `{}`", call.reference));
            return Err(error.hint("a trained model keeps the models that its query calls; train it again to change them"));
        };
        if call.output == ModelOutput::Probability && !model.is_binary() {
            let error =
                JobError::at(self.path, format!("predict_proba needs a binary classifier, and {} is not one", model.version));
            let fields = format_name_list(model.outputs.iter().map(|(name, _)| name.as_str()));
            return Err(error.hint(format!("predict_details returns a struct with the fields {fields}")));
        }
        match call.output {
            ModelOutput::MlPredict => self.expand_table_function(call, model),
            output => Ok(format!("{}({})", model.function_name(output), self.order_arguments(call, model)?.join(", "))),
        }
    }

    fn expand_table_function(&self, call: &ModelCall<'_>, model: &SqlModel) -> Result<String, JobError> {
        let Some(input) = call.arguments.first() else {
            return Err(
                JobError::at(self.path, "ML.PREDICT has no rows to score").hint("write ML.PREDICT(MODEL name, TABLE name)")
            );
        };
        let dialect = self.dialect;
        let select = |column: &str, name: &str| format!("{} AS {}", self.access_field(column, name), dialect.quote(name));
        let mut fields: Vec<String> = model.list_ml_predict_columns().iter().map(|name| select(SCORES, name)).collect();
        fields.extend(self.select_centroids(model));
        let arguments: Vec<String> = model.inputs.iter().map(|(name, _)| dialect.quote(name)).collect();
        let invoke = |output: ModelOutput| format!("{}({})", model.function_name(output), arguments.join(", "));
        let mut structs = format!("{} AS {SCORES}", invoke(call.output));
        let mut struct_names = SCORES.to_owned();
        if let Some(count) = call.top_features {
            let slice = if dialect == SqlDialect::Spark { "slice" } else { "array_slice" };
            let name = "top_feature_attributions";
            fields.push(format!("{slice}({}, 1, {count}) AS {name}", self.access_field(ATTRIBUTIONS, name)));
            fields.extend(["baseline_prediction_value", "prediction_value"].map(|name| select(ATTRIBUTIONS, name)));
            structs.push_str(&format!(", {} AS {ATTRIBUTIONS}", invoke(ModelOutput::Attributions)));
            struct_names.push_str(&format!(", {ATTRIBUTIONS}"));
        }
        Ok(format!(
            "(SELECT {}, * EXCEPT ({struct_names}) FROM (SELECT {structs}, * FROM {} AS ml_input) AS ml_scored)",
            fields.join(", "),
            self.expand_bytes(input.span.clone())?
        ))
    }

    fn access_field(&self, column: &str, name: &str) -> String {
        match self.dialect {
            SqlDialect::Sheaf => format!("{column}['{}']", name.replace('\'', "''")),
            SqlDialect::Spark => format!("{column}.{}", SqlDialect::Spark.quote(name)),
        }
    }

    /// Returns BigQuery's columns of a clustering model if the statement reads one of them. `*` alone keeps the columns
    /// that stored queries expect.
    fn select_centroids(&self, model: &SqlModel) -> Option<String> {
        // A name in quotes has never selected them.
        let columns = self
            .tree
            .descendants()
            .filter(|node| matches!(node.kind, NodeKind::Name | NodeKind::Excluded | NodeKind::ColumnName));
        let mut words = columns.flat_map(|column| column.text(self.sql).split('.')).map(str::trim);
        let mut aliases = self.tree.descendants().filter(|node| matches!(node.kind, NodeKind::Item | NodeKind::NamedArgument));
        let is_read = words.any(|word| is_listed("centroid_id nearest_centroids_distance", word))
            && !aliases.any(|alias| alias.name().eq_ignore_ascii_case("centroid_id"));
        let is_clustering = model.outputs.get(1).is_some_and(|(name, _)| name == "distance");
        (is_read && is_clustering).then(|| {
            let id = format!("CAST({} AS BIGINT) + 1", self.access_field(SCORES, "predicted_cluster"));
            let distance = self.access_field(SCORES, "predicted_distance");
            let list = if self.dialect == SqlDialect::Spark { "array" } else { "make_array" };
            let nearest = format!("{list}(named_struct('centroid_id', {id}, 'distance', {distance}))");
            format!("{id} AS centroid_id, {nearest} AS nearest_centroids_distance")
        })
    }

    /// Returns the expression for each of the model's inputs.
    fn order_arguments(&self, call: &ModelCall<'_>, model: &SqlModel) -> Result<Vec<String>, JobError> {
        let inputs: BTreeSet<&str> = model.inputs.iter().map(|(name, _)| name.as_str()).collect();
        let by_lower_case: BTreeMap<String, &str> = inputs.iter().map(|name| (name.to_lowercase(), *name)).collect();
        let mut values = BTreeMap::<&str, String>::new();
        let mut qualifier = None;
        let mut unused = None;
        for argument in call.arguments {
            if argument.content().kind == NodeKind::Star
                && let Some(table) = argument.text(self.sql).strip_suffix('*')
            {
                if qualifier.replace(table.trim_end()).is_some() {
                    return Err(JobError::at(self.path, "a model call has two wildcards").hint("write `*` for all tables"));
                }
                continue;
            }
            let (name, value) = self.split_argument(argument)?;
            let folded = by_lower_case.get(&name.to_lowercase()).filter(|_| self.dialect == SqlDialect::Spark);
            let Some(input) = inputs.get(name).or(folded).copied() else {
                unused = Some(name);
                continue;
            };
            if values.insert(input, self.expand_bytes(value.span.clone())?).is_some() {
                return Err(JobError::at(self.path, format!("`{input}` is passed to {} twice", model.version)).hint("remove one"));
            }
        }
        // Without a wildcard, a misspelled name is reported as a missing input. With one, it would go unnoticed.
        if let Some(name) = unused.filter(|_| qualifier.is_some()) {
            let error = JobError::at(self.path, format!("{} does not read `{name}`", model.version));
            return Err(error.hint(suggest_name(name, inputs.iter().copied(), "it reads")));
        }
        let mut ordered = Vec::new();
        for (name, _) in &model.inputs {
            let column = qualifier.map(|qualifier| format!("{qualifier}{}", self.dialect.quote(name)));
            let Some(value) = values.remove(name.as_str()).or(column) else {
                let error = JobError::at(self.path, format!("{} reads `{name}`, which the call does not pass", model.version));
                return Err(error.hint(format!("pass {}, or `*`", format_name_list(inputs.iter().copied()))));
            };
            ordered.push(value);
        }
        Ok(ordered)
    }

    /// Returns the name and the value of `name => value`, `value AS name` or a column.
    fn split_argument<'n>(&self, argument: &'n SyntaxNode) -> Result<(&'n str, &'n SyntaxNode), JobError> {
        match (argument.content(), argument.children.first()) {
            (named, Some(value)) if named.kind == NodeKind::NamedArgument => Ok((named.name(), value)),
            (column, _) if column.kind == NodeKind::Name => Ok((column.name(), argument)),
            _ => Err(JobError::at(self.path, format!("the argument `{:.80}` of a model has no name", argument.text(self.sql)))
                .hint("arguments are matched to the model's columns by name; write `expression AS name`")),
        }
    }
}
