//! Data leakage warnings. The heuristics use statistics that the job has already computed, and read no rows.

use sheaf_job::{Job, Roles, Split};
use sheaf_learn::metrics::{MetricsOutput, telling};
use sheaf_learn::shard::Segment;
use sheaf_learn::statistics::profile::ColumnProfile;
use sheaf_records::artifact::Artifact;

use super::folds::Folds;
use super::scrutiny;

/// A column with fewer distinct values is treated as a category rather than an entity id.
const ENTITIES: u64 = 50;
/// The mean number of training rows per entity that triggers the warning.
///
/// An id with more rows is more likely a shop or a product, which will also occur in new data.
const ROWS_EACH: std::ops::RangeInclusive<f64> = 1.5..=10.0;
/// A score that models rarely reach without leakage.
const TOO_GOOD: f64 = 0.999;
/// The number of held-out rows from which such a score is unlikely to be chance.
const TESTED: u64 = 200;

/// Returns a warning for the first id column whose entities a random split would divide between training and test.
pub fn entity(job: &Job, columns: &[ColumnProfile]) -> Option<String> {
    let Roles { target, group, query, categorical, .. } = &job.columns;
    if !matches!(job.split, Some(Split::Random { .. })) || group.is_some() || query.is_some() {
        return None;
    }
    // The split hashes the key, so rows with the same key stay together.
    let is_key = |name: &String| job.columns.key == std::slice::from_ref(name);
    let is_meant = |name: &String| is_key(name) || target.as_ref() == Some(name) || categorical.contains(name);
    let each = |column: &ColumnProfile| column.rows.saturating_sub(column.missing) as f64 / column.distinct as f64;
    let mut named = columns.iter().filter(|column| names_an_entity(&column.name) && !is_meant(&column.name));
    let column = named.find(|column| column.distinct >= ENTITIES && ROWS_EACH.contains(&each(column)))?;
    let (name, rows) = (&column.name, each(column));
    Some(format!(
        "possible leakage: each `{name}` has about {rows:.0} training rows, and a random split puts other rows of the same `{name}` in the test set; use `split: {{by: group, column: {name}}}` to keep them together, or run `sheaf data profile` for details"
    ))
}

fn names_an_entity(name: &str) -> bool {
    let lower = name.to_lowercase();
    lower.ends_with("_id") || lower.starts_with("id_") || name.ends_with("Id") || name.ends_with("ID")
}

/// Returns a warning if the model is almost perfect on held-out rows, which suggests target leakage.
pub fn too_good(job: &Job, artifact: &Artifact, metrics: Option<&MetricsOutput>, folds: Option<&Folds>) -> Option<String> {
    let target = job.columns.target.as_ref()?;
    let (name, (segment, value)) =
        telling(artifact.model.task()).iter().find_map(|name| Some((name, held_out(name, metrics, folds)?)))?;
    (value >= TOO_GOOD).then(|| {
        let question = match foremost(artifact) {
            Some(feature) => format!("most of the split gain comes from `{feature}`; check that it is"),
            None => "check that every feature is".to_owned(),
        };
        format!(
            "possible target leakage: {segment}.{name} is {value:.4}; {question} known before the target is, and run `sheaf data profile … --target {target}` to find columns that predict the target on their own"
        )
    })
}

/// Returns the name of a held-out split with enough rows, and the value of the metric on it.
fn held_out(name: &str, metrics: Option<&MetricsOutput>, folds: Option<&Folds>) -> Option<(&'static str, f64)> {
    let measured = metrics.and_then(|metrics| {
        let segment = scrutiny::last(metrics).filter(|segment| *segment != Segment::Train)?.name();
        let value = (*metrics.segments.get(segment)?.get(name)?)?;
        (*metrics.rows.get(segment)? >= TESTED).then_some((segment, value))
    });
    measured.or_else(|| {
        let folds = folds.filter(|folds| folds.rows() >= TESTED)?;
        Some((folds.segment(), folds.mean(name)?))
    })
}

/// Returns the feature that accounts for more than half of the total split gain.
fn foremost(artifact: &Artifact) -> Option<String> {
    let all = artifact.model.kind().importances(&artifact.pipeline.schema)?;
    let total: f64 = all.values().map(|importance| importance.gain).sum();
    all.into_iter().find(|(_, importance)| importance.gain > total / 2.0).map(|(name, _)| name)
}
