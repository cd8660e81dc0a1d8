//! Test statistics and p-values, computed in passes over sorted rows that need not fit in memory.
//!
//! Floats are stored as their integer sort keys.

use datafusion::common::{Result, exec_err};
use sheaf_numeric::association::{HypothesisTestResult, anova_f_test};
use sheaf_numeric::distributions::{chi_squared_survival, kolmogorov_survival, normal_cdf, t_two_sided_p_value};
use sheaf_numeric::math::ln;
use sheaf_numeric::moments::{JointMoments, WeightedMoments};
use sheaf_sql_spill::record_sort::{RecordSorter, SortedRecords, count_ties};

use super::label::CategoryLabel;
use crate::aggregates::min_max_total_order::{from_sort_key, to_sort_key};

type NumberPairs<'a> = SortedRecords<'a, (i64, i64)>;
type LabeledNumbers<'a> = SortedRecords<'a, (CategoryLabel, i64)>;
type CategoryPairs<'a> = SortedRecords<'a, (CategoryLabel, CategoryLabel)>;

/// The result of a test that is not defined for its input.
pub(super) const UNDEFINED: HypothesisTestResult = HypothesisTestResult { statistic: f64::NAN, p_value: f64::NAN };
/// The number of positions whose inversions one pass counts, with two bits of memory each.
const POSITIONS_PER_PASS: usize = 1 << 24;
/// The largest contingency table. Its empty cells take time too.
const MAX_CELLS: usize = 1 << 32;

pub(super) fn decode_pair((x, y): (i64, i64)) -> (f64, f64) {
    (from_sort_key(x), from_sort_key(y))
}

/// Returns the Pearson correlation coefficient, with the p-value of the t-test.
pub(super) fn pearson(pairs: impl Iterator<Item = (f64, f64)>) -> HypothesisTestResult {
    let mut joint = JointMoments::default();
    pairs.for_each(|(x, y)| joint += JointMoments { rows: 1.0, means: [x, y], ..JointMoments::default() });
    let r = joint.cross_product / (joint.squared_deviations[0] * joint.squared_deviations[1]).sqrt();
    if !r.is_finite() {
        return UNDEFINED;
    }
    let (r, df) = (r.clamp(-1.0, 1.0), joint.rows - 2.0);
    let t = if r.abs() == 1.0 { f64::INFINITY } else { r * (df / (1.0 - r * r)).sqrt() };
    HypothesisTestResult { statistic: r, p_value: if df > 0.0 { t_two_sided_p_value(t, df) } else { f64::NAN } }
}

/// Sorts the second value of each pair together with the pair's position. Both zeros count as one value.
fn sort_by_second<'a>(sorter: &'a RecordSorter, pairs: &NumberPairs<'_>) -> Result<NumberPairs<'a>> {
    sorter.sort(pairs.iter().map(|(_, y)| to_sort_key(from_sort_key(y) + 0.0)).zip(0_i64..))
}

/// Returns the Spearman rank correlation, which is the Pearson correlation of the ranks.
pub(super) fn spearman(sorter: &RecordSorter, pairs: &NumberPairs<'_>) -> Result<HypothesisTestResult> {
    let by_y = sort_by_second(sorter, pairs)?;
    let y_ranks = sorter.sort(by_y.iter().map(|(_, position)| position).zip(average_ranks(by_y.iter()).map(to_sort_key)))?;
    Ok(pearson(average_ranks(pairs.iter()).zip(y_ranks.iter().map(|(_, rank)| from_sort_key(rank)))))
}

/// Returns the 1-based rank of the first value of each sorted pair. Ties get their average rank.
fn average_ranks(pairs: impl Iterator<Item = (i64, i64)>) -> impl Iterator<Item = f64> {
    let mut ranked_count = 0_usize;
    count_ties(pairs.map(|(x, _)| from_sort_key(x))).flat_map(move |(_, ties)| {
        let rank = ranked_count as f64 + (ties as f64 + 1.0) / 2.0;
        ranked_count += ties;
        std::iter::repeat_n(rank, ties)
    })
}

