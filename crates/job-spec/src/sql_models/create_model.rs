//! BigQuery ML's `CREATE MODEL`: binds the parameters of the statement, and turns it into a training job.

use std::collections::BTreeMap;

use arrow_schema::Schema;
use serde_json::{Map, Value};
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_syntax::model_calls::resolve_model_name;
use sheaf_sql_syntax::statement::catalog::ExistingObjectRule;
use sheaf_sql_syntax::statement::create_model::{ModelDeclaration, OptionValue};
use sheaf_table_spec::{JobParam, SqlDialect, TableSpec};

use super::model_options::ModelOptions;
use crate::{Job, SplitSpec};

/// The name under which generated SQL reads the query of a `CREATE MODEL` statement.
pub const TRAINING_VIEW: &str = "ml_training_rows";

/// A `CREATE MODEL` statement.
pub struct CreateModel {
    /// The name in the registry.
    pub name: String,
    /// The effect if the model exists. To replace it is to add a version.
    pub if_exists: ExistingObjectRule,
    /// The query of the training rows.
    pub query: SqlQuery,
    options: ModelOptions,
}

impl CreateModel {
    /// Binds the parameters of a statement, and checks its options.
    pub fn bind(declared: &ModelDeclaration, params: &BTreeMap<String, JobParam>) -> Result<Self, JobError> {
        let mut options = Map::new();
        for (key, value) in &declared.options {
            if options.insert(key.to_lowercase(), bind_value(value, params)?).is_some() {
                return Err(JobError::at(STATEMENT_PATH, format!("duplicate option `{key}`")).hint("remove one"));
            }
        }
        Ok(Self {
            name: resolve_model_name(&declared.name, params, STATEMENT_PATH)?,
            if_exists: declared.if_exists,
            query: declared.query.clone(),
            options: ModelOptions::new(options)?,
        })
    }

    /// Returns the label column if the job depends on its classes.
    pub fn class_column(&self) -> Option<&str> {
        self.options.class_column()
    }

    /// Returns the training job. `base` has the statement's tables and parameters, `schema` the columns of the query, and
    /// `classes` the three smallest values of the [class column](Self::class_column).
    pub fn build_job(&self, base: &Job, schema: &Schema, classes: &[Value]) -> Result<Job, JobError> {
        let job = self.options.build_job(&self.name, schema, classes)?;
        let (mut tables, mut query) = (base.tables.clone(), self.query.encode());
        // The column of a custom split is a boolean, but a job's has the names of the splits.
        if let Some(SplitSpec::Column { column, .. }) = &job.split {
            let column = SqlDialect::Sheaf.quote(column);
            tables.push(TableSpec::view(TRAINING_VIEW, query));
            query = format!(
                "SELECT * REPLACE (CASE WHEN NOT {column} THEN 'train' ELSE 'test' END AS {column}) FROM {TRAINING_VIEW}"
            );
        }
        Ok(Job { tables, params: base.params.clone(), prepare: Some(query), ..job })
    }
}

fn bind_value(value: &OptionValue, params: &BTreeMap<String, JobParam>) -> Result<Value, JobError> {
    Ok(match value {
        OptionValue::Bool(value) => Value::from(*value),
        OptionValue::Int(value) => Value::from(*value),
        OptionValue::Float(value) => Value::from(*value),
        OptionValue::Text(text) => Value::from(text.as_str()),
        OptionValue::List(items) => items.iter().map(|item| bind_value(item, params)).collect::<Result<_, _>>()?,
        OptionValue::Parameter(name) => match params.get(name) {
            Some(JobParam::Bool(value)) => Value::from(*value),
            Some(JobParam::Int(value)) => Value::from(*value),
            Some(JobParam::Float(value)) => Value::from(*value),
            Some(JobParam::Date(text) | JobParam::Timestamp(text) | JobParam::Text(text)) => Value::from(text.as_str()),
            None => return Err(JobError::at(STATEMENT_PATH, format!("unknown parameter `${name}`")).hint("pass it with --set")),
        },
    })
}
