//! Group fairness metrics for binary classifiers, computed from the metrics of each group.
//!
//! The definitions follow Fairlearn's `metrics` module with `method="between_groups"`. A group is skipped if the
//! underlying metric is undefined for it, such as recall without positive rows.

use std::collections::BTreeMap;

/// The metrics of one group by name. Undefined metrics are `None`.
pub type Group = BTreeMap<String, Option<f64>>;

/// The per-group metrics that the fairness metrics are computed from.
pub const NEEDS: [&str; 4] = ["selection_rate", "recall", "false_positive_rate", "calibration_error"];

/// The definition of a fairness metric.
pub struct Disparity {
    /// The name used in thresholds and results.
    pub name: &'static str,
    /// The names that other tools use for this metric.
    pub same: &'static [&'static str],
    of: fn(&Groups<'_>) -> Option<f64>,
}

/// All fairness metrics.
#[rustfmt::skip]
pub const DISPARITIES: &[Disparity] = &[
    Disparity { name: "disparate_impact", same: &["demographic_parity_ratio"], of: |groups| groups.impact() },
    Disparity { name: "statistical_parity", same: &["demographic_parity_difference"], of: |groups| groups.gap("selection_rate") },
    Disparity { name: "equal_opportunity", same: &["equal_opportunity_difference"], of: |groups| groups.gap(if groups.favours_positive { "recall" } else { "false_positive_rate" }) },
    Disparity { name: "equalized_odds", same: &["equalised_odds", "equalized_odds_difference"], of: |groups| Some(groups.gap("recall")?.max(groups.gap("false_positive_rate")?)) },
    Disparity { name: "calibration_within_groups", same: &[], of: |groups| Some(groups.ends("calibration_error")?.1) },
];

/// Looks up a fairness metric by its name or an alias.
pub fn called(name: &str) -> Option<&'static Disparity> {
    DISPARITIES.iter().find(|disparity| disparity.name == name || disparity.same.contains(&name))
}

/// The groups defined by one sensitive column.
pub struct Groups<'a> {
    /// The metrics of each group, which include [`REQUIRED_GROUP_METRICS`].
    pub metrics: Vec<&'a Group>,
    /// True if a positive prediction is the favorable outcome for a person.
    pub favours_positive: bool,
}

impl Groups<'_> {
    /// Returns every fairness metric by name. A metric is `None` if fewer than two groups have the value that it
    /// compares.
    pub fn disparities(&self) -> Group {
        DISPARITIES.iter().map(|disparity| (disparity.name.to_owned(), (disparity.of)(self))).collect()
    }

    /// Returns the smallest and largest value of a metric, or `None` if fewer than two groups have it.
    fn ends(&self, metric: &str) -> Option<(f64, f64)> {
        let mut values: Vec<f64> = self.metrics.iter().filter_map(|group| *group.get(metric)?).collect();
        values.sort_by(f64::total_cmp);
        if let [least, .., most] = values[..] { Some((least, most)) } else { None }
    }

    fn gap(&self, metric: &str) -> Option<f64> {
        self.ends(metric).map(|(least, most)| most - least)
    }

    /// Returns the ratio of the lowest to the highest rate of favorable outcomes.
    fn impact(&self) -> Option<f64> {
        let (least, most) = self.ends("selection_rate")?;
        let (least, most) = if self.favours_positive { (least, most) } else { (1.0 - most, 1.0 - least) };
        (most > 0.0).then(|| least / most)
    }
}
