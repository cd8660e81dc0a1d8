//! Drift metrics: population stability index (PSI), Jensen-Shannon distance, Kolmogorov-Smirnov statistic, Wasserstein
//! distance and simple statistics.
//!
//! Each metric compares the new rows of a column with its training rows, and is one entry of [`DRIFT_METRICS`]. Both
//! are counted in the *cells* (buckets) of the same histogram; see [`HistogramGrid`] for their layout. The PSI and the
//! Jensen-Shannon distance use coarser *bins*, which pool rare cells. In formulas, `n` and `m` are the numbers of
//! training rows and new rows.

use sheaf_numeric::distributions::kolmogorov_survival;
use sheaf_numeric::math::{exp, ln};

use super::bins::bin_counts;
use super::{CellCounts, DriftReference, HistogramGrid};

/// The proportion that the PSI assumes for an empty bin, to avoid the logarithm of zero.
const EMPTY_BIN_PROPORTION: f64 = 1e-4;

/// The definition of a drift metric of one column.
pub struct DriftMetric {
    /// The name used in thresholds and results.
    pub name: &'static str,
    /// The names that other tools use for this metric.
    pub aliases: &'static [&'static str],
    /// Computes the metric. Returns `None` if it is not defined for the column.
    pub compute: fn(&DriftComparison<'_>) -> Option<f64>,
    /// For metrics that measure a distance from training: computes an upper bound on the probability that a sample from
    /// the same distribution differs at least as much.
    pub p_value: Option<fn(&DriftComparison<'_>) -> f64>,
}

/// The p-value that the metrics of distribution shift share.
const DISTRIBUTION_P_VALUE: Option<fn(&DriftComparison<'_>) -> f64> = Some(|pair| pair.distribution_p_value());

/// All drift metrics.
#[rustfmt::skip]
pub const DRIFT_METRICS: &[DriftMetric] = &[
    DriftMetric { name: "psi", aliases: &[], compute: |pair| pair.psi(), p_value: DISTRIBUTION_P_VALUE },
    DriftMetric { name: "jensen_shannon", aliases: &["js", "jensenshannon"], compute: |pair| pair.jensen_shannon(), p_value: DISTRIBUTION_P_VALUE },
    DriftMetric { name: "ks", aliases: &["kolmogorov_smirnov"], compute: |pair| pair.ks(), p_value: DISTRIBUTION_P_VALUE },
    DriftMetric { name: "wasserstein", aliases: &[], compute: |pair| pair.wasserstein(), p_value: DISTRIBUTION_P_VALUE },
    DriftMetric { name: "unseen", aliases: &["unseen_categories"], compute: |pair| pair.unseen_fraction(), p_value: None },
    DriftMetric { name: "null_share", aliases: &["nulls", "null_fraction"], compute: |pair| Some(pair.null_fractions()[1]), p_value: None },
    DriftMetric { name: "null_shift", aliases: &[], compute: |pair| Some((pair.null_fractions()[1] - pair.null_fractions()[0]).abs()), p_value: Some(|pair| pair.null_shift_p_value()) },
    DriftMetric { name: "mean", aliases: &[], compute: |pair| pair.mean(), p_value: None },
    DriftMetric { name: "min", aliases: &[], compute: |pair| Some(pair.current.range?[0]), p_value: None },
    DriftMetric { name: "max", aliases: &[], compute: |pair| Some(pair.current.range?[1]), p_value: None },
];

/// Looks up a drift metric by its name or an alias.
pub fn find_drift_metric(name: &str) -> Option<&'static DriftMetric> {
    DRIFT_METRICS.iter().find(|metric| metric.name == name || metric.aliases.contains(&name))
}

/// The training distribution and the current distribution of one column.
pub struct DriftComparison<'a> {
    /// The distribution of the training rows.
    pub reference: &'a DriftReference,
    /// The cell counts of the new rows that have a value, on the grid of the reference.
    pub current: &'a CellCounts,
    /// The number of new rows, including those with a missing value.
    pub rows: u64,
}

