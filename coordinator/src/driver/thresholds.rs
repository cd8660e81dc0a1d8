//! Metric thresholds: compares the evaluated metrics with `evaluate.limits`. An undefined metric violates its
//! threshold.

use sheaf_job::{BaselineModel, Job, MetricThreshold};
use sheaf_learn::metrics::assess::SliceValues;
use sheaf_learn::metrics::{canonical_name, fairness};
use sheaf_records::job_result::LimitResult;

use super::model_analysis::{ModelAnalysis, SplitAnalysis};
use super::run::JobReportBuilder;

/// The maximum number of violations listed in the error message.
const MAX_LISTED_VIOLATIONS: usize = 20;

/// Evaluates every threshold, per slice, and adds the outcomes to the report. Returns a message that lists the
/// violations, if any.
pub fn check_thresholds(job: &Job, report: &mut JobReportBuilder) -> Option<String> {
    let mut violations = Vec::new();
    for limit in &job.evaluate.limits {
        let limit = &MetricThreshold { metric: canonical_name(&limit.metric).to_owned(), ..limit.clone() };
        for slice in applicable_slices(limit, &report.analysis) {
            let (outcome, violation) = check_threshold(limit, slice.as_ref(), report);
            report.limits.push(outcome);
            violations.extend(violation);
        }
    }
    if violations.len() > MAX_LISTED_VIOLATIONS {
        let more = violations.split_off(MAX_LISTED_VIOLATIONS).len();
        violations.push(format!("and {more} more"));
    }
    (!violations.is_empty()).then(|| violations.join("\n"))
}

/// Returns the slices that a threshold applies to. `None` means that it is evaluated once rather than per slice.
fn applicable_slices(limit: &MetricThreshold, analysis: &ModelAnalysis) -> Vec<Option<SliceValues>> {
    let all = analysis.segments.get(&limit.segment).and_then(|seen| seen.slices.get(&limit.slice.join(",")));
    let large = all.into_iter().flatten().filter(|(_, measured)| Some(measured.rows) >= limit.min_rows);
    let slices: Vec<Option<SliceValues>> = large.map(|(values, _)| Some(values.clone())).collect();
    if slices.is_empty() || fairness::find_fairness_metric(&limit.metric).is_some() { vec![None] } else { slices }
}

fn metric_value(
    limit: &MetricThreshold,
    slice: Option<&SliceValues>,
    split_metrics: Option<&SplitAnalysis>,
    analysis: &ModelAnalysis,
) -> Option<f64> {
    if limit.slice.is_empty() {
        return split_metrics?.all.value(&limit.metric);
    }
    let slices = split_metrics?.slices.get(&limit.slice.join(","))?;
    match slice {
        Some(slice) => slices.iter().find(|(values, _)| values == slice)?.1.value(&limit.metric),
        None => *analysis.disparities(slices, limit.min_rows.unwrap_or(0)).get(&limit.metric)?,
    }
}

/// Evaluates one threshold. Returns its entry for the job result, and a message if it is violated.
fn check_threshold(
    limit: &MetricThreshold,
    slice: Option<&SliceValues>,
    JobReportBuilder { metrics, folds, analysis: scrutiny, .. }: &JobReportBuilder,
) -> (LimitResult, Option<String>) {
    let actual = match folds.as_ref().filter(|folds| folds.split_name() == limit.segment) {
        _ if !limit.slice.is_empty() => metric_value(limit, slice, scrutiny.segments.get(&limit.segment), scrutiny),
        Some(folds) => folds.mean(&limit.metric),
        None => metrics.as_ref().and_then(|metrics| *metrics.segments.get(&limit.segment)?.get(&limit.metric)?),
    };
    // Returns the tighter of the fixed bound and the baseline model's bound, with the baseline's name if that one is
    // tighter.
    let bound = |number: Option<f64>, baseline: &Option<BaselineModel>, sign: f64| {
        let baseline_bound = baseline.as_ref().and_then(|baseline| {
            let other = scrutiny.baselines.get(&baseline.model)?;
            Some((
                metric_value(limit, slice, other.segments.get(&limit.segment), scrutiny)? - sign * baseline.by,
                other.model.pinned_reference(),
            ))
        });
        let (tighter, model) = baseline_bound
            .filter(|(baseline_bound, _)| number.is_none_or(|number| sign * baseline_bound > sign * number))
            .unzip();
        (tighter.or(number), model)
    };
    let ((min, below), (max, above)) = (bound(limit.min, &limit.not_below, 1.0), bound(limit.max, &limit.not_above, -1.0));
    let passed = actual.is_some_and(|v| min.is_none_or(|min| v >= min) && max.is_none_or(|max| v <= max));
    let pair = |(column, value): (&String, &Option<String>)| format!("{column}={}", value.as_deref().unwrap_or("null"));
    let columns = slice.map_or_else(|| limit.slice.clone(), |values| limit.slice.iter().zip(values).map(pair).collect());
    let name = MetricThreshold { slice: columns, ..limit.clone() }.name();
    let mut outcome = LimitResult { name: name.clone(), value: actual, min, max, passed, model: None };
    let found = actual.map_or_else(|| "is undefined".to_owned(), |v| format!("is {v:.6}"));
    let bounds: Vec<String> =
        [min.map(|m| format!("at least {m}")), max.map(|m| format!("at most {m}"))].into_iter().flatten().collect();
    let mut message = format!("limit {name} is violated: the value {found}");
    if !bounds.is_empty() {
        message += &format!(", but it must be {}", bounds.join(" and "));
    }
    if let Some(model) = below.or(above) {
        message += &format!(", based on {model}");
        outcome.model = Some(model);
    }
    if actual.is_none() && slice.is_some() {
        message += "; set `min_rows` to skip small slices";
    }
    (outcome, (!passed).then_some(message))
}
