//! Metric outcomes: a value, or the reason why the metric is undefined.

/// A metric value, or the reason why it is undefined.
pub(crate) type MetricOutcome = Result<f64, &'static str>;

/// Returns `part / total`, or `reason` as the error if `total` is not positive.
pub(super) fn ratio(part: f64, total: f64, reason: &'static str) -> MetricOutcome {
    if total > 0.0 { Ok(part / total) } else { Err(reason) }
}
