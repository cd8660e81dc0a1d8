//! Finds the model calls in a syntax tree, and checks their arguments.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::sql_models::ModelOutput;
use sheaf_table_spec::JobParam;
use sheaf_table_spec::python::PythonCall;

use crate::tree::{NodeKind, SyntaxNode};

/// The maximum number of model calls in one statement. It bounds the size and the depth of the expansion.
const MAX_MODEL_CALLS: usize = 100;
/// The number of features that `ML.EXPLAIN_PREDICT` lists by default, as in BigQuery.
const DEFAULT_TOP_FEATURES: u16 = 5;

/// A call.
pub struct ModelCall<'a> {
    /// The bytes of the whole call.
    pub span: Range<usize>,
    /// The value that the call returns.
    pub output: ModelOutput,
    /// The model, as the SQL names it.
    pub reference: String,
    /// The arguments after the model. That of a table function is the name of a table, or a query with its parentheses.
    pub arguments: &'a [SyntaxNode],
    /// For `ML.EXPLAIN_PREDICT`, the number of features to list.
    pub top_features: Option<u16>,
}

/// Returns the calls of a statement, in the order in which they start.
pub(super) fn find_calls<'a>(
    tree: &'a SyntaxNode,
    params: &BTreeMap<String, JobParam>,
    functions: &BTreeMap<String, PythonCall>,
    path: &str,
) -> Result<Vec<ModelCall<'a>>, JobError> {
    let mut calls = Vec::new();
    for node in tree.descendants() {
        if node.kind == NodeKind::ModelTable {
            if !matches!(node.name(), "predict" | "explain_predict") {
                let error = JobError::at(path, format!("ML.{} is not supported here", node.name().to_uppercase()));
                return Err(error.hint(
                    "any query can use ML.PREDICT and ML.EXPLAIN_PREDICT, and `sheaf sql` also runs ML.EVALUATE, ML.WEIGHTS, \
                     ML.CENTROIDS, ML.CONFUSION_MATRIX and ML.GLOBAL_EXPLAIN",
                ));
            }
            calls.push(ModelCall::from_table_function(node, params, path)?);
        } else if node.kind == NodeKind::Call
            && let Some(output) = ModelOutput::from_function(node.name())
            // A job's own function of the same name takes precedence.
            && !functions.contains_key(output.name())
            && let Some(list) = node.child(NodeKind::Arguments)
            && let Some((model, arguments)) = list.children.split_first()
            && matches!(model.content().kind, NodeKind::String | NodeKind::Parameter)
        {
            let reference = resolve_model_name(model.content(), params, path)?;
            calls.push(ModelCall { span: node.span.start..list.span.end, output, reference, arguments, top_features: None });
        }
        if calls.len() > MAX_MODEL_CALLS {
            let error = JobError::at(path, format!("the query has more than {MAX_MODEL_CALLS} model calls"));
            return Err(error.hint("call each model once in a subquery, and reuse its column"));
        }
    }
    calls.sort_by_key(|call| call.span.start);
    Ok(calls)
}

impl<'a> ModelCall<'a> {
    /// Reads a [`NodeKind::ModelTable`], which must be `ML.NAME(MODEL m [, TABLE t | (query)])`.
    pub fn from_table_function(node: &'a SyntaxNode, params: &BTreeMap<String, JobParam>, path: &str) -> Result<Self, JobError> {
        let name = format!("ML.{}", node.name().to_uppercase());
        let usage = format!("write {name}(MODEL name, TABLE name) or {name}(MODEL name, (SELECT …))");
        let malformed = || JobError::at(path, format!("the arguments of {name} are not valid")).hint(&usage);
        let list = node.child(NodeKind::Arguments).ok_or_else(malformed)?;
        let (model, mut arguments) = list.children.split_first().ok_or_else(malformed)?;

        let mut top_features = (node.name() == "explain_predict").then_some(DEFAULT_TOP_FEATURES);
        if let (Some(_), [_, setting]) = (top_features, arguments)
            && setting.kind == NodeKind::TopFeatures
        {
            top_features = Some(setting.name().parse().map_err(|_| malformed())?);
            arguments = &arguments[..1];
        }

        // The expansion adds an alias of its own.
        let is_name = |table: &SyntaxNode| matches!(table.children.as_slice(), [name] if name.kind == NodeKind::TableName);
        match arguments {
            [] => {}
            [input] if input.kind == NodeKind::Subquery || (input.kind == NodeKind::Table && is_name(input)) => {}
            [_] => return Err(malformed()),
            _ => {
                let error = JobError::at(path, format!("the STRUCT of settings of {name} is not supported"));
                return Err(error.hint("for another threshold, compare the column `predicted_probability` of ML.PREDICT with it"));
            }
        }
        let reference = resolve_model_name(model, params, path)?;
        Ok(Self { span: node.span.clone(), output: ModelOutput::MlPredict, reference, arguments, top_features })
    }
}

/// Returns the model reference in a [`NodeKind::String`] or a [`NodeKind::Parameter`].
pub fn resolve_model_name(node: &SyntaxNode, params: &BTreeMap<String, JobParam>, path: &str) -> Result<String, JobError> {
    let reference = match (node.kind, params.get(node.name())) {
        (NodeKind::Parameter, Some(JobParam::Text(value))) => value.clone(),
        (NodeKind::Parameter, _) => format!("${}", node.name()),
        _ => node.name().to_owned(),
    };
    if reference.is_empty() || !reference.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c)) {
        let error = JobError::at(path, format!("`{reference:.80}` is not a model reference"));
        return Err(error.hint("write NAME, NAME@VERSION or NAME@ALIAS, or a string parameter with such a value"));
    }
    Ok(reference)
}
