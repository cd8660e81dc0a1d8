//! Measures of association between two columns (correlation, chi-squared, ANOVA, mutual information), with p-values.
//!
//! The results do not depend on the order of the rows.

use std::collections::BTreeMap;

use crate::distributions::{chi_squared_survival, kolmogorov_survival, normal_cdf, t_two_sided_p_value};
use crate::statistics::category_targets::WeightedMoments;
use crate::statistics::relations::{HypothesisTestResult, JointMoments, TargetRelation};

/// The result of a test that is not defined for its input.
const UNDEFINED: HypothesisTestResult = HypothesisTestResult { score: f64::NAN, p: f64::NAN };

/// Returns the Pearson correlation coefficient, with the p-value of the t-test.
pub fn pearson(pairs: &[(f64, f64)]) -> HypothesisTestResult {
    let mut joint = JointMoments::default();
    pairs.iter().for_each(|(x, y)| joint += JointMoments { rows: 1.0, means: [*x, *y], ..JointMoments::default() });
    let r = joint.product / (joint.deviations[0] * joint.deviations[1]).sqrt();
    if !r.is_finite() {
        return UNDEFINED;
    }
    let (r, df) = (r.clamp(-1.0, 1.0), joint.rows - 2.0);
    let t = if r.abs() == 1.0 { f64::INFINITY } else { r * (df / (1.0 - r * r)).sqrt() };
    HypothesisTestResult { score: r, p: if df > 0.0 { t_two_sided_p_value(t, df) } else { f64::NAN } }
}

/// Returns the Spearman rank correlation, which is the Pearson correlation of the ranks. Ties get their average rank.
pub fn spearman(pairs: &[(f64, f64)]) -> HypothesisTestResult {
    let (x, y): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
    pearson(&average_ranks(&x).into_iter().zip(average_ranks(&y)).collect::<Vec<_>>())
}

/// Returns the 1-based rank of each value. Ties get their average rank.
fn average_ranks(values: &[f64]) -> Vec<f64> {
    let mut order: Vec<usize> = (0..values.len()).collect();
    order.sort_by(|a, b| values[*a].total_cmp(&values[*b]));
    let (mut out, mut first) = (vec![0.0; values.len()], 0);
    for group in order.chunk_by(|a, b| values[*a] == values[*b]) {
        let rank = first as f64 + (group.len() as f64 + 1.0) / 2.0;
        group.iter().for_each(|row| out[*row] = rank);
        first += group.len();
    }
    out
}

/// Returns Kendall's τ-b. The p-value uses the normal approximation with tie correction (Kendall 1970), as SciPy does
/// for large samples.
pub fn kendall(pairs: &[(f64, f64)]) -> HypothesisTestResult {
    let mut sorted = pairs.to_vec();
    sorted.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
    let n = sorted.len() as f64;
    let groups = |same: fn(&(f64, f64), &(f64, f64)) -> bool, rows: &[(f64, f64)]| -> Vec<f64> {
        rows.chunk_by(same).map(|group| group.len() as f64).collect()
    };
    let tied_x = groups(|a, b| a.0 == b.0, &sorted);
    let tied_both = groups(|a, b| a == b, &sorted);
    let mut y: Vec<f64> = sorted.iter().map(|(_, y)| *y).collect();
    // The number of discordant pairs equals the number of inversions that a merge sort finds (Knight 1966).
    let swaps = sort_counting_inversions(&mut y) as f64;
    let tied_y: Vec<f64> = y.chunk_by(|a, b| a == b).map(|group| group.len() as f64).collect();
    let sum = |groups: &[f64], of: fn(f64) -> f64| groups.iter().map(|t| of(*t)).sum::<f64>();
    let pairs_of = |t: f64| t * (t - 1.0) / 2.0;
    let (total_pairs, by_x, by_y, by_both) =
        (pairs_of(n), sum(&tied_x, pairs_of), sum(&tied_y, pairs_of), sum(&tied_both, pairs_of));
    // Concordant pairs minus discordant pairs.
    let excess = total_pairs - by_x - by_y + by_both - 2.0 * swaps;
    let tau = excess / ((total_pairs - by_x) * (total_pairs - by_y)).sqrt();
    if !tau.is_finite() {
        return UNDEFINED;
    }
    let cubes = |t: f64| t * (t - 1.0) * (2.0 * t + 5.0);
    let triples = |t: f64| t * (t - 1.0) * (t - 2.0);
    let m = n * (n - 1.0);
    let mut variance = (m * (2.0 * n + 5.0) - sum(&tied_x, cubes) - sum(&tied_y, cubes)) / 18.0 + 2.0 * by_x * by_y / m;
    if n > 2.0 {
        variance += sum(&tied_x, triples) * sum(&tied_y, triples) / (9.0 * m * (n - 2.0));
    }
    HypothesisTestResult { score: tau.clamp(-1.0, 1.0), p: 2.0 * normal_cdf(-excess.abs() / variance.sqrt()) }
}

