//! Group fairness metrics for binary classifiers, computed from the metrics of each group.
//!
//! The definitions follow Fairlearn's `metrics` module with `method="between_groups"`. A group is skipped if the
//! underlying metric is undefined for it, such as recall without positive rows.

use std::collections::BTreeMap;

/// The metrics of one group by name. Undefined metrics are `None`.
pub type GroupMetrics = BTreeMap<String, Option<f64>>;

/// The per-group metrics that the fairness metrics are computed from.
pub const REQUIRED_GROUP_METRICS: [&str; 4] = ["selection_rate", "recall", "false_positive_rate", "calibration_error"];

/// The definition of a fairness metric.
pub struct FairnessMetric {
    /// The name used in thresholds and results.
    pub name: &'static str,
    /// The names that other tools use for this metric.
    pub aliases: &'static [&'static str],
    compute: fn(&FairnessGroups<'_>) -> Option<f64>,
}

/// All fairness metrics.
#[rustfmt::skip]
pub const FAIRNESS_METRICS: &[FairnessMetric] = &[
    FairnessMetric { name: "disparate_impact", aliases: &["demographic_parity_ratio"], compute: |groups| groups.disparate_impact() },
    FairnessMetric { name: "statistical_parity", aliases: &["demographic_parity_difference"], compute: |groups| groups.max_difference("selection_rate") },
    FairnessMetric { name: "equal_opportunity", aliases: &["equal_opportunity_difference"], compute: |groups| groups.max_difference(if groups.favors_positive { "recall" } else { "false_positive_rate" }) },
    FairnessMetric { name: "equalized_odds", aliases: &["equalised_odds", "equalized_odds_difference"], compute: |groups| Some(groups.max_difference("recall")?.max(groups.max_difference("false_positive_rate")?)) },
    FairnessMetric { name: "calibration_within_groups", aliases: &[], compute: |groups| Some(groups.min_max("calibration_error")?.1) },
];

/// Looks up a fairness metric by its name or an alias.
pub fn find_fairness_metric(name: &str) -> Option<&'static FairnessMetric> {
    FAIRNESS_METRICS.iter().find(|metric| metric.name == name || metric.aliases.contains(&name))
}

/// The groups defined by one sensitive column.
pub struct FairnessGroups<'a> {
    /// The metrics of each group, which include [`REQUIRED_GROUP_METRICS`].
    pub metrics: Vec<&'a GroupMetrics>,
    /// True if a positive prediction is the favorable outcome for a person.
    pub favors_positive: bool,
}

impl FairnessGroups<'_> {
    /// Returns every fairness metric by name. A metric is `None` if fewer than two groups have the value that it
    /// compares.
    pub fn disparities(&self) -> GroupMetrics {
        FAIRNESS_METRICS.iter().map(|metric| (metric.name.to_owned(), (metric.compute)(self))).collect()
    }

    /// Returns the smallest and largest value of a metric, or `None` if fewer than two groups have it.
    fn min_max(&self, metric: &str) -> Option<(f64, f64)> {
        let mut values: Vec<f64> = self.metrics.iter().filter_map(|group| *group.get(metric)?).collect();
        values.sort_by(f64::total_cmp);
        if let [min, .., max] = values[..] { Some((min, max)) } else { None }
    }

    fn max_difference(&self, metric: &str) -> Option<f64> {
        self.min_max(metric).map(|(min, max)| max - min)
    }

    /// Returns the ratio of the lowest to the highest rate of favorable outcomes.
    fn disparate_impact(&self) -> Option<f64> {
        let (min, max) = self.min_max("selection_rate")?;
        let (min, max) = if self.favors_positive { (min, max) } else { (1.0 - max, 1.0 - min) };
        (max > 0.0).then(|| min / max)
    }
}
