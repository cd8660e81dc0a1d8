//! Garbage collection of the store: `sheaf store clean`.

use serde_json::json;
use sheaf_records::exit::ExitReason;
use sheaf_records::gc::{self, RetentionPolicy};

use super::{models, print_result};
use crate::cli::CleanArgs;
use crate::failure::CommandError;
use crate::render::{format, key_value_list};

/// Cleans the store and prints what was deleted.
pub async fn clean(
    CleanArgs { keep, min_age, abandoned, dry_run, store, output }: CleanArgs,
) -> Result<ExitReason, CommandError> {
    if !store.store.contains("://") && !std::path::Path::new(&store.store).is_dir() {
        return Err(CommandError::new(
            ExitReason::NotFound,
            format!("no store found at {}; specify its location with --store", store.store),
        ));
    }
    let retention = RetentionPolicy { min_age, abandoned, dry_run, ..keep.retention().unwrap_or_default() };
    let cleaned = gc::collect_garbage(&models::open_registry(&store)?, &retention).await?;
    print_result(output, &json!(cleaned), |_, look| {
        let held = |job| {
            format!(
                "files written since job {job} started, because it may still be running; use --abandoned if it will never resume"
            )
        };
        let lines = [
            ("jobs", (!cleaned.jobs.is_empty()).then(|| format::count(cleaned.jobs.len() as u64))),
            ("versions", (!cleaned.versions.is_empty()).then(|| cleaned.versions.join(", "))),
            ("kept", cleaned.held_by.as_ref().map(held)),
        ];
        let lines: Vec<_> = lines.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        let files = if cleaned.files == 1 { "file" } else { "files" };
        let verb = if dry_run { "would remove" } else { "removed" };
        format!(
            "{verb} {} {files}, {}\n{}",
            format::count(cleaned.files),
            format::bytes(cleaned.bytes),
            key_value_list(&lines, look)
        )
    })
}