impl DriftComparison<'_> {
    /// Returns the numbers of training rows and new rows that have a value, or `None` if either is zero.
    fn totals(&self) -> Option<[f64; 2]> {
        let totals = [self.reference.distribution.counts.total(), self.current.total()];
        (!totals.contains(&0)).then(|| totals.map(|rows| rows as f64))
    }

    fn edges(&self) -> Option<&[f64]> {
        let HistogramGrid::Edges(edges) = &self.reference.distribution.grid else { return None };
        Some(edges)
    }

    /// Returns the (training, new) row counts of each cell.
    fn cells(&self) -> impl Iterator<Item = [u64; 2]> {
        self.reference.distribution.counts.rows.iter().zip(&self.current.rows).map(|(training, current)| [*training, *current])
    }

    /// Sums `term(p, q)` over the bins, where `p` and `q` are a bin's proportions of the training rows and the new
    /// rows.
    fn sum_over_bins(&self, term: impl Fn(f64, f64) -> f64) -> Option<f64> {
        let [n, m] = self.totals()?;
        Some(
            bin_counts(self.reference, self.current)
                .iter()
                .fold(0.0, |sum, [training, current]| sum + term(*training as f64 / n, *current as f64 / m)),
        )
    }

    /// Returns the population stability index: Σ (q − p) ln(q / p).
    fn psi(&self) -> Option<f64> {
        self.sum_over_bins(|p, q| {
            let [p, q] = [p, q].map(|proportion| if proportion > 0.0 { proportion } else { EMPTY_BIN_PROPORTION });
            (q - p) * ln(q / p)
        })
    }

    /// Returns the Jensen-Shannon distance of the bins, as in `scipy.spatial.distance.jensenshannon`. It ranges from 0
    /// to √ln 2.
    fn jensen_shannon(&self) -> Option<f64> {
        Some(
            (self.sum_over_bins(|p, q| relative_entropy(p, (p + q) / 2.0) + relative_entropy(q, (p + q) / 2.0))? / 2.0)
                .max(0.0)
                .sqrt(),
        )
    }

    /// Returns the Kolmogorov-Smirnov statistic, as in `scipy.stats.ks_2samp`. Binning underestimates it by at most the
    /// proportion of training rows in one gap between edges.
    fn ks(&self) -> Option<f64> {
        let ([n, m], mut cumulative_counts) = (self.edges().and(self.totals())?, [0, 0]);
        Some(self.cells().fold(0.0, |max_distance: f64, [training, current]| {
            cumulative_counts = [cumulative_counts[0] + training, cumulative_counts[1] + current];
            max_distance.max((cumulative_counts[0] as f64 / n - cumulative_counts[1] as f64 / m).abs())
        }))
    }

    /// Returns the Wasserstein distance, as in `scipy.stats.wasserstein_distance`, in units of the training standard
    /// deviation.
    ///
    /// The area under a distribution function within a gap follows from the count and the sum of the gap's values. The
    /// result is therefore exact, except for gaps in which the two distribution functions cross.
    fn wasserstein(&self) -> Option<f64> {
        let (edges, [n, m], training) = (self.edges()?, self.totals()?, &self.reference.distribution.counts);
        let proportion_difference = |cell: usize| training.rows[cell] as f64 / n - self.current.rows[cell] as f64 / m;
        // The contribution of the values inside a gap to the area between the distribution functions, up to `edge`.
        let area_to =
            |edge: f64, gap: usize| edge * proportion_difference(2 * gap) - (training.sums[gap] / n - self.current.sums[gap] / m);
        let (mut area, mut cdf_difference, mut previous_edge) = (0.0, 0.0, *edges.first()?);
        for (gap, edge) in edges.iter().copied().enumerate() {
            area += (cdf_difference * (edge - previous_edge) + area_to(edge, gap)).abs();
            (cdf_difference, previous_edge) =
                (cdf_difference + proportion_difference(2 * gap) + proportion_difference(2 * gap + 1), edge);
        }
        // A constant column has a standard deviation of 0, so its distance is not scaled.
        Some(
            (area + area_to(previous_edge, edges.len()).abs())
                / self.reference.standard_deviation.filter(|deviation| *deviation > 0.0).unwrap_or(1.0),
        )
    }

    /// Returns the fraction of new rows whose category was not seen in training.
    fn unseen_fraction(&self) -> Option<f64> {
        self.reference
            .lists_all_categories
            .then(|| self.reference.distribution.grid.count_unlisted(self.current) as f64 / self.rows as f64)
    }

    /// Returns the fraction of new rows beyond the outermost edges, or with an unseen category.
    pub fn fraction_out_of_range(&self) -> f64 {
        match (self.edges(), &self.current.rows[..]) {
            (Some(_), [below, .., above]) => (below + above) as f64 / self.rows as f64,
            _ => self.unseen_fraction().unwrap_or_default(),
        }
    }

    /// Returns the mean of the new rows of a numeric column.
    fn mean(&self) -> Option<f64> {
        let edge_sums = self.edges()?.iter().enumerate().map(|(index, edge)| edge * self.current.rows[2 * index + 1] as f64);
        let sum = edge_sums.chain(self.current.sums.iter().copied()).fold(0.0, |sum, term| sum + term);
        self.current.range.map(|_| sum / self.current.total() as f64)
    }

    /// Returns the fraction of missing values in the training rows and in the new rows.
    pub fn null_fractions(&self) -> [f64; 2] {
        [self.reference.missing as f64 / self.reference.rows as f64, (self.rows - self.current.total()) as f64 / self.rows as f64]
    }

    /// Returns a p-value for a change in either the distribution or the fraction of missing values.
    pub fn combine_p_values(&self) -> f64 {
        2.0 * self.distribution_p_value().min(self.null_shift_p_value())
    }

    fn null_shift_p_value(&self) -> f64 {
        two_proportion_p_value(
            [self.reference.missing, self.rows - self.current.total()],
            [self.reference.rows as f64, self.rows as f64],
        )
    }

    /// Returns a p-value for the shift in the distribution. It combines the test of the most different bin and the
    /// Kolmogorov-Smirnov test with the Bonferroni correction. If either side has no values, the null fractions are
    /// tested instead.
    fn distribution_p_value(&self) -> f64 {
        let Some([n, m]) = self.totals() else { return self.null_shift_p_value() };
        let bins = bin_counts(self.reference, self.current);
        let bins_p_value = bins.iter().fold(1.0, |min_p_value: f64, bin| min_p_value.min(two_proportion_p_value(*bin, [n, m])))
            * bins.len() as f64;
        self.ks().map_or(bins_p_value, |ks| 2.0 * bins_p_value.min(kolmogorov_survival(ks * (n * m / (n + m)).sqrt()))).min(1.0)
    }
}