/// Sums over the groups of tied values, for the tie correction of Kendall's τ.
#[derive(Default)]
struct TieSums {
    pairs: f64,
    variance: f64,
    ordered_triples: f64,
}

fn sum_ties<T: PartialEq>(values: impl Iterator<Item = T>) -> TieSums {
    let mut sums = TieSums::default();
    for t in count_ties(values).map(|(_, ties)| ties as f64) {
        sums.pairs += t * (t - 1.0) / 2.0;
        sums.variance += t * (t - 1.0) * (2.0 * t + 5.0);
        sums.ordered_triples += t * (t - 1.0) * (t - 2.0);
    }
    sums
}

/// Returns Kendall's τ-b. The p-value uses the normal approximation with tie correction (Kendall 1970), as SciPy does
/// for large samples.
pub(super) fn kendall(sorter: &RecordSorter, pairs: &NumberPairs<'_>) -> Result<HypothesisTestResult> {
    let by_y = sort_by_second(sorter, pairs)?;
    let x = sum_ties(pairs.iter().map(|(x, _)| from_sort_key(x)));
    let y = sum_ties(by_y.iter().map(|(y, _)| y));
    let both = sum_ties(pairs.iter().map(decode_pair));
    let n = pairs.count as f64;
    let m = n * (n - 1.0);
    let total_pairs = m / 2.0;

    // Concordant pairs minus discordant pairs, which are the inversions between the two orders (Knight 1966).
    let excess = total_pairs - x.pairs - y.pairs + both.pairs - 2.0 * count_inversions(&by_y) as f64;
    let tau = excess / ((total_pairs - x.pairs) * (total_pairs - y.pairs)).sqrt();
    if !tau.is_finite() {
        return Ok(UNDEFINED);
    }
    // The variance of `excess` under independence, corrected for ties.
    let mut variance = (m * (2.0 * n + 5.0) - x.variance - y.variance) / 18.0 + 2.0 * x.pairs * y.pairs / m;
    if n > 2.0 {
        variance += x.ordered_triples * y.ordered_triples / (9.0 * m * (n - 2.0));
    }
    Ok(HypothesisTestResult { statistic: tau.clamp(-1.0, 1.0), p_value: 2.0 * normal_cdf(-excess.abs() / variance.sqrt()) })
}

/// Counts the inversions among the positions that [`sort_by_second`] returns.
fn count_inversions(records: &NumberPairs<'_>) -> u128 {
    let mut inversions = 0;
    for start in (0..records.count).step_by(POSITIONS_PER_PASS) {
        // A bitmap of the positions seen so far, and a Fenwick tree that counts the set bits of its words.
        let mut bitmap = vec![0_u64; POSITIONS_PER_PASS.min(records.count - start).div_ceil(64)];
        let mut tree = vec![0_usize; bitmap.len() + 1];
        let positions = records.iter().filter_map(|(_, position)| (position as usize).checked_sub(start));
        for (earlier, position) in positions.enumerate() {
            let Some(word) = bitmap.get_mut(position / 64) else { continue };
            let bit = 1_u64 << (position % 64);
            let mut lower = (*word & (bit - 1)).count_ones() as usize;
            *word |= bit;
            let mut node = position / 64;
            while node > 0 {
                lower += tree[node];
                node &= node - 1;
            }
            inversions += (earlier - lower) as u128;

            node = position / 64 + 1;
            while node < tree.len() {
                tree[node] += 1;
                node += 1 << node.trailing_zeros();
            }
        }
    }
    inversions
}

