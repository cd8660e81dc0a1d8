//! Data leakage warnings: held-out rows that training has seen, and scores that are too good to be true.

use serde_json::json;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::column_analysis::{ColumnKind, classify, may_identify_entities};
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn::metrics::overlap::{self, LossSummary, OverlapGroups, OverlapOutput, OverlapSpec};
use sheaf_learn::metrics::{LOG_LOSS, MetricsOutput, RMSE, imbalance_robust_metrics};
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_model_registry::job_result::SeenRows;
use sheaf_model_spec::task::PredictionTask::{Binary, Multiclass, Regression};

use super::evaluation_requests::{EvaluationData, build_fit_request};
use super::folds::FoldResults;
use super::job_report::JobReportBuilder;
use super::{JobDriver, model_analysis, profile};

/// The number of features that are examined as entities.
const MAX_ENTITIES: usize = 3;
/// A value with more training rows than this, such as a shop or a common pattern, is expected in new rows too.
const MAX_MATCHES: u64 = 50;
/// With fewer combinations of values than this for each row, equal rows arise by chance.
const MIN_COMBINATIONS_PER_ROW: f64 = 100.0;
/// Seen rows are reported from this fraction of the held-out rows, if their loss is below this fraction of that of unseen ones.
const MIN_SEEN_FRACTION: f64 = 0.1;
const MAX_LOSS_RATIO: f64 = 0.75;
/// The least number of rows whose loss is compared, and the number of standard errors by which the losses must differ.
const MIN_GROUP_ROWS: u64 = 30;
const MIN_STANDARD_ERRORS: f64 = 3.0;
/// The fraction of the held-out values outside the training range from which a feature is reported.
const MIN_OUTSIDE_FRACTION: f64 = 0.5;
/// A score that models rarely reach without leakage.
const SUSPICIOUS_SCORE: f64 = 0.999;
/// The number of held-out rows from which such a score is unlikely to be chance.
const MIN_HELD_OUT_ROWS: u64 = 200;

