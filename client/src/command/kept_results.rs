//! `sheaf store results`: lists and removes the results that Python functions have kept.

use serde_json::json;
use sheaf_data_storage::kept_results::{KeptSummary, SHORT_ID_DIGITS, list_results, remove_results};
use sheaf_errors::ExitReason;
use sheaf_model_report::format;
use sheaf_model_report::table::ColumnAlign;
use sheaf_proto::v1;

use super::print_result;
use super::remote::parse_response;
use super::setup::LOCAL_NAMESPACE;
use super::target::CommandTarget;
use crate::cli::ResultsArgs;
use crate::error::CommandError;
use crate::render::{OutputStyle, table};

/// Lists the kept results of a namespace, or removes those that are named.
pub async fn run(args: ResultsArgs) -> Result<ExitReason, CommandError> {
    let target = CommandTarget::open(&args.command_target, &args.store).await?;
    let store = target.local_registry.json_store();
    let results: Vec<KeptSummary> = match (&target.cluster, args.remove.clone()) {
        (None, None) => list_results(store, LOCAL_NAMESPACE).await?,
        (None, Some(name)) => remove_results(store, LOCAL_NAMESPACE, &name).await?,
        (Some(cluster), None) => {
            let request = v1::ListKeptResultsRequest { namespace: cluster.namespace.clone() };
            parse_response(&cluster.data_client().list_kept_results(request).await?.into_inner().results)?
        }
        (Some(cluster), Some(name)) => {
            let request = v1::RemoveKeptResultsRequest { namespace: cluster.namespace.clone(), name };
            parse_response(&cluster.data_client().remove_kept_results(request).await?.into_inner().removed)?
        }
    };

    if let Some(name) = args.remove.as_ref().filter(|_| results.is_empty()) {
        let message = format!("no kept results have the function or ID `{name}`; list them with `sheaf store results`");
        return Err(CommandError::new(ExitReason::NotFound, message));
    }
    print_result(args.output, &json!(results), |_, style| match (&args.remove, results.is_empty()) {
        (Some(_), _) => format!("removed:\n{}", render(&results, style)),
        (None, true) => "no kept results; a Python function keeps them with `keep_results: true`\n".to_owned(),
        (None, false) => render(&results, style),
    })
}

fn render(results: &[KeptSummary], style: &OutputStyle) -> String {
    let header = [
        ("id", ColumnAlign::NoWrap),
        ("function", ColumnAlign::Left),
        ("rows", ColumnAlign::Right),
        ("size", ColumnAlign::Right),
        ("written (UTC)", ColumnAlign::NoWrap),
    ];
    let to_row = |kept: &KeptSummary| {
        let written = chrono::DateTime::from_timestamp_millis(kept.modified_ms).unwrap_or_default();
        vec![
            kept.id.chars().take(SHORT_ID_DIGITS).collect(),
            kept.function.clone(),
            format::count(kept.rows),
            format::bytes(kept.bytes),
            written.format("%Y-%m-%d %H:%M").to_string(),
        ]
    };
    table(style, &header, &results.iter().map(to_row).collect::<Vec<_>>())
}