/// Merge-sorts `values` and returns the number of inversions.
fn sort_counting_inversions(values: &mut [f64]) -> u64 {
    if values.len() < 2 {
        return 0;
    }
    let half = values.len() / 2;
    let mut swaps = { sort_counting_inversions(&mut values[..half]) + sort_counting_inversions(&mut values[half..]) };
    let (mut merged, mut l, mut r) = (Vec::with_capacity(values.len()), 0, half);
    while l < half && r < values.len() {
        if values[r] < values[l] {
            swaps += (half - l) as u64;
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
    swaps
}

/// Runs the two-sample Kolmogorov-Smirnov test. The statistic is the largest distance between the two empirical
/// distribution functions, and the p-value is asymptotic.
///
/// Both are NaN unless there are exactly two groups.
pub fn kolmogorov_smirnov(groups: &BTreeMap<String, Vec<f64>>) -> HypothesisTestResult {
    let mut both = groups.values();
    let (Some(a), Some(b), None) = (both.next(), both.next(), both.next()) else { return UNDEFINED };
    let mut all: Vec<(f64, bool)> = a.iter().map(|x| (*x, true)).chain(b.iter().map(|x| (*x, false))).collect();
    all.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (n, m) = (a.len() as f64, b.len() as f64);
    let (mut below, mut distance) = ([0.0, 0.0], 0.0_f64);
    for group in all.chunk_by(|a, b| a.0 == b.0) {
        group.iter().for_each(|(_, first)| below[usize::from(!first)] += 1.0);
        distance = distance.max((below[0] / n - below[1] / m).abs());
    }
    HypothesisTestResult { score: distance, p: kolmogorov_survival(distance * (n * m / (n + m)).sqrt()) }
}

/// Runs the one-sample Kolmogorov-Smirnov test against a continuous distribution. `below` holds the value of its
/// cumulative distribution function at each observation.
pub fn kolmogorov_smirnov_fit(mut below: Vec<f64>) -> HypothesisTestResult {
    if below.is_empty() {
        return UNDEFINED;
    }
    below.sort_by(f64::total_cmp);
    let n = below.len() as f64;
    let deviation = |(rank, share): (usize, &f64)| (share - rank as f64 / n).max((rank + 1) as f64 / n - share);
    let distance = below.iter().enumerate().map(deviation).fold(0.0, f64::max);
    HypothesisTestResult { score: distance, p: kolmogorov_survival(distance * n.sqrt()) }
}

/// Runs Pearson's chi-squared goodness-of-fit test on the (observed, expected) counts of each category. The expected
/// counts are scaled to the observed total.
pub fn chi_squared_fit(cells: &[(f64, f64)]) -> HypothesisTestResult {
    let (rows, shares) = cells.iter().fold((0.0_f64, 0.0_f64), |(rows, shares), cell| (rows + cell.0, shares + cell.1));
    let term = |&(observed, share): &(f64, f64)| {
        let expected: f64 = share / shares * rows;
        (observed - expected) * (observed - expected) / expected
    };
    let score: f64 = cells.iter().map(term).sum();
    if cells.len() < 2 || !score.is_finite() || cells.iter().any(|cell| cell.0 < 0.0 || cell.1 <= 0.0) {
        return UNDEFINED;
    }
    HypothesisTestResult { score, p: chi_squared_survival(score, (cells.len() - 1) as f64) }
}

/// Returns the mutual information of two categorical columns in nats. The p-value comes from the G-test, whose
/// statistic is `2 * rows * information`.
pub fn mutual_information(pairs: &[(String, String)]) -> HypothesisTestResult {
    let relation = contingency_table(pairs);
    let (TargetRelation::Table(rows), Some(score)) = (&relation, relation.mutual_information()) else { return UNDEFINED };
    let df = rows.len().saturating_sub(1) * rows.first().map_or(0, Vec::len).saturating_sub(1);
    HypothesisTestResult {
        score,
        p: if df == 0 { 1.0 } else { chi_squared_survival(2.0 * pairs.len() as f64 * score, df as f64) },
    }
}

/// Returns the F statistic and p-value of a one-way analysis of variance (ANOVA).
pub fn anova(groups: &BTreeMap<String, Vec<f64>>) -> HypothesisTestResult {
    let tally = |values: &Vec<f64>| values.iter().map(|x| WeightedMoments { weight: 1.0, mean: *x, deviation: 0.0 }).sum();
    TargetRelation::ByClass(groups.values().map(tally).collect()).test()
}

/// Builds the contingency table of two categorical columns.
pub fn contingency_table(pairs: &[(String, String)]) -> TargetRelation {
    let index_categories = |of: fn(&(String, String)) -> &String| -> BTreeMap<&String, usize> {
        let mut all: Vec<&String> = pairs.iter().map(of).collect();
        all.sort_unstable();
        all.dedup();
        all.into_iter().zip(0..).collect()
    };
    let (rows, columns) = (index_categories(|pair| &pair.0), index_categories(|pair| &pair.1));
    let mut counts = vec![vec![0; columns.len()]; rows.len()];
    pairs.iter().for_each(|(a, b)| counts[rows[a]][columns[b]] += 1);
    TargetRelation::Table(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(found: HypothesisTestResult, score: f64, p: f64) {
        assert!((found.score - score).abs() < 1e-12 && (found.p - p).abs() < 1e-9, "{found:?} is not {score} {p}");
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
        assert!((kolmogorov_smirnov(&groups).score - 0.2571428571428571).abs() < 1e-15);
        assert!(pearson(&[(1.0, 2.0)]).score.is_nan() && kolmogorov_smirnov(&BTreeMap::new()).p.is_nan());
    }
}
