//! Metric thresholds: compares the evaluated metrics with the job file's `evaluate.limits`. The job file, the job
//! result and messages call a threshold a limit. An undefined metric violates its threshold.

use sheaf_job_spec::{BaselineModel, Job, MetricThreshold};
use sheaf_learn::metrics::model_assessment::SliceValues;
use sheaf_learn::metrics::{canonical_name, fairness};
use sheaf_model_registry::job_result::LimitResult;

use super::model_analysis::{ModelAnalysis, SplitAnalysis};
use crate::driver::job_report::JobReportBuilder;

/// The maximum number of violations listed in the error message.
const MAX_LISTED_VIOLATIONS: usize = 20;

/// Evaluates every threshold, per slice, and adds the outcomes to the report. Returns a message that lists the
/// violations, if any.
pub fn check_thresholds(job: &Job, report: &mut JobReportBuilder) -> Option<String> {
    let mut violations = Vec::new();
    for threshold in &job.evaluate.metric_thresholds {
        let threshold = &MetricThreshold { metric: canonical_name(&threshold.metric).to_owned(), ..threshold.clone() };
        for slice in applicable_slices(threshold, &report.analysis) {
            let (outcome, violation) = check_threshold(threshold, slice.as_ref(), report);
            report.threshold_results.push(outcome);
            violations.extend(violation);
        }
    }
    if violations.len() > MAX_LISTED_VIOLATIONS {
        let omitted_count = violations.split_off(MAX_LISTED_VIOLATIONS).len();
        violations.push(format!("and {omitted_count} more"));
    }
    (!violations.is_empty()).then(|| violations.join("\n"))
}

/// Returns the slices that a threshold applies to. `None` means that it is evaluated once rather than per slice.
fn applicable_slices(threshold: &MetricThreshold, analysis: &ModelAnalysis) -> Vec<Option<SliceValues>> {
    let all_slices =
        analysis.splits.get(&threshold.split).and_then(|split_analysis| split_analysis.slices.get(&threshold.slice.join(",")));
    let large_slices =
        all_slices.into_iter().flatten().filter(|(_, slice_metrics)| Some(slice_metrics.rows) >= threshold.min_rows);
    let slices: Vec<Option<SliceValues>> = large_slices.map(|(values, _)| Some(values.clone())).collect();
    // A fairness metric compares slices with each other, so it has a single value.
    if slices.is_empty() || fairness::find_fairness_metric(&threshold.metric).is_some() { vec![None] } else { slices }
}

/// Returns the threshold's metric for one slice or, if `slice` is `None`, its disparity across slices. A threshold
/// without slice columns uses all rows of the split.
fn metric_value(
    threshold: &MetricThreshold,
    slice: Option<&SliceValues>,
    split_metrics: Option<&SplitAnalysis>,
    analysis: &ModelAnalysis,
) -> Option<f64> {
    if threshold.slice.is_empty() {
        return split_metrics?.overall.value(&threshold.metric);
    }
    let slices = split_metrics?.slices.get(&threshold.slice.join(","))?;
    match slice {
        Some(slice) => slices.iter().find(|(values, _)| values == slice)?.1.value(&threshold.metric),
        None => *analysis.disparities(slices, threshold.min_rows.unwrap_or(0)).get(&threshold.metric)?,
    }
}

/// Evaluates one threshold. Returns its entry for the job result, and a message if it is violated.
fn check_threshold(
    threshold: &MetricThreshold,
    slice: Option<&SliceValues>,
    JobReportBuilder { metrics, folds, analysis: model_analysis, .. }: &JobReportBuilder,
) -> (LimitResult, Option<String>) {
    // Look up the metric among the slices, the cross-validation means or the data splits.
    let actual = match folds.as_ref().filter(|folds| folds.split_name() == threshold.split) {
        _ if !threshold.slice.is_empty() => {
            metric_value(threshold, slice, model_analysis.splits.get(&threshold.split), model_analysis)
        }
        Some(folds) => folds.mean(&threshold.metric),
        None => metrics.as_ref().and_then(|metrics| *metrics.splits.get(&threshold.split)?.get(&threshold.metric)?),
    };
    // Returns the tighter of the fixed bound and the baseline model's bound, with the baseline's name if that one is
    // tighter. `sign` is 1 for a lower bound and -1 for an upper bound.
    let effective_bound = |fixed_bound: Option<f64>, baseline: &Option<BaselineModel>, sign: f64| {
        let baseline_bound = baseline.as_ref().and_then(|baseline| {
            let baseline_analysis = model_analysis.baselines.get(&baseline.model)?;
            let mut bound = metric_value(threshold, slice, baseline_analysis.splits.get(&threshold.split), model_analysis)?;
            // If the models are compared on fewer rows, their difference there is carried over to the value for all rows.
            if let Some(own_split) = baseline_analysis.own_splits.get(&threshold.split) {
                bound = actual? + (bound - metric_value(threshold, slice, Some(own_split), model_analysis)?);
            }
            Some((bound - sign * baseline.tolerance, baseline_analysis.model.pinned_reference()))
        });
        let (tighter, model) = baseline_bound
            .filter(|(baseline_bound, _)| fixed_bound.is_none_or(|fixed_bound| sign * baseline_bound > sign * fixed_bound))
            .unzip();
        (tighter.or(fixed_bound), model)
    };
    let ((min, min_baseline), (max, max_baseline)) =
        (effective_bound(threshold.min, &threshold.not_below, 1.0), effective_bound(threshold.max, &threshold.not_above, -1.0));
    let passed = actual.is_some_and(|v| min.is_none_or(|min| v >= min) && max.is_none_or(|max| v <= max));
    let format_slice_value =
        |(column, value): (&String, &Option<String>)| format!("{column}={}", value.as_deref().unwrap_or("null"));
    let columns = slice
        .map_or_else(|| threshold.slice.clone(), |values| threshold.slice.iter().zip(values).map(format_slice_value).collect());
    let name = MetricThreshold { slice: columns, ..threshold.clone() }.name();
    let mut outcome = LimitResult { name: name.clone(), value: actual, min, max, passed, model: None };
    let value_text = actual.map_or_else(|| "is undefined".to_owned(), |v| format!("is {v:.6}"));
    let bounds: Vec<String> =
        [min.map(|m| format!("at least {m}")), max.map(|m| format!("at most {m}"))].into_iter().flatten().collect();
    let mut message = format!("limit {name} is violated: the value {value_text}");
    if !bounds.is_empty() {
        message += &format!(", but it must be {}", bounds.join(" and "));
    }
    if let Some(model) = min_baseline.or(max_baseline) {
        message += &format!(", based on {model}");
        outcome.model = Some(model);
    }
    if actual.is_none() && slice.is_some() {
        message += "; set `min_rows` to skip small slices";
    }
    (outcome, (!passed).then_some(message))
}
