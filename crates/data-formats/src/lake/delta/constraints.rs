//! The SQL in a Delta table's definition: CHECK constraints, invariants and generated columns.
//!
//! It is in Spark's dialect, whoever wrote it. The SQL engine evaluates it for every new row, as the row is written.

use arrow::array::{BooleanArray, RecordBatch};
use delta_kernel::Snapshot;
use delta_kernel::schema::{DataType as DeltaType, StructField, StructType};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::JobError;
use sheaf_sql_spec::scanner::{LexemeKind, scan};
use sheaf_table_spec::SqlDialect;

/// The start of the property that holds the condition of a CHECK constraint.
pub const CONSTRAINT_PREFIX: &str = "delta.constraints.";
const GENERATION_KEY: &str = "delta.generationExpression";

/// The rules that the rows of a table must satisfy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TableConstraints {
    /// The description and the SQL of each condition that must be true.
    pub conditions: Vec<(String, String)>,
    /// The name and the expression of each generated column.
    pub generated_columns: Vec<(String, String)>,
}

/// Applies the constraints of one table. The SQL engine implements it.
pub trait ConstraintEvaluator: Send + Sync {
    /// Computes the nulls in the generated columns of the new rows, and fails if one of these rows violates a constraint.
    /// `rows` has all columns of the table.
    fn apply<'a>(
        &'a self,
        constraints: &'a TableConstraints,
        rows: RecordBatch,
        is_new: &'a BooleanArray,
    ) -> BoxFuture<'a, Result<RecordBatch, JobError>>;
}

impl TableConstraints {
    /// Returns the constraints of a table if it has this schema.
    pub(super) fn new(table: &Snapshot, schema: &StructType) -> Self {
        let mut constraints = Self::default();
        for (key, condition) in table.table_configuration().metadata().configuration() {
            let name = key.strip_prefix(CONSTRAINT_PREFIX);
            constraints.conditions.extend(name.map(|name| (format!("the constraint `{name}`"), condition.clone())));
        }
        constraints.conditions.sort();
        constraints.add_invariants(schema);
        let expressions =
            schema.fields().filter_map(|column| Some((column.name().clone(), column.metadata.get(GENERATION_KEY)?)));
        constraints.generated_columns = expressions.map(|(name, expression)| (name, expression.to_string())).collect();
        constraints
    }

    fn add_invariants(&mut self, fields: &StructType) {
        for field in fields.fields() {
            if let Some(text) = field.metadata.get("delta.invariants").map(ToString::to_string) {
                // Text of another form fails as SQL, with the name of its column.
                let parsed: Value = serde_json::from_str(&text).unwrap_or_default();
                let condition = parsed["expression"]["expression"].as_str().map_or(text, str::to_owned);
                self.conditions.push((format!("the invariant of `{}`", field.name()), condition));
            }
            if let DeltaType::Struct(children) = field.data_type() {
                self.add_invariants(children);
            }
        }
    }

    /// Returns whether there is nothing to check or to compute.
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.generated_columns.is_empty()
    }

    /// Returns the description of a rule that mentions a name.
    pub(super) fn find_use(&self, name: &str) -> Option<String> {
        let generated =
            self.generated_columns.iter().map(|(column, sql)| (format!("the generated column `{column}`"), sql.clone()));
        let mentions = |sql: &str| {
            let mut names =
                scan(sql, SqlDialect::Spark).filter(|lexeme| matches!(lexeme.kind, LexemeKind::Word | LexemeKind::Quoted));
            names.any(|lexeme| {
                [name, &SqlDialect::Spark.quote(name)].iter().any(|own| own.to_lowercase() == lexeme.text.to_lowercase())
            })
        };
        self.conditions.iter().cloned().chain(generated).find(|(_, sql)| mentions(sql)).map(|(description, _)| description)
    }
}

pub(super) fn is_generated(column: &StructField) -> bool {
    column.metadata.contains_key(GENERATION_KEY)
}
