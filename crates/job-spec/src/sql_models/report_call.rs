//! Model reports in SQL: finds the calls of `ML.EVALUATE` and similar functions, and replaces each by a view of its result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_spec::sql_tokens::SqlTokens;
use sheaf_sql_syntax::model_calls::calls::parse_table_function;
use sheaf_table_spec::{JobParam, TableSpec};

use crate::Job;

/// A table function that reports on a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportFunction {
    /// The metrics.
    Evaluate,
    /// The confusion matrix of a classifier.
    ConfusionMatrix,
    /// The coefficients of a linear model.
    Weights,
    /// The centers of the clusters.
    Centroids,
    /// The mean absolute attribution of each feature.
    GlobalExplain,
}

/// The tokens with which a call of each function starts.
const FUNCTIONS: [(&str, ReportFunction); 5] = [
    ("ml . evaluate (", ReportFunction::Evaluate),
    ("ml . confusion_matrix (", ReportFunction::ConfusionMatrix),
    ("ml . weights (", ReportFunction::Weights),
    ("ml . centroids (", ReportFunction::Centroids),
    ("ml . global_explain (", ReportFunction::GlobalExplain),
];

/// A call of a [`ReportFunction`].
#[derive(Debug)]
pub struct ReportCall {
    /// The function.
    pub function: ReportFunction,
    /// The model reference.
    pub reference: String,
    /// The query of the rows to evaluate. Without one, the call reports on training.
    pub rows: Option<SqlQuery>,
    bytes: Range<usize>,
}

impl ReportCall {
    /// Returns the last call in a statement, which contains no other.
    pub fn find_last(sql: &SqlQuery, params: &BTreeMap<String, JobParam>) -> Result<Option<Self>, JobError> {
        let tokens = SqlTokens::new(sql);
        let find_at = |index: usize| Some((index, FUNCTIONS.into_iter().find(|(words, _)| tokens.matches(index, words))?.1));
        let Some((start, function)) = (0..tokens.count()).rev().find_map(find_at) else { return Ok(None) };
        let call = parse_table_function(&tokens, start, params, STATEMENT_PATH)?;
        let mut rows = None;
        if let Some(input) = call.arguments.first() {
            let name = format!("ML.{}", tokens.value(start + 2).to_uppercase());
            if !matches!(function, ReportFunction::Evaluate | ReportFunction::ConfusionMatrix) {
                return Err(JobError::at(STATEMENT_PATH, format!("{name} takes no rows")).hint("pass only MODEL name"));
            }
            // The evaluation job would read a table of that name instead.
            if let Some(cte) = find_outer_cte(&tokens, start, input.clone()) {
                let error = JobError::at(STATEMENT_PATH, format!("{name} cannot read the outer WITH query `{cte}`"));
                return Err(error.hint(format!("move it inside: {name}(MODEL name, (WITH … SELECT …))")));
            }
            rows = Some(SqlQuery::new(tokens.dialect, format!("SELECT * FROM {} AS ml_input", tokens.text(input.clone()))));
        }
        Ok(Some(Self { function, reference: call.reference, rows, bytes: tokens.bytes(call.tokens) }))
    }

    /// Returns the statement with the call replaced by a view of `result`, which is added to `base`.
    pub fn replace(&self, sql: &SqlQuery, result: String, base: &mut Job) -> SqlQuery {
        let view = format!("ml_report_{}", base.tables.len());
        base.tables.push(TableSpec::view(&view, result));
        sql.with_text(format!("{}{view} {}", &sql.text()[..self.bytes.start], &sql.text()[self.bytes.end..]))
    }
}

/// Returns a WITH query from before the call that its input mentions.
fn find_outer_cte(tokens: &SqlTokens<'_>, call_start: usize, input: Range<usize>) -> Option<String> {
    let mentioned: BTreeSet<String> = input.filter_map(|index| tokens.name(index)).map(|name| name.to_lowercase()).collect();
    let is_definition = |index: &usize| {
        let next = tokens.closer(index + 1).unwrap_or(*index) + 1;
        ["as (", "as materialized (", "as not materialized ("].iter().any(|words| tokens.matches(next, words))
    };
    let mut definitions = (0..call_start).filter(is_definition).filter_map(|index| tokens.name(index));
    definitions.find(|name| mentioned.contains(&name.to_lowercase()))
}
