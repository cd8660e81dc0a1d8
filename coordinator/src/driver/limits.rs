//! Metric thresholds: compares the evaluated metrics with `evaluate.limits`. An undefined metric violates its
//! threshold.

use sheaf_job::{Baseline, Job, Limit};
use sheaf_learn::metrics::assess::Values;
use sheaf_learn::metrics::{canonical_name, fairness};
use sheaf_records::job_result::LimitResult;

use super::run::Report;
use super::scrutiny::{Scrutiny, Seen};

/// The maximum number of violations listed in the error message.
const NAMED: usize = 20;

/// Evaluates every threshold, per slice, and adds the outcomes to the report. Returns a message that lists the
/// violations, if any.
pub fn judge(job: &Job, report: &mut Report) -> Option<String> {
    let mut broken = Vec::new();
    for limit in &job.evaluate.limits {
        let limit = &Limit { metric: canonical_name(&limit.metric).to_owned(), ..limit.clone() };
        for slice in slices(limit, &report.scrutiny) {
            let (told, complaint) = one(limit, slice.as_ref(), report);
            report.limits.push(told);
            broken.extend(complaint);
        }
    }
    if broken.len() > NAMED {
        let more = broken.split_off(NAMED).len();
        broken.push(format!("and {more} more"));
    }
    (!broken.is_empty()).then(|| broken.join("\n"))
}

/// Returns the slices that a threshold applies to. `None` means that it is evaluated once rather than per slice.
fn slices(limit: &Limit, scrutiny: &Scrutiny) -> Vec<Option<Values>> {
    let all = scrutiny.segments.get(&limit.segment).and_then(|seen| seen.slices.get(&limit.slice.join(",")));
    let large = all.into_iter().flatten().filter(|(_, measured)| Some(measured.rows) >= limit.min_rows);
    let slices: Vec<Option<Values>> = large.map(|(values, _)| Some(values.clone())).collect();
    if slices.is_empty() || fairness::called(&limit.metric).is_some() { vec![None] } else { slices }
}

fn value(limit: &Limit, slice: Option<&Values>, seen: Option<&Seen>, scrutiny: &Scrutiny) -> Option<f64> {
    if limit.slice.is_empty() {
        return seen?.all.value(&limit.metric);
    }
    let slices = seen?.slices.get(&limit.slice.join(","))?;
    match slice {
        Some(slice) => slices.iter().find(|(values, _)| values == slice)?.1.value(&limit.metric),
        None => *scrutiny.disparities(slices, limit.min_rows.unwrap_or(0)).get(&limit.metric)?,
    }
}

/// Evaluates one threshold. Returns its entry for the job result, and a message if it is violated.
fn one(limit: &Limit, slice: Option<&Values>, Report { metrics, folds, scrutiny, .. }: &Report) -> (LimitResult, Option<String>) {
    let own = match folds.as_ref().filter(|folds| folds.segment() == limit.segment) {
        _ if !limit.slice.is_empty() => value(limit, slice, scrutiny.segments.get(&limit.segment), scrutiny),
        Some(folds) => folds.mean(&limit.metric),
        None => metrics.as_ref().and_then(|metrics| *metrics.segments.get(&limit.segment)?.get(&limit.metric)?),
    };
    // Returns the tighter of the fixed bound and the baseline model's bound, with the baseline's name if that one is
    // tighter.
    let bound = |number: Option<f64>, baseline: &Option<Baseline>, sign: f64| {
        let theirs = baseline.as_ref().and_then(|baseline| {
            let other = scrutiny.baselines.get(&baseline.model)?;
            Some((value(limit, slice, other.segments.get(&limit.segment), scrutiny)? - sign * baseline.by, other.model.pinned()))
        });
        let (tighter, model) = theirs.filter(|(theirs, _)| number.is_none_or(|number| sign * theirs > sign * number)).unzip();
        (tighter.or(number), model)
    };
    let ((min, below), (max, above)) = (bound(limit.min, &limit.not_below, 1.0), bound(limit.max, &limit.not_above, -1.0));
    let passed = own.is_some_and(|v| min.is_none_or(|min| v >= min) && max.is_none_or(|max| v <= max));
    let pair = |(column, value): (&String, &Option<String>)| format!("{column}={}", value.as_deref().unwrap_or("null"));
    let columns = slice.map_or_else(|| limit.slice.clone(), |values| limit.slice.iter().zip(values).map(pair).collect());
    let name = Limit { slice: columns, ..limit.clone() }.name();
    let mut told = LimitResult { name: name.clone(), value: own, min, max, passed, model: None };
    let found = own.map_or_else(|| "is undefined".to_owned(), |v| format!("is {v:.6}"));
    let wanted: Vec<String> =
        [min.map(|m| format!("at least {m}")), max.map(|m| format!("at most {m}"))].into_iter().flatten().collect();
    let mut complaint = format!("limit {name} is violated: the value {found}");
    if !wanted.is_empty() {
        complaint += &format!(", but it must be {}", wanted.join(" and "));
    }
    if let Some(model) = below.or(above) {
        complaint += &format!(", based on {model}");
        told.model = Some(model);
    }
    if own.is_none() && slice.is_some() {
        complaint += "; set `min_rows` to skip small slices";
    }
    (told, (!passed).then_some(complaint))
}
