//! Data leakage warnings. The heuristics use statistics that the job has already computed, and read no rows.

use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn::metrics::{MetricsOutput, imbalance_robust_metrics};
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_table_spec::ColumnRoles;

use super::folds::FoldResults;
use super::model_analysis;

/// A column with fewer distinct values is treated as a category rather than an entity id.
const MIN_DISTINCT_ENTITIES: u64 = 50;
/// The mean number of training rows per entity that triggers the warning.
///
/// An id with more rows is more likely a shop or a product, which will also occur in new data.
const ROWS_PER_ENTITY: std::ops::RangeInclusive<f64> = 1.5..=10.0;
/// A score that models rarely reach without leakage.
const SUSPICIOUS_SCORE: f64 = 0.999;
/// The number of held-out rows from which such a score is unlikely to be chance.
const MIN_HELD_OUT_ROWS: u64 = 200;

/// Returns a warning for the first id column whose entities a random split would divide between training and test.
pub fn check_group_leakage(job: &Job, columns: &[ColumnProfile]) -> Option<String> {
    let ColumnRoles { target, group, query, categorical, .. } = &job.columns;
    // Only a random split without a group or query column can separate the rows of an entity.
    if !matches!(job.split, Some(SplitSpec::Random { .. })) || group.is_some() || query.is_some() {
        return None;
    }
    // The split hashes the key, so rows with the same key stay together.
    let is_key = |name: &String| job.columns.key == std::slice::from_ref(name);
    let is_intentional = |name: &String| is_key(name) || target.as_ref() == Some(name) || categorical.contains(name);
    let rows_per_entity = |column: &ColumnProfile| column.rows.saturating_sub(column.missing) as f64 / column.distinct as f64;
    let mut id_columns = columns.iter().filter(|column| is_id_column_name(&column.name) && !is_intentional(&column.name));
    let column = id_columns
        .find(|column| column.distinct >= MIN_DISTINCT_ENTITIES && ROWS_PER_ENTITY.contains(&rows_per_entity(column)))?;
    let (name, rows) = (&column.name, rows_per_entity(column));
    Some(format!(
        "possible leakage: each `{name}` has about {rows:.0} training rows, and a random split puts other rows of the \
         same `{name}` in the test set; use `split: {{by: group, column: {name}}}` to keep them together, or run `sheaf \
         data profile` for details"
    ))
}

fn is_id_column_name(name: &str) -> bool {
    let lower = name.to_lowercase();
    lower.ends_with("_id") || lower.starts_with("id_") || name.ends_with("Id") || name.ends_with("ID")
}

/// Returns a warning if the model is almost perfect on held-out rows, which suggests target leakage.
pub fn check_target_leakage(
    job: &Job,
    artifact: &ModelArtifact,
    metrics: Option<&MetricsOutput>,
    folds: Option<&FoldResults>,
) -> Option<String> {
    // Series of different sizes give any forecast an R² near 1.
    let target = job.columns.target.as_ref().filter(|_| job.forecast.is_none())?;
    let (name, (split, value)) = imbalance_robust_metrics(artifact.model.task())
        .iter()
        .find_map(|name| Some((name, held_out_metric(name, metrics, folds)?)))?;
    (value >= SUSPICIOUS_SCORE).then(|| {
        let advice = match dominant_feature(artifact) {
            Some(feature) => format!("most of the split gain comes from `{feature}`; check that it is"),
            None => "check that every feature is".to_owned(),
        };
        format!(
            "possible target leakage: {split}.{name} is {value:.4}; {advice} known before the target is, and run \
             `sheaf data profile … --target {target}` to find columns that predict the target on their own"
        )
    })
}

/// Returns the name of a held-out split with enough rows, and the value of the metric on it.
fn held_out_metric(name: &str, metrics: Option<&MetricsOutput>, folds: Option<&FoldResults>) -> Option<(&'static str, f64)> {
    let split_metric = metrics.and_then(|metrics| {
        let split = model_analysis::last_evaluated_split(metrics).filter(|split| *split != DataSplit::Train)?.name();
        let value = (*metrics.splits.get(split)?.get(name)?)?;
        (*metrics.rows.get(split)? >= MIN_HELD_OUT_ROWS).then_some((split, value))
    });
    split_metric.or_else(|| {
        let folds = folds.filter(|folds| folds.rows() >= MIN_HELD_OUT_ROWS)?;
        Some((folds.split_name(), folds.mean(name)?))
    })
}

/// Returns the feature that accounts for more than half of the total split gain.
fn dominant_feature(artifact: &ModelArtifact) -> Option<String> {
    let importances = artifact.model.kind().importances(&artifact.pipeline.schema)?;
    let total: f64 = importances.values().map(|importance| importance.gain).sum();
    importances.into_iter().find(|(_, importance)| importance.gain > total / 2.0).map(|(name, _)| name)
}
