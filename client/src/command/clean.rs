//! Garbage collection of the store: `sheaf store clean`.

use serde_json::json;
use sheaf_records::clean::{self, Retention};
use sheaf_records::exit::Exit;

use super::{models, show};
use crate::cli::CleanArgs;
use crate::failure::Failure;
use crate::render::{facts, format};

/// Cleans the store and prints what was deleted.
pub async fn clean(CleanArgs { keep, min_age, abandoned, dry_run, store, output }: CleanArgs) -> Result<Exit, Failure> {
    if !store.store.contains("://") && !std::path::Path::new(&store.store).is_dir() {
        return Err(Failure::new(Exit::NotFound, format!("no store found at {}; specify its location with --store", store.store)));
    }
    let retention = Retention { min_age, abandoned, dry_run, ..keep.retention().unwrap_or_default() };
    let cleaned = clean::clean(&models::registry(&store)?, &retention).await?;
    show(output, &json!(cleaned), |_, look| {
        let held = |job| format!("files written since job {job} started, because it may still be running; use --abandoned if it will never resume");
        let lines = [
            ("jobs", (!cleaned.jobs.is_empty()).then(|| format::count(cleaned.jobs.len() as u64))),
            ("versions", (!cleaned.versions.is_empty()).then(|| cleaned.versions.join(", "))),
            ("kept", cleaned.held_by.as_ref().map(held)),
        ];
        let lines: Vec<_> = lines.into_iter().filter_map(|(name, said)| Some((name.to_owned(), said?))).collect();
        let files = if cleaned.files == 1 { "file" } else { "files" };
        let verb = if dry_run { "would remove" } else { "removed" };
        format!("{verb} {} {files}, {}\n{}", format::count(cleaned.files), format::bytes(cleaned.bytes), facts(&lines, look))
    })
}
