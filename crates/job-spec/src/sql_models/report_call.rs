//! Model reports in SQL: finds the calls of `ML.EVALUATE` and similar functions, and replaces each by a view of its result.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_syntax::SqlStatement;
use sheaf_sql_syntax::model_calls::ModelCall;
use sheaf_sql_syntax::references::list_references;
use sheaf_sql_syntax::tree::{NodeKind, SyntaxNode, replace_spans};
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

/// The name of each function after `ML.`.
const FUNCTIONS: [(&str, ReportFunction); 5] = [
    ("evaluate", ReportFunction::Evaluate),
    ("confusion_matrix", ReportFunction::ConfusionMatrix),
    ("weights", ReportFunction::Weights),
    ("centroids", ReportFunction::Centroids),
    ("global_explain", ReportFunction::GlobalExplain),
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
    pub fn find_last(statement: &SqlStatement, params: &BTreeMap<String, JobParam>) -> Result<Option<Self>, JobError> {
        let SqlStatement { sql, tree, .. } = statement;
        let find_function = |node: &SyntaxNode| FUNCTIONS.into_iter().find(|(name, _)| *name == node.name());
        let calls = tree.find(NodeKind::ModelTable).filter_map(|node| Some((node, find_function(node)?.1)));
        let Some((node, function)) = calls.max_by_key(|(node, _)| node.span.start) else { return Ok(None) };

        let call = ModelCall::from_table_function(node, params, STATEMENT_PATH)?;
        let mut rows = None;
        if let Some(input) = call.arguments.first() {
            let name = format!("ML.{}", node.name().to_uppercase());
            if !matches!(function, ReportFunction::Evaluate | ReportFunction::ConfusionMatrix) {
                return Err(JobError::at(STATEMENT_PATH, format!("{name} takes no rows")).hint("pass only MODEL name"));
            }
            // The evaluation job has only the input, in which the name of an outer CTE would be that of a table.
            let tables = list_references(tree, sql.dialect());
            if let Some(cte) = list_references(input, sql.dialect()).into_iter().find(|table| !tables.contains(table)) {
                let error = JobError::at(STATEMENT_PATH, format!("{name} cannot read the outer WITH query `{}`", cte.name));
                return Err(error.hint(format!("move it inside: {name}(MODEL name, (WITH … SELECT …))")));
            }
            rows = Some(SqlQuery::new(sql.dialect(), format!("SELECT * FROM {} AS ml_input", input.text(sql.text()))));
        }
        Ok(Some(Self { function, reference: call.reference, rows, bytes: call.span }))
    }

    /// Returns the statement with the call replaced by a view of `result`, which is added to `base`.
    pub fn replace(&self, sql: &SqlQuery, result: String, base: &mut Job) -> SqlQuery {
        let view = format!("ml_report_{}", base.tables.len());
        base.tables.push(TableSpec::view(&view, result));
        replace_spans(sql, vec![(self.bytes.clone(), format!("{view} "))])
    }
}
