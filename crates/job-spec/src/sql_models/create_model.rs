//! Parser for BigQuery ML's `CREATE MODEL name OPTIONS (…) AS query`.

use std::collections::BTreeMap;
use std::ops::Range;

use arrow_schema::Schema;
use serde_json::{Map, Value};
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_sql_syntax::model_calls::calls::parse_reference;
use sheaf_table_spec::{JobParam, SqlDialect, TableSpec};

use super::model_options::ModelOptions;
use crate::{Job, SplitSpec};

/// The name under which generated SQL reads the query of a `CREATE MODEL` statement.
pub const TRAINING_VIEW: &str = "ml_training_rows";

/// The effect of `CREATE MODEL` if the registry has a model of that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingModelRule {
    /// The statement fails.
    Fail,
    /// `OR REPLACE`: the model gets a new version.
    AddVersion,
    /// `IF NOT EXISTS`: nothing is trained.
    Keep,
}

/// A `CREATE MODEL` statement.
pub struct CreateModel {
    /// The name in the registry.
    pub name: String,
    /// The effect if the model exists.
    pub if_exists: ExistingModelRule,
    /// The query of the training rows.
    pub query: SqlQuery,
    options: ModelOptions,
}

impl CreateModel {
    /// Parses a statement. Returns `None` if it is of another kind.
    pub fn parse(sql: &SqlQuery, params: &BTreeMap<String, JobParam>) -> Result<Option<Self>, JobError> {
        let tokens = SqlTokens::new(sql);
        let heads = [
            ("create or replace model", ExistingModelRule::AddVersion),
            ("create model if not exists", ExistingModelRule::Keep),
            ("create model", ExistingModelRule::Fail),
        ];
        let Some((head, if_exists)) = heads.into_iter().find(|(head, _)| tokens.matches(0, head)) else { return Ok(None) };
        let malformed = || {
            JobError::at(STATEMENT_PATH, "the CREATE MODEL statement is not valid")
                .hint("write CREATE MODEL name OPTIONS (model_type = '…', input_label_cols = ['…']) AS SELECT …")
        };
        let name_start = head.split(' ').count();
        let clause = (name_start..tokens.count()).find(|index| tokens.matches(index + 1, "(")).ok_or_else(malformed)?;
        if tokens.matches(clause, "transform") {
            let error = JobError::at(STATEMENT_PATH, "TRANSFORM is not supported");
            return Err(error.hint("compute the columns in the SELECT, or use the `features` of a job file"));
        }
        let (closer, items) = tokens.closer(clause + 1).zip(tokens.split_list(clause + 1)).ok_or_else(malformed)?;
        if !tokens.matches(clause, "options") || !tokens.matches(closer + 1, "as") || closer + 2 >= tokens.count() {
            return Err(malformed());
        }
        let mut options = Map::new();
        for item in items {
            let key = tokens.name(item.start).filter(|_| tokens.matches(item.start + 1, "=")).ok_or_else(malformed)?;
            let value = parse_value(&tokens, item.start + 2..item.end, params).ok_or_else(|| {
                JobError::at(STATEMENT_PATH, format!("the value of the option `{key}` is not valid"))
                    .hint("use a string, a number, TRUE, FALSE, a parameter, or a list of these in brackets")
            })?;
            if options.insert(key.to_lowercase(), value).is_some() {
                return Err(JobError::at(STATEMENT_PATH, format!("duplicate option `{key}`")).hint("remove one"));
            }
        }
        Ok(Some(Self {
            name: parse_reference(&tokens, name_start..clause, params, STATEMENT_PATH)?,
            if_exists,
            query: SqlQuery::new(tokens.dialect, tokens.session_hint(closer + 2) + tokens.text(closer + 2..tokens.count())),
            options: ModelOptions::new(options)?,
        }))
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

fn parse_value(tokens: &SqlTokens<'_>, range: Range<usize>, params: &BTreeMap<String, JobParam>) -> Option<Value> {
    if tokens.matches(range.start, "[") && tokens.closer(range.start) == Some(range.end - 1) {
        let items: Option<Vec<Value>> =
            tokens.split_list(range.start)?.into_iter().map(|item| parse_scalar(tokens, item, params)).collect();
        return items.map(Value::Array);
    }
    parse_scalar(tokens, range, params)
}

fn parse_scalar(tokens: &SqlTokens<'_>, range: Range<usize>, params: &BTreeMap<String, JobParam>) -> Option<Value> {
    match (tokens.kind(range.start)?, range.len()) {
        // BigQuery also writes strings in double quotes.
        (TokenKind::Text | TokenKind::QuotedName, 1) => Some(Value::from(tokens.value(range.start))),
        (TokenKind::Parameter, 1) => Some(match params.get(&tokens.value(range.start))? {
            JobParam::Bool(value) => Value::from(*value),
            JobParam::Int(value) => Value::from(*value),
            JobParam::Float(value) => Value::from(*value),
            JobParam::Date(text) | JobParam::Timestamp(text) | JobParam::Text(text) => Value::from(text.as_str()),
        }),
        _ => {
            let text = tokens.text(range).to_lowercase();
            let float = text.parse::<f64>().ok().filter(|value| value.is_finite()).map(Value::from);
            text.parse::<bool>().ok().map(Value::from).or(text.parse::<i64>().ok().map(Value::from)).or(float)
        }
    }
}
