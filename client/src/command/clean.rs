//! Garbage collection of the store: `sheaf store clean`.

use std::path::Path;

use serde_json::json;
use sheaf_coordinator::background_tasks::gc::{self, RetentionPolicy};
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{ExecutionError, ExitReason};
use sheaf_model_report::format;

use super::{print_result, setup};
use crate::cli::CleanArgs;
use crate::error::CommandError;
use crate::render::key_value_list;

/// Opens the stores for removing the files that a dead job has staged in an output, or beside a local one.
pub(super) fn open_output_stores(location: &str) -> Result<StoreRegistry, ExecutionError> {
    let output = Path::new(location);
    let parent = output.ancestors().skip(1).find(|ancestor| !is_remote(location) && ancestor.is_dir());
    let options = setup::store_options_for_roots(&[parent.unwrap_or(output).to_owned()]);
    options.and_then(setup::open_stores).map_err(|error| ExecutionError::internal(error.message))
}

/// Cleans the store and prints what was deleted.
pub async fn clean(
    CleanArgs { retention: keep, min_age, abandoned, dry_run, store, output }: CleanArgs,
) -> Result<ExitReason, CommandError> {
    if !store.location().contains("://") && !Path::new(store.location()).is_dir() {
        return Err(CommandError::new(
            ExitReason::NotFound,
            format!("no store found at {}; specify its location with --store", store.location()),
        ));
    }
    let retention = RetentionPolicy { min_age, abandoned, dry_run, ..keep.to_policy().unwrap_or_default() };
    let report = gc::collect_garbage(&setup::open_registry(&store)?, &retention, &open_output_stores).await?;
    print_result(output, &json!(report), |_, style| {
        let describe_retained = |job| {
            format!(
                "files written since job {job} started, because it may still be running; use --abandoned if it will never resume"
            )
        };
        let lines = [
            ("jobs", (!report.jobs.is_empty()).then(|| format::count(report.jobs.len() as u64))),
            ("versions", (!report.versions.is_empty()).then(|| report.versions.join(", "))),
            ("kept", report.oldest_running_job.as_ref().map(describe_retained)),
        ];
        let lines: Vec<_> = lines.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        let noun = if report.files == 1 { "file" } else { "files" };
        let verb = if dry_run { "would remove" } else { "removed" };
        format!(
            "{verb} {} {noun}, {}\n{}",
            format::count(report.files),
            format::bytes(report.bytes),
            key_value_list(&lines, style)
        )
    })
}