/// Returns p ln(p / q), or 0 if p is 0.
fn relative_entropy(p: f64, q: f64) -> f64 {
    if p > 0.0 { p * ln(p / q) } else { 0.0 }
}

/// Returns an upper bound on the probability that two samples from the same distribution have proportions this
/// different.
///
/// This is the Chernoff-type bound 2 exp(−G / 2), where G is the G-test statistic of the 2-by-2 table. Unlike the χ²
/// test, it does not raise false alarms for a rare category in a small sample.
fn two_proportion_p_value(counts: [u64; 2], rows: [f64; 2]) -> f64 {
    let pooled_proportion = (counts[0] + counts[1]) as f64 / (rows[0] + rows[1]);
    let divergence = |counts: f64, rows: f64| {
        relative_entropy(counts, rows * pooled_proportion) + relative_entropy(rows - counts, rows * (1.0 - pooled_proportion))
    };
    (2.0 * exp(-divergence(counts[0] as f64, rows[0]) - divergence(counts[1] as f64, rows[1]))).min(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drift::ColumnDistribution;

    fn compute_metric(name: &str, training: &[(f64, u64)], current: &[f64]) -> Option<f64> {
        let distribution = ColumnDistribution::from_numbers(training, 100);
        let (mut cells, edges) = (distribution.grid.empty_counts(), training.iter().map(|(value, _)| *value).collect::<Vec<_>>());
        current.iter().for_each(|value| cells.add_number(&edges, *value, 1));
        let training = &DriftReference {
            name: String::new(),
            rows: distribution.counts.total(),
            distribution,
            missing: 0,
            standard_deviation: None,
            lists_all_categories: true,
        };
        (find_drift_metric(name)?.compute)(&DriftComparison { reference: training, current: &cells, rows: current.len() as u64 })
            .map(|value| (value * 1e6).round() / 1e6)
    }

    #[test]
    fn distance_metrics_measure_a_constant_shift() {
        let training = [(0.0, 1), (1.0, 1), (3.0, 1)];
        assert_eq!(compute_metric("wasserstein", &training, &[5.0, 6.0, 8.0]), Some(5.0));
        assert_eq!(compute_metric("wasserstein", &training, &[-0.5, 0.5, 2.5]), Some(0.5));
        assert_eq!(compute_metric("ks", &training, &[5.0, 6.0, 8.0]), Some(1.0));
        assert_eq!(compute_metric("js", &training, &[5.0]), Some(0.832555));
    }

    #[test]
    fn a_rare_value_has_its_own_bin() {
        // 0.47 ln(0.5 / 0.03) + 0.47 ln(0.97 / 0.5)
        assert_eq!(compute_metric("psi", &[(0.0, 3), (1.0, 97)], &[0.0, 1.0]), Some(1.633766));
    }

    #[test]
    fn non_finite_values_count_as_missing() {
        let current = [f64::NAN, f64::INFINITY, 1.0, 2.0];
        assert_eq!(
            ["null_shift", "unseen", "mean"].map(|name| compute_metric(name, &[(1.0, 4)], &current)),
            [0.5, 0.25, 1.5].map(Some)
        );
        assert_eq!(compute_metric("psi", &[(1.0, 4)], &current[..2]), None);
        assert_eq!(compute_metric("psi", &[], &current), None);
    }
}
