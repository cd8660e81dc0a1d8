//! Signs that a model's test flatters it, from what a job has computed anyway. No row is read here.

use sheaf_job::{Job, Roles, Split};
use sheaf_learn::metrics::{MetricsOutput, telling};
use sheaf_learn::shard::Segment;
use sheaf_learn::statistics::profile::ColumnProfile;
use sheaf_records::artifact::Artifact;

use super::folds::Folds;
use super::scrutiny;

/// Values below which a column is taken for a category.
const ENTITIES: u64 = 50;
/// Training rows of an entity, on average. What has more is rather a shop or a product, which new rows will have as well.
const ROWS_EACH: std::ops::RangeInclusive<f64> = 1.5..=10.0;
/// What honest models hardly reach, and the rows from which on it is no luck.
const TOO_GOOD: f64 = 0.999;
const TESTED: u64 = 200;

/// Warns of the first identifier whose rows a random split parts.
pub fn entity(job: &Job, columns: &[ColumnProfile]) -> Option<String> {
    let Roles { target, group, query, categorical, .. } = &job.columns;
    if !matches!(job.split, Some(Split::Random { .. })) || group.is_some() || query.is_some() {
        return None;
    }
    // Rows are drawn by their key: those of one key stay together.
    let is_key = |name: &String| job.columns.key == std::slice::from_ref(name);
    let is_meant = |name: &String| is_key(name) || target.as_ref() == Some(name) || categorical.contains(name);
    let each = |column: &ColumnProfile| column.rows.saturating_sub(column.missing) as f64 / column.distinct as f64;
    let mut named = columns.iter().filter(|column| names_an_entity(&column.name) && !is_meant(&column.name));
    let column = named.find(|column| column.distinct >= ENTITIES && ROWS_EACH.contains(&each(column)))?;
    let (name, rows) = (&column.name, each(column));
    Some(format!(
        "one `{name}` has about {rows:.0} training rows, and a random split tests by more of its rows: \
         `split: {{by: group, column: {name}}}` tests by others; `sheaf data profile` tells more"
    ))
}

fn names_an_entity(name: &str) -> bool {
    let lower = name.to_lowercase();
    lower.ends_with("_id") || lower.starts_with("id_") || name.ends_with("Id") || name.ends_with("ID")
}

/// Warns of a model that is all but never wrong on rows that it has not seen.
pub fn too_good(job: &Job, artifact: &Artifact, metrics: Option<&MetricsOutput>, folds: Option<&Folds>) -> Option<String> {
    let target = job.columns.target.as_ref()?;
    let (name, (segment, value)) =
        telling(artifact.model.task()).iter().find_map(|name| Some((name, held_out(name, metrics, folds)?)))?;
    (value >= TOO_GOOD).then(|| {
        let question = match foremost(artifact) {
            Some(feature) => format!("most of it comes from `{feature}`: is that"),
            None => "is every feature".to_owned(),
        };
        format!(
            "{segment}.{name} is {value:.4}; {question} known before the answer is? \
             `sheaf data profile … --target {target}` names columns that alone tell it"
        )
    })
}

/// A metric of enough rows that did not train, and what they are called.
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

/// The feature whose splits gained more than all others together.
fn foremost(artifact: &Artifact) -> Option<String> {
    let all = artifact.model.kind().importances(&artifact.pipeline.schema)?;
    let total: f64 = all.values().map(|importance| importance.gain).sum();
    all.into_iter().find(|(_, importance)| importance.gain > total / 2.0).map(|(name, _)| name)
}
