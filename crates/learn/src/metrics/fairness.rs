//! How differently a model of two classes treats groups of rows, from the metrics of each group. Source: Fairlearn's `metrics`, with
//! `method="between_groups"`. A group that has no value, such as a recall without a positive row, does not count.

use std::collections::BTreeMap;

/// Metrics of a group by name; none where one is not defined.
pub type Group = BTreeMap<String, Option<f64>>;

/// The metrics of each group that fairness follows from.
pub const NEEDS: [&str; 4] = ["selection_rate", "recall", "false_positive_rate", "calibration_error"];

/// A measure of fairness.
pub struct Disparity {
    /// Name in limits and results.
    pub name: &'static str,
    /// What others call it.
    pub same: &'static [&'static str],
    of: fn(&Groups<'_>) -> Option<f64>,
}

/// All of them.
#[rustfmt::skip]
pub const DISPARITIES: &[Disparity] = &[
    Disparity { name: "disparate_impact", same: &["demographic_parity_ratio"], of: |groups| groups.impact() },
    Disparity { name: "statistical_parity", same: &["demographic_parity_difference"], of: |groups| groups.gap("selection_rate") },
    Disparity { name: "equal_opportunity", same: &["equal_opportunity_difference"], of: |groups| groups.gap(if groups.favours_positive { "recall" } else { "false_positive_rate" }) },
    Disparity { name: "equalized_odds", same: &["equalised_odds", "equalized_odds_difference"], of: |groups| Some(groups.gap("recall")?.max(groups.gap("false_positive_rate")?)) },
    Disparity { name: "calibration_within_groups", same: &[], of: |groups| Some(groups.ends("calibration_error")?.1) },
];

/// The measure of a name, ours or another tool's.
pub fn called(name: &str) -> Option<&'static Disparity> {
    DISPARITIES.iter().find(|disparity| disparity.name == name || disparity.same.contains(&name))
}

/// The groups of one column.
pub struct Groups<'a> {
    /// Their metrics, [`NEEDS`] among them.
    pub metrics: Vec<&'a Group>,
    /// Whether it is good for somebody to be predicted positive.
    pub favours_positive: bool,
}

impl Groups<'_> {
    /// Every measure by its name; none where fewer than two groups have what it compares.
    pub fn disparities(&self) -> Group {
        DISPARITIES.iter().map(|disparity| (disparity.name.to_owned(), (disparity.of)(self))).collect()
    }

    fn ends(&self, metric: &str) -> Option<(f64, f64)> {
        let mut values: Vec<f64> = self.metrics.iter().filter_map(|group| *group.get(metric)?).collect();
        values.sort_by(f64::total_cmp);
        if let [least, .., most] = values[..] { Some((least, most)) } else { None }
    }

    fn gap(&self, metric: &str) -> Option<f64> {
        self.ends(metric).map(|(least, most)| most - least)
    }

    fn impact(&self) -> Option<f64> {
        let (least, most) = self.ends("selection_rate")?;
        let (least, most) = if self.favours_positive { (least, most) } else { (1.0 - most, 1.0 - least) };
        (most > 0.0).then(|| least / most)
    }
}
