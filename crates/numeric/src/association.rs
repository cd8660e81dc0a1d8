//! Measures of association between two columns (correlation, chi-squared, ANOVA, mutual information), with p-values.
//!
//! The results do not depend on the order of the rows.

use serde::{Deserialize, Serialize};

use crate::distributions::{chi_squared_survival, f_survival};
use crate::math::ln;
use crate::moments::{JointMoments, WeightedMoments};

/// The sufficient statistics of the association between a column and the target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AssociationStatistics {
    /// The moments of a numeric column in each target class. Weights are row counts, and missing values are skipped.
    ByClass(Vec<WeightedMoments>),
    /// The joint moments of a numeric column and a numeric target.
    Joint(JointMoments),
    /// The contingency table of categories by class. Missing values, if any, form the first category.
    Table(Vec<Vec<u64>>),
    /// The moments of a numeric target in each category.
    Grouped(Vec<WeightedMoments>),
}

/// The result of a statistical test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HypothesisTestResult {
    /// The test statistic, such as χ² or F.
    pub statistic: f64,
    /// The p-value under the null hypothesis, such as independence of the column and the target.
    pub p_value: f64,
}

impl AssociationStatistics {
    /// Runs the test that suits the column and target types: Pearson's χ² test, a one-way ANOVA, or the F-test of a
    /// simple linear regression.
    pub fn test(&self) -> HypothesisTestResult {
        match self {
            AssociationStatistics::Table(rows) => chi_squared(rows),
            AssociationStatistics::ByClass(groups) | AssociationStatistics::Grouped(groups) => {
                anova_f_test(|| groups.iter().copied())
            }
            AssociationStatistics::Joint(joint) => {
                let df = joint.rows - 2.0;
                let r_squared =
                    joint.cross_product * joint.cross_product / (joint.squared_deviations[0] * joint.squared_deviations[1]);
                let statistic = if r_squared >= 1.0 { f64::INFINITY } else { r_squared / (1.0 - r_squared) * df };
                HypothesisTestResult { statistic, p_value: f_survival(statistic, 1.0, df) }
            }
        }
    }

    /// Returns the strength of the association, from 0 to 1.
    ///
    /// For a numeric target, this is the fraction of its variance that the column explains. For a contingency table, it
    /// is the explained fraction of the class entropy (Theil's U). For a numeric column and a class target, it is the
    /// fraction of the column's variance that lies between the classes.
    pub fn explained_fraction(&self) -> f64 {
        let fraction = match self {
            AssociationStatistics::Table(rows) => {
                let (total, _, by_class) = margins(rows);
                let fraction = |class: &f64| class / total;
                let entropy: f64 = by_class.iter().map(fraction).filter(|p| *p > 0.0).map(|p| -p * ln(p)).sum();
                self.mutual_information().unwrap_or(0.0) / entropy
            }
            AssociationStatistics::ByClass(groups) | AssociationStatistics::Grouped(groups) => {
                let overall: WeightedMoments = groups.iter().copied().sum();
                1.0 - groups.iter().map(|group| group.squared_deviations).sum::<f64>() / overall.squared_deviations
            }
            AssociationStatistics::Joint(joint) => {
                joint.cross_product * joint.cross_product / (joint.squared_deviations[0] * joint.squared_deviations[1])
            }
        };
        if fraction.is_finite() { fraction.clamp(0.0, 1.0) } else { 0.0 }
    }

    /// Returns the mutual information of a contingency table in nats, or `None` for the other variants.
    pub fn mutual_information(&self) -> Option<f64> {
        let AssociationStatistics::Table(rows) = self else { return None };
        let (total, by_row, by_class) = margins(rows);
        let mut sum = 0.0;
        for (counts, row_total) in rows.iter().zip(&by_row) {
            for (count, class_total) in counts.iter().zip(&by_class).filter(|(count, _)| **count > 0) {
                let count = *count as f64;
                sum += count / total * ln(count * total / (row_total * class_total));
            }
        }
        Some(if sum > 0.0 { sum } else { 0.0 })
    }
}

/// Returns the grand total, the totals by category and the totals by class.
fn margins(rows: &[Vec<u64>]) -> (f64, Vec<f64>, Vec<f64>) {
    let by_row: Vec<f64> = rows.iter().map(|counts| counts.iter().sum::<u64>() as f64).collect();
    let classes = rows.first().map_or(0, Vec::len);
    let by_class = (0..classes).map(|class| rows.iter().map(|counts| counts[class]).sum::<u64>() as f64).collect();
    (by_row.iter().sum(), by_row, by_class)
}

fn chi_squared(rows: &[Vec<u64>]) -> HypothesisTestResult {
    let (total, by_row, by_class) = margins(rows);
    let present_classes = by_class.iter().filter(|class| **class > 0.0).count();
    let mut statistic = 0.0;
    for (counts, row_total) in rows.iter().zip(&by_row) {
        for (observed, class) in counts.iter().zip(&by_class).filter(|(_, class)| **class > 0.0) {
            let expected = row_total * class / total;
            statistic += (*observed as f64 - expected) * (*observed as f64 - expected) / expected;
        }
    }
    let df = rows.len().saturating_sub(1) * present_classes.saturating_sub(1);
    HypothesisTestResult { statistic, p_value: if df == 0 { 1.0 } else { chi_squared_survival(statistic, df as f64) } }
}

/// Runs a one-way ANOVA F-test, which compares the variance between the groups with the variance within them.
/// Each call of `groups` starts a pass over the groups.
pub fn anova_f_test<I: Iterator<Item = WeightedMoments>>(groups: impl Fn() -> I) -> HypothesisTestResult {
    let nonempty_groups = || groups().filter(|group| group.weight > 0.0);
    let group_count = nonempty_groups().count() as f64;
    let rows: f64 = nonempty_groups().map(|group| group.weight).sum();
    let mean = nonempty_groups().map(|group| group.weight * group.mean).sum::<f64>() / rows;
    let between_squares: f64 = nonempty_groups().map(|group| group.weight * (group.mean - mean) * (group.mean - mean)).sum();
    let within_squares: f64 = nonempty_groups().map(|group| group.squared_deviations).sum();
    let (df1, df2) = (group_count - 1.0, rows - group_count);
    if df1 < 1.0 || df2 < 1.0 || between_squares == 0.0 {
        return HypothesisTestResult { statistic: 0.0, p_value: 1.0 };
    }
    let statistic = between_squares / df1 / (within_squares / df2);
    HypothesisTestResult { statistic, p_value: f_survival(statistic, df1, df2) }
}
