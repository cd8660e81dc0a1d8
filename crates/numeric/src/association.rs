//! Measures of association between two columns (correlation, chi-squared, ANOVA, mutual information), with p-values.
//!
//! The results do not depend on the order of the rows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::distributions::{chi_squared_survival, f_survival, kolmogorov_survival, normal_cdf, t_two_sided_p_value};
use crate::math::ln;
use crate::moments::{JointMoments, WeightedMoments};

/// The result of a test that is not defined for its input.
const UNDEFINED: HypothesisTestResult = HypothesisTestResult { statistic: f64::NAN, p_value: f64::NAN };

/// Returns the Pearson correlation coefficient, with the p-value of the t-test.
pub fn pearson(pairs: &[(f64, f64)]) -> HypothesisTestResult {
    let mut joint = JointMoments::default();
    pairs.iter().for_each(|(x, y)| joint += JointMoments { rows: 1.0, means: [*x, *y], ..JointMoments::default() });
    let r = joint.cross_product / (joint.squared_deviations[0] * joint.squared_deviations[1]).sqrt();
    if !r.is_finite() {
        return UNDEFINED;
    }
    let (r, df) = (r.clamp(-1.0, 1.0), joint.rows - 2.0);
    let t = if r.abs() == 1.0 { f64::INFINITY } else { r * (df / (1.0 - r * r)).sqrt() };
    HypothesisTestResult { statistic: r, p_value: if df > 0.0 { t_two_sided_p_value(t, df) } else { f64::NAN } }
}

/// Returns the Spearman rank correlation, which is the Pearson correlation of the ranks. Ties get their average rank.
pub fn spearman(pairs: &[(f64, f64)]) -> HypothesisTestResult {
    let (x, y): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
    pearson(&average_ranks(&x).into_iter().zip(average_ranks(&y)).collect::<Vec<_>>())
}

/// Returns the 1-based rank of each value. Ties get their average rank.
fn average_ranks(values: &[f64]) -> Vec<f64> {
    let mut sorted_rows: Vec<usize> = (0..values.len()).collect();
    sorted_rows.sort_by(|a, b| values[*a].total_cmp(&values[*b]));
    let (mut ranks, mut ranked_count) = (vec![0.0; values.len()], 0);
    for group in sorted_rows.chunk_by(|a, b| values[*a] == values[*b]) {
        let rank = ranked_count as f64 + (group.len() as f64 + 1.0) / 2.0;
        group.iter().for_each(|row| ranks[*row] = rank);
        ranked_count += group.len();
    }
    ranks
}

/// Returns Kendall's τ-b. The p-value uses the normal approximation with tie correction (Kendall 1970), as SciPy does
/// for large samples.
pub fn kendall(pairs: &[(f64, f64)]) -> HypothesisTestResult {
    let mut sorted = pairs.to_vec();
    sorted.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
    let n = sorted.len() as f64;
    let tie_group_sizes = |is_tied: fn(&(f64, f64), &(f64, f64)) -> bool, rows: &[(f64, f64)]| -> Vec<f64> {
        rows.chunk_by(is_tied).map(|group| group.len() as f64).collect()
    };
    let tied_x = tie_group_sizes(|a, b| a.0 == b.0, &sorted);
    let tied_both = tie_group_sizes(|a, b| a == b, &sorted);
    let mut y: Vec<f64> = sorted.iter().map(|(_, y)| *y).collect();
    // The number of discordant pairs equals the number of inversions that a merge sort finds (Knight 1966).
    let discordant_pairs = sort_counting_inversions(&mut y) as f64;
    let tied_y: Vec<f64> = y.chunk_by(|a, b| a == b).map(|group| group.len() as f64).collect();
    let sum = |tie_group_sizes: &[f64], term: fn(f64) -> f64| tie_group_sizes.iter().map(|t| term(*t)).sum::<f64>();
    let pairs_of = |t: f64| t * (t - 1.0) / 2.0;
    let (total_pairs, x_tied_pairs, y_tied_pairs, jointly_tied_pairs) =
        (pairs_of(n), sum(&tied_x, pairs_of), sum(&tied_y, pairs_of), sum(&tied_both, pairs_of));
    // Concordant pairs minus discordant pairs.
    let excess = total_pairs - x_tied_pairs - y_tied_pairs + jointly_tied_pairs - 2.0 * discordant_pairs;
    let tau = excess / ((total_pairs - x_tied_pairs) * (total_pairs - y_tied_pairs)).sqrt();
    if !tau.is_finite() {
        return UNDEFINED;
    }
    // The variance of `excess` under independence, corrected for ties.
    let variance_term = |t: f64| t * (t - 1.0) * (2.0 * t + 5.0);
    let ordered_triples = |t: f64| t * (t - 1.0) * (t - 2.0);
    let m = n * (n - 1.0);
    let mut variance = (m * (2.0 * n + 5.0) - sum(&tied_x, variance_term) - sum(&tied_y, variance_term)) / 18.0
        + 2.0 * x_tied_pairs * y_tied_pairs / m;
    if n > 2.0 {
        variance += sum(&tied_x, ordered_triples) * sum(&tied_y, ordered_triples) / (9.0 * m * (n - 2.0));
    }
    HypothesisTestResult { statistic: tau.clamp(-1.0, 1.0), p_value: 2.0 * normal_cdf(-excess.abs() / variance.sqrt()) }
}