/// Runs the two-sample Kolmogorov-Smirnov test. The statistic is the largest distance between the two empirical
/// distribution functions, and the p-value is asymptotic. Both are NaN unless there are exactly two labels.
pub(super) fn kolmogorov_smirnov(sorter: &RecordSorter, rows: &LabeledNumbers<'_>) -> Result<HypothesisTestResult> {
    let sizes: Vec<usize> = count_ties(rows.iter().map(|(label, _)| label)).map(|(_, size)| size).take(3).collect();
    let [first_size, second_size] = sizes[..] else { return Ok(UNDEFINED) };
    let (n, m) = (first_size as f64, second_size as f64);
    let pooled = sorter.sort(rows.iter().enumerate().map(|(row, (_, x))| (x, i64::from(row >= first_size))))?;

    let mut values = pooled.iter().map(|(x, sample)| (from_sort_key(x), sample as usize)).peekable();
    let mut cumulative_counts = [0.0_f64; 2];
    let mut distance = 0.0_f64;
    while let Some((x, sample)) = values.next() {
        cumulative_counts[sample] += 1.0;
        if values.peek().is_none_or(|next| next.0 != x) {
            distance = distance.max((cumulative_counts[0] / n - cumulative_counts[1] / m).abs());
        }
    }
    Ok(HypothesisTestResult { statistic: distance, p_value: kolmogorov_survival(distance * (n * m / (n + m)).sqrt()) })
}

/// Runs the one-sample Kolmogorov-Smirnov test against a continuous distribution. `cdf_values` holds the value of its
/// cumulative distribution function at each observation.
pub(super) fn kolmogorov_smirnov_fit(cdf_values: &SortedRecords<'_, i64>) -> HypothesisTestResult {
    if cdf_values.count == 0 {
        return UNDEFINED;
    }
    let n = cdf_values.count as f64;
    let deviation = |(rank, probability): (usize, f64)| (probability - rank as f64 / n).max((rank + 1) as f64 / n - probability);
    let distance = cdf_values.iter().map(from_sort_key).enumerate().map(deviation).fold(0.0, f64::max);
    HypothesisTestResult { statistic: distance, p_value: kolmogorov_survival(distance * n.sqrt()) }
}

/// Runs Pearson's chi-squared goodness-of-fit test on the (observed, expected) counts of each category. The expected
/// counts are scaled to the observed total.
pub(super) fn chi_squared_fit(pairs: &NumberPairs<'_>) -> HypothesisTestResult {
    let counts = || pairs.iter().map(decode_pair);
    let (observed_total, expected_total) = counts().fold((0.0_f64, 0.0_f64), |sums, pair| (sums.0 + pair.0, sums.1 + pair.1));
    let term = |(observed, unscaled_expected): (f64, f64)| {
        let expected = unscaled_expected / expected_total * observed_total;
        (observed - expected) * (observed - expected) / expected
    };
    let statistic: f64 = counts().map(term).sum();
    if pairs.count < 2 || !statistic.is_finite() || counts().any(|(observed, expected)| observed < 0.0 || expected <= 0.0) {
        return UNDEFINED;
    }
    HypothesisTestResult { statistic, p_value: chi_squared_survival(statistic, (pairs.count - 1) as f64) }
}

/// Returns the F statistic and p-value of a one-way analysis of variance (ANOVA).
pub(super) fn anova(rows: &LabeledNumbers<'_>) -> HypothesisTestResult {
    anova_f_test(|| {
        let mut rows = rows.iter().peekable();
        std::iter::from_fn(move || {
            let label = rows.peek()?.0.clone();
            let mut moments = WeightedMoments::default();
            while let Some((_, x)) = rows.next_if(|row| row.0 == label) {
                moments.add_value(from_sort_key(x), 1.0);
            }
            Some(moments)
        })
    })
}

/// Runs Pearson's chi-squared test of independence.
pub(super) fn chi_squared(sorter: &RecordSorter, pairs: &CategoryPairs<'_>) -> Result<HypothesisTestResult> {
    let (statistic, df) = sum_cells(sorter, pairs, |observed, margins, total| {
        let expected = margins / total;
        (observed - expected) * (observed - expected) / expected
    })?;
    Ok(HypothesisTestResult { statistic, p_value: if df == 0 { 1.0 } else { chi_squared_survival(statistic, df as f64) } })
}