/// Runs the `overlap` phase, which adds the losses on seen and unseen rows to the report, and warns about them.
pub(super) async fn check_overlap(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    artifact: &ModelArtifact,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    let task = artifact.model.task();
    let Some(metrics) = report.metrics.as_ref().filter(|_| job.forecast.is_none() && !artifact.uses_python()) else {
        return Ok(());
    };
    let Some(split) = model_analysis::last_evaluated_split(metrics).filter(|split| *split != DataSplit::Train) else {
        return Ok(());
    };
    let held_out_rows = metrics.rows.get(split.name()).copied().unwrap_or(0);
    let features = &artifact.pipeline.schema.features;
    let has_keys = features.iter().any(|feature| feature.kind.width() == 0);
    if held_out_rows < MIN_HELD_OUT_ROWS || !matches!(task, Regression | Binary | Multiclass) || has_keys {
        return Ok(());
    }

    let columns = report.profile.columns.iter().filter(|column| may_identify_entities(column));
    let mut entities: Vec<(usize, u64)> = columns
        .filter_map(|column| Some((features.iter().position(|feature| feature.name == column.name)?, column.distinct)))
        .collect();
    entities.sort_by_key(|&(feature, distinct)| (features[feature].kind.width() == 1, std::cmp::Reverse(distinct)));
    entities.truncate(MAX_ENTITIES);
    let output: OverlapOutput = match driver.enter_phase(overlap::NAME, "").await? {
        Some(output) => output,
        None => {
            let mut model = artifact.model.without_intervals().clone();
            model.pack();
            let spec = OverlapSpec { model, split, rows: data.dataset.rows(), held_out_rows, entities: entities.clone() };
            let request =
                build_fit_request(overlap::NAME, overlap::NAME, EncodingSpec::features(job, &artifact.pipeline), json!(spec));
            let output = profile::compute(driver, data.dataset, request).await?;
            driver.finish_phase(&output).await?;
            output
        }
    };

    let names = std::iter::once(None).chain(entities.iter().map(|(feature, _)| Some(features[*feature].name.clone())));
    let to_metric = |losses: LossSummary| losses.mean().map(|loss| if task == Regression { loss.sqrt() } else { loss });
    let inputs = report.profile.columns.iter().filter(|column| features.iter().any(|feature| feature.name == column.name));
    let count_values = |column: &ColumnProfile| match classify(column) {
        ColumnKind::FreeText => f64::INFINITY,
        _ => column.distinct.max(1) as f64,
    };
    let combinations: f64 = inputs.map(count_values).product();
    let copies_are_chance = combinations < MIN_COMBINATIONS_PER_ROW * data.dataset.rows() as f64;
    let mut sections = Vec::new();
    let mut warning = None;
    for (entity, groups) in names.zip(&output.groups) {
        let section = SeenRows {
            entity,
            split: split.name().to_owned(),
            metric: if task == Regression { RMSE } else { LOG_LOSS }.to_owned(),
            seen_rows: groups.seen.rows,
            seen: to_metric(groups.seen),
            unseen_rows: groups.unseen.rows,
            unseen: to_metric(groups.unseen),
            hidden: to_metric(groups.hidden),
        };
        if section.entity.is_some() || !copies_are_chance {
            warning = warning.or_else(|| describe_leak(job, &section, groups));
        }
        sections.push(section);
    }
    report.overlap = Some(sections);

    let outside = features.iter().zip(&output.outside_fractions).filter(|(_, fraction)| **fraction >= MIN_OUTSIDE_FRACTION);
    let outside: Vec<String> = outside.take(5).map(|(feature, _)| format!("`{}`", feature.name)).collect();
    let range_warning = (!outside.is_empty()).then(|| {
        let advice =
            "the model has to extrapolate, which trees cannot; use a difference or a rate, or list it in `columns.ignore`";
        format!("most {} values of {} lie outside the range of the training rows, so {advice}", split.name(), outside.join(", "))
    });
    warning.into_iter().chain(range_warning).for_each(|warning| driver.warn(warning));
    Ok(())
}

/// Returns a warning if the model is much better on the seen rows, unless the job has settled the question.
fn describe_leak(job: &Job, section: &SeenRows, groups: &OverlapGroups) -> Option<String> {
    let OverlapGroups { seen, unseen, hidden, matches } = *groups;
    let (others, their_metric) =
        if unseen.rows >= MIN_GROUP_ROWS { (unseen, section.unseen?) } else { (hidden, section.hidden?) };
    let (seen_loss, other_loss) = (seen.mean()?, others.mean()?);
    let fraction = seen.rows as f64 / (seen.rows + unseen.rows) as f64;
    let is_common = seen.rows >= MIN_GROUP_ROWS && fraction >= MIN_SEEN_FRACTION && matches <= MAX_MATCHES * seen.rows;
    let is_better = seen_loss < MAX_LOSS_RATIO * other_loss
        && other_loss - seen_loss > MIN_STANDARD_ERRORS * (seen.variance_of_mean() + others.variance_of_mean()).sqrt();
    let is_random = matches!(job.split, Some(SplitSpec::Random { .. })) && job.columns.split_group().is_none();
    let (shared, advice) = match &section.entity {
        None => ("are copies of training rows".to_owned(), "remove duplicates, and check the joins in `prepare`".to_owned()),
        Some(name) if is_random && !job.columns.categorical.contains(name) => (
            format!("have a value of `{name}` that occurs in training"),
            format!(
                "if new rows will have new values, set `columns.group` to `{name}`, and otherwise list it in `columns.categorical`"
            ),
        ),
        Some(_) => return None,
    };
    let SeenRows { split, metric, seen, .. } = section;
    (is_common && is_better).then(|| {
        let losses = format!("their {metric} is {:.4}, against {their_metric:.4} for unseen ones", seen.unwrap_or_default());
        format!("possible leakage: {:.0} % of the {split} rows {shared}, and {losses}; {advice}", 100.0 * fraction)
    })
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
