//! Syntax of model calls: `predict('m', …)` and `ML.PREDICT(MODEL m, …)`.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::sql_models::ModelOutput;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_table_spec::JobParam;
use sheaf_table_spec::python::PythonCall;

/// The maximum number of model calls in one statement. It bounds the size and the depth of the expansion.
const MAX_MODEL_CALLS: usize = 100;
/// The number of features that `ML.EXPLAIN_PREDICT` lists by default, as in BigQuery.
const DEFAULT_TOP_FEATURES: u16 = 5;

/// A call. Its ranges are indexes of tokens.
pub struct ModelCall {
    /// The whole call.
    pub tokens: Range<usize>,
    /// The value that the call returns.
    pub output: ModelOutput,
    /// The model, as the SQL names it.
    pub reference: String,
    /// The arguments after the model.
    pub arguments: Vec<Range<usize>>,
    /// For `ML.EXPLAIN_PREDICT`, the number of features to list.
    pub top_features: Option<u16>,
}

/// Returns the calls of a statement, in the order in which they start.
pub(crate) fn find_calls(
    tokens: &SqlTokens<'_>,
    params: &BTreeMap<String, JobParam>,
    functions: &BTreeMap<String, PythonCall>,
    path: &str,
) -> Result<Vec<ModelCall>, JobError> {
    let mut calls = Vec::new();
    for start in 0..tokens.count() {
        if tokens.matches(start, "ml .") && tokens.matches(start + 3, "(") {
            if !tokens.matches(start + 2, "predict") && !tokens.matches(start + 2, "explain_predict") {
                let error = JobError::at(path, format!("ML.{} is not supported here", tokens.value(start + 2).to_uppercase()));
                return Err(error.hint(
                    "any query can use ML.PREDICT and ML.EXPLAIN_PREDICT, and `sheaf sql` also runs ML.EVALUATE, ML.WEIGHTS, \
                     ML.CENTROIDS, ML.CONFUSION_MATRIX and ML.GLOBAL_EXPLAIN",
                ));
            }
            calls.push(parse_table_function(tokens, start, params, path)?);
        } else if matches!(tokens.kind(start + 2), Some(TokenKind::Text | TokenKind::Parameter))
            && let Some(output) = ModelOutput::ALL.into_iter().find(|output| tokens.matches(start, output.name()))
            && output != ModelOutput::MlPredict
            // A job's own function of the same name takes precedence.
            && !functions.contains_key(output.name())
            && tokens.matches(start + 1, "(")
            && let (Some(closer), Some(arguments)) = (tokens.closer(start + 1), tokens.split_list(start + 1))
            && let Some((model, arguments)) = arguments.split_first()
        {
            let reference = parse_reference(tokens, model.clone(), params, path)?;
            calls.push(ModelCall {
                tokens: start..closer + 1,
                output,
                reference,
                arguments: arguments.to_vec(),
                top_features: None,
            });
        }
        if calls.len() > MAX_MODEL_CALLS {
            let error = JobError::at(path, format!("the query has more than {MAX_MODEL_CALLS} model calls"));
            return Err(error.hint("call each model once in a subquery, and reuse its column"));
        }
    }
    Ok(calls)
}

/// Parses `ML.NAME(MODEL m [, TABLE t | (query)])`. The call's argument is the table's name, or the query with its
/// parentheses.
pub fn parse_table_function(
    tokens: &SqlTokens<'_>,
    start: usize,
    params: &BTreeMap<String, JobParam>,
    path: &str,
) -> Result<ModelCall, JobError> {
    let name = format!("ML.{}", tokens.value(start + 2).to_uppercase());
    let usage = format!("write {name}(MODEL name, TABLE name) or {name}(MODEL name, (SELECT …))");
    let malformed = || JobError::at(path, format!("the arguments of {name} are not valid")).hint(&usage);
    let (closer, items) = tokens.closer(start + 3).zip(tokens.split_list(start + 3)).ok_or_else(malformed)?;
    let (model, mut rest) =
        items.split_first().filter(|(model, _)| tokens.matches(model.start, "model")).ok_or_else(malformed)?;
    let mut top_features = tokens.matches(start + 2, "explain_predict").then_some(DEFAULT_TOP_FEATURES);
    if let (Some(_), [_, settings]) = (top_features, rest)
        && tokens.matches(settings.start, "struct (")
        && tokens.matches(settings.start + 3, "as top_k_features ) )")
    {
        top_features = Some(tokens.value(settings.start + 2).parse().map_err(|_| malformed())?);
        rest = &rest[..1];
    }
    let is_table = |item: &Range<usize>| {
        let has_dots = (item.start + 2..item.end).step_by(2).all(|index| tokens.matches(index, "."));
        tokens.matches(item.start, "table") && item.len().is_multiple_of(2) && has_dots
    };
    let input = match rest {
        [] => None,
        [table] if is_table(table) => Some(table.start + 1..table.end),
        [query] if tokens.closer(query.start) == Some(query.end - 1) => Some(query.clone()),
        [_] => return Err(malformed()),
        _ => {
            let error = JobError::at(path, format!("the STRUCT of settings of {name} is not supported"));
            return Err(error.hint("for another threshold, compare the column `predicted_probability` of ML.PREDICT with it"));
        }
    };
    let reference = parse_reference(tokens, model.start + 1..model.end, params, path)?;
    Ok(ModelCall {
        tokens: start..closer + 1,
        output: ModelOutput::MlPredict,
        reference,
        arguments: Vec::from_iter(input),
        top_features,
    })
}

/// Returns the model reference in a string, a parameter, or a name such as `sales.churn@3`.
pub fn parse_reference(
    tokens: &SqlTokens<'_>,
    range: Range<usize>,
    params: &BTreeMap<String, JobParam>,
    path: &str,
) -> Result<String, JobError> {
    let text = tokens.text(range.clone());
    let reference: String = match (tokens.kind(range.start), params.get(&tokens.value(range.start))) {
        (Some(TokenKind::Parameter), Some(JobParam::Text(value))) if range.len() == 1 => value.clone(),
        (Some(TokenKind::Text | TokenKind::QuotedName), _) if range.len() == 1 => tokens.value(range.start),
        _ => text.replace('`', ""),
    };
    if reference.is_empty() || !reference.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c)) {
        let error = JobError::at(path, format!("`{text:.80}` is not a model reference"));
        return Err(error.hint("write NAME, NAME@VERSION or NAME@ALIAS, or a string parameter with such a value"));
    }
    Ok(reference)
}
