//! `ML.WEIGHTS` and `ML.GLOBAL_EXPLAIN`: the views that replace these calls.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_table_spec::sql_models::STATEMENT_PATH;
use sheaf_table_spec::sql_models::calls::parse_table_function;
use sheaf_table_spec::sql_tokens::SqlTokens;
use sheaf_table_spec::{JobParam, SqlDialect, SqlQuery, TableSpec, quote_literal};

use crate::Job;

/// A call that describes a model.
#[derive(Debug)]
pub struct InspectionCall {
    /// The model reference.
    pub reference: String,
    /// Whether the function is `ML.WEIGHTS`.
    pub lists_weights: bool,
    bytes: Range<usize>,
}

impl InspectionCall {
    /// Returns the last call in a statement.
    pub fn find_last(sql: &SqlQuery, params: &BTreeMap<String, JobParam>) -> Result<Option<Self>, JobError> {
        let tokens = SqlTokens::new(sql);
        let is_call = |index: &usize| tokens.matches(*index, "ml . weights (") || tokens.matches(*index, "ml . global_explain (");
        let Some(start) = (0..tokens.count()).rfind(is_call) else { return Ok(None) };
        let call = parse_table_function(&tokens, start, params, STATEMENT_PATH)?;
        if !call.arguments.is_empty() {
            return Err(
                JobError::at(STATEMENT_PATH, "ML.WEIGHTS and ML.GLOBAL_EXPLAIN take no rows").hint("pass only MODEL name")
            );
        }
        Ok(Some(Self {
            reference: call.reference,
            lists_weights: tokens.matches(start + 2, "weights"),
            bytes: tokens.bytes(call.tokens),
        }))
    }

    /// Returns the query that lists the coefficients of a linear model.
    pub fn select_weights(intercept: Option<f64>, coefficients: BTreeMap<String, f64>) -> String {
        let terms = coefficients.into_iter().chain(intercept.map(|value| ("__INTERCEPT__".to_owned(), value)));
        let rows: Vec<String> = terms.map(|(name, weight)| format!("({}, '{weight:?}')", quote_literal(&name))).collect();
        format!("SELECT column1 AS processed_input, CAST(column2 AS DOUBLE) AS weight FROM (VALUES {})", rows.join(", "))
    }

    /// Returns the query of each feature's mean absolute attribution in the rows of `training_job`, whose tables and
    /// parameters it adds to `base`.
    pub fn select_attributions(&self, version: &str, training_job: Job, base: &mut Job) -> String {
        let select_last_table =
            training_job.tables.last().map(|table| format!("SELECT * FROM {}", SqlDialect::Sheaf.quote(&table.name)));
        for table in training_job.tables {
            if base.tables.iter().all(|own| own.name != table.name) {
                base.tables.push(table);
            }
        }
        for (name, value) in training_job.params {
            base.params.entry(name).or_insert(value);
        }
        let rows = format!("ml_explained_rows_{}", self.bytes.start);
        base.tables.push(TableSpec::view(&rows, training_job.prepare.or(select_last_table).unwrap_or_default()));
        format!(
            "SELECT entry['feature'] AS feature, avg(abs(entry['attribution'])) AS attribution \
             FROM (SELECT unnest(predict_attributions('{version}', *)['top_feature_attributions']) AS entry FROM {rows}) \
             GROUP BY 1"
        )
    }

    /// Returns the statement with the call replaced by a view of `query`, which is added to `base`.
    pub fn replace(&self, sql: &SqlQuery, query: String, base: &mut Job) -> SqlQuery {
        let view = format!("ml_inspection_{}", self.bytes.start);
        base.tables.push(TableSpec::view(&view, query));
        sql.with_text(format!("{}{view} {}", &sql.text()[..self.bytes.start], &sql.text()[self.bytes.end..]))
    }
}