/// Returns the mutual information in nats. The p-value comes from the G-test, whose statistic is `2 * rows * information`.
pub(super) fn mutual_information(sorter: &RecordSorter, pairs: &CategoryPairs<'_>) -> Result<HypothesisTestResult> {
    let term = |count: f64, margins: f64, total: f64| if count > 0.0 { count / total * ln(count * total / margins) } else { 0.0 };
    let (sum, df) = sum_cells(sorter, pairs, term)?;
    let statistic = if sum > 0.0 { sum } else { 0.0 };
    let p_value = if df == 0 { 1.0 } else { chi_squared_survival(2.0 * pairs.count as f64 * statistic, df as f64) };
    Ok(HypothesisTestResult { statistic, p_value })
}

/// Sums `term(count, row total × column total, grand total)` over the cells of the contingency table, row by row. Also
/// returns the degrees of freedom.
fn sum_cells(sorter: &RecordSorter, pairs: &CategoryPairs<'_>, term: fn(f64, f64, f64) -> f64) -> Result<(f64, usize)> {
    let rows = || count_ties(pairs.iter().map(|(row, _)| row));
    let second_values = sorter.sort(pairs.iter().map(|(_, column)| column))?;
    let columns = sorter.sort(count_ties(second_values.iter()).map(|(column, total)| (column, total as i64)))?;
    let row_count = rows().count();
    if row_count.saturating_mul(columns.count) > MAX_CELLS {
        return exec_err!(
            "chi_squared and mutual_information cannot compare {row_count} with {} categories; merge the rare ones",
            columns.count
        );
    }

    let mut cells = count_ties(pairs.iter()).peekable();
    let mut sum = 0.0;
    for (row, row_total) in rows() {
        for (column, column_total) in columns.iter() {
            let count = cells.next_if(|(cell, _)| cell.0 == row && cell.1 == column).map_or(0, |(_, count)| count);
            sum += term(count as f64, row_total as f64 * column_total as f64, pairs.count as f64);
        }
    }
    Ok((sum, row_count.saturating_sub(1) * columns.count.saturating_sub(1)))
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
    fn association_measures_match_scipy() -> Result<()> {
        let x = [1.0, 2.0, 2.0, 3.0, 5.0, 8.0, 8.0, 8.0, 9.0, 0.5].map(to_sort_key);
        let y = [2.0, 1.0, 4.0, 4.0, 3.0, 9.0, 7.0, 7.0, 6.0, 3.0].map(to_sort_key);
        RecordSorter::run(None, |sorter| {
            let pairs = sorter.sort(x.into_iter().zip(y))?;
            // SciPy 1.17: stats.pearsonr, spearmanr, kendalltau(method="asymptotic")
            assert_close(pearson(pairs.iter().map(decode_pair)), 0.8452239885871087, 0.0020737820624458494);
            assert_close(spearman(sorter, &pairs)?, 0.7733068422186772, 0.008698196002964701);
            assert_close(kendall(sorter, &pairs)?, 0.5542570966186618, 0.03392858144828782);
            let samples =
                x.iter().map(|x| (CategoryLabel::new(b"a"), *x)).chain(y[..7].iter().map(|y| (CategoryLabel::new(b"b"), *y)));
            assert!((kolmogorov_smirnov(sorter, &sorter.sort(samples)?)?.statistic - 0.2571428571428571).abs() < 1e-15);
            assert!(pearson([(1.0, 2.0)].into_iter()).statistic.is_nan());
            assert!(kolmogorov_smirnov(sorter, &sorter.sort(std::iter::empty())?)?.p_value.is_nan());
            Ok(())
        })
    }
}