/// Merge-sorts `values` and returns the number of inversions.
fn sort_counting_inversions(values: &mut [f64]) -> u64 {
    if values.len() < 2 {
        return 0;
    }
    let half = values.len() / 2;
    let mut inversions = { sort_counting_inversions(&mut values[..half]) + sort_counting_inversions(&mut values[half..]) };
    let (mut merged, mut l, mut r) = (Vec::with_capacity(values.len()), 0, half);
    while l < half && r < values.len() {
        if values[r] < values[l] {
            inversions += (half - l) as u64;
            merged.push(values[r]);
            r += 1;
        } else {
            merged.push(values[l]);
            l += 1;
        }
    }
    merged.extend_from_slice(&values[l..half]);
    merged.extend_from_slice(&values[r..]);
    values.copy_from_slice(&merged);
    inversions
}

/// Runs the two-sample Kolmogorov-Smirnov test. The statistic is the largest distance between the two empirical
/// distribution functions, and the p-value is asymptotic.
///
/// Both are NaN unless there are exactly two groups.
pub fn kolmogorov_smirnov(groups: &BTreeMap<String, Vec<f64>>) -> HypothesisTestResult {
    let mut samples = groups.values();
    let (Some(a), Some(b), None) = (samples.next(), samples.next(), samples.next()) else { return UNDEFINED };
    // Each value is tagged with whether it belongs to the first sample.
    let mut pooled: Vec<(f64, bool)> = a.iter().map(|x| (*x, true)).chain(b.iter().map(|x| (*x, false))).collect();
    pooled.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (n, m) = (a.len() as f64, b.len() as f64);
    let (mut cumulative_counts, mut distance) = ([0.0, 0.0], 0.0_f64);
    for group in pooled.chunk_by(|a, b| a.0 == b.0) {
        group.iter().for_each(|(_, is_first_sample)| cumulative_counts[usize::from(!is_first_sample)] += 1.0);
        distance = distance.max((cumulative_counts[0] / n - cumulative_counts[1] / m).abs());
    }
    HypothesisTestResult { statistic: distance, p_value: kolmogorov_survival(distance * (n * m / (n + m)).sqrt()) }
}

/// Runs the one-sample Kolmogorov-Smirnov test against a continuous distribution. `cdf_values` holds the value of its
/// cumulative distribution function at each observation.
pub fn kolmogorov_smirnov_fit(mut cdf_values: Vec<f64>) -> HypothesisTestResult {
    if cdf_values.is_empty() {
        return UNDEFINED;
    }
    cdf_values.sort_by(f64::total_cmp);
    let n = cdf_values.len() as f64;
    let deviation = |(rank, probability): (usize, &f64)| (probability - rank as f64 / n).max((rank + 1) as f64 / n - probability);
    let distance = cdf_values.iter().enumerate().map(deviation).fold(0.0, f64::max);
    HypothesisTestResult { statistic: distance, p_value: kolmogorov_survival(distance * n.sqrt()) }
}

/// Runs Pearson's chi-squared goodness-of-fit test on the (observed, expected) counts of each category. The expected
/// counts are scaled to the observed total.
pub fn chi_squared_fit(counts: &[(f64, f64)]) -> HypothesisTestResult {
    let (observed_total, expected_total) =
        counts.iter().fold((0.0_f64, 0.0_f64), |(observed_total, expected_total), count_pair| {
            (observed_total + count_pair.0, expected_total + count_pair.1)
        });
    let term = |&(observed, unscaled_expected): &(f64, f64)| {
        let expected: f64 = unscaled_expected / expected_total * observed_total;
        (observed - expected) * (observed - expected) / expected
    };
    let statistic: f64 = counts.iter().map(term).sum();
    if counts.len() < 2 || !statistic.is_finite() || counts.iter().any(|count_pair| count_pair.0 < 0.0 || count_pair.1 <= 0.0) {
        return UNDEFINED;
    }
    HypothesisTestResult { statistic, p_value: chi_squared_survival(statistic, (counts.len() - 1) as f64) }
}

/// Returns the mutual information of two categorical columns in nats. The p-value comes from the G-test, whose
/// statistic is `2 * rows * information`.
pub fn mutual_information(pairs: &[(String, String)]) -> HypothesisTestResult {
    let relation = contingency_table(pairs);
    let (AssociationStatistics::Table(rows), Some(information)) = (&relation, relation.mutual_information()) else {
        return UNDEFINED;
    };
    let df = rows.len().saturating_sub(1) * rows.first().map_or(0, Vec::len).saturating_sub(1);
    HypothesisTestResult {
        statistic: information,
        p_value: if df == 0 { 1.0 } else { chi_squared_survival(2.0 * pairs.len() as f64 * information, df as f64) },
    }
}

/// Returns the F statistic and p-value of a one-way analysis of variance (ANOVA).
pub fn anova(groups: &BTreeMap<String, Vec<f64>>) -> HypothesisTestResult {
    let moments =
        |values: &Vec<f64>| values.iter().map(|x| WeightedMoments { weight: 1.0, mean: *x, squared_deviations: 0.0 }).sum();
    AssociationStatistics::ByClass(groups.values().map(moments).collect()).test()
}

/// Builds the contingency table of two categorical columns.
pub fn contingency_table(pairs: &[(String, String)]) -> AssociationStatistics {
    let index_categories = |select_column: fn(&(String, String)) -> &String| -> BTreeMap<&String, usize> {
        let mut categories: Vec<&String> = pairs.iter().map(select_column).collect();
        categories.sort_unstable();
        categories.dedup();
        categories.into_iter().zip(0..).collect()
    };
    let (rows, columns) = (index_categories(|pair| &pair.0), index_categories(|pair| &pair.1));
    let mut counts = vec![vec![0; columns.len()]; rows.len()];
    pairs.iter().for_each(|(a, b)| counts[rows[a]][columns[b]] += 1);
    AssociationStatistics::Table(counts)
}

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
            AssociationStatistics::ByClass(groups) | AssociationStatistics::Grouped(groups) => anova_f_test(groups),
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
fn anova_f_test(groups: &[WeightedMoments]) -> HypothesisTestResult {
    let nonempty_groups: Vec<&WeightedMoments> = groups.iter().filter(|group| group.weight > 0.0).collect();
    let rows: f64 = nonempty_groups.iter().map(|group| group.weight).sum();
    let mean = nonempty_groups.iter().map(|group| group.weight * group.mean).sum::<f64>() / rows;
    let between_squares: f64 = nonempty_groups.iter().map(|group| group.weight * (group.mean - mean) * (group.mean - mean)).sum();
    let within_squares: f64 = nonempty_groups.iter().map(|group| group.squared_deviations).sum();
    let (df1, df2) = (nonempty_groups.len() as f64 - 1.0, rows - nonempty_groups.len() as f64);
    if df1 < 1.0 || df2 < 1.0 || between_squares == 0.0 {
        return HypothesisTestResult { statistic: 0.0, p_value: 1.0 };
    }
    let statistic = between_squares / df1 / (within_squares / df2);
    HypothesisTestResult { statistic, p_value: f_survival(statistic, df1, df2) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(actual: HypothesisTestResult, expected_statistic: f64, expected_p_value: f64) {
        assert!(
            (actual.statistic - expected_statistic).abs() < 1e-12 && (actual.p_value - expected_p_value).abs() < 1e-9,
            "{actual:?} is not {expected_statistic} {expected_p_value}"
        );
    }

    #[test]
    fn association_measures_match_scipy() {
        const X: [f64; 10] = [1.0, 2.0, 2.0, 3.0, 5.0, 8.0, 8.0, 8.0, 9.0, 0.5];
        const Y: [f64; 10] = [2.0, 1.0, 4.0, 4.0, 3.0, 9.0, 7.0, 7.0, 6.0, 3.0];
        let pairs: Vec<(f64, f64)> = X.into_iter().zip(Y).collect();
        // SciPy 1.17: stats.pearsonr, spearmanr, kendalltau(method="asymptotic")
        assert_close(pearson(&pairs), 0.8452239885871087, 0.0020737820624458494);
        assert_close(spearman(&pairs), 0.7733068422186772, 0.008698196002964701);
        assert_close(kendall(&pairs), 0.5542570966186618, 0.03392858144828782);
        let groups = BTreeMap::from([("a".to_owned(), X.to_vec()), ("b".to_owned(), Y[..7].to_vec())]);
        assert!((kolmogorov_smirnov(&groups).statistic - 0.2571428571428571).abs() < 1e-15);
        assert!(pearson(&[(1.0, 2.0)]).statistic.is_nan() && kolmogorov_smirnov(&BTreeMap::new()).p_value.is_nan());
    }
}
