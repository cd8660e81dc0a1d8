//! Drift metrics: PSI, Jensen-Shannon distance, Kolmogorov-Smirnov statistic, Wasserstein distance and simple
//! statistics.
//!
//! Each metric compares the new rows of a column with its training rows, and is one entry of [`DRIFT_METRICS`].

use super::bins::bin_counts;
use super::{Cells, Grid, Reference};
use crate::distributions::kolmogorov_above;
use crate::math::{exp, ln};

/// The proportion that the PSI assumes for an empty bin, to avoid the logarithm of zero.
const EMPTY: f64 = 1e-4;

/// The definition of a drift metric of one column.
pub struct Figure {
    /// The name used in thresholds and results.
    pub name: &'static str,
    /// The names that other tools use for this metric.
    pub same: &'static [&'static str],
    /// Computes the metric. Returns `None` if it is not defined for the column.
    pub of: fn(&Pair<'_>) -> Option<f64>,
    /// For metrics that measure a distance from training: computes an upper bound on the probability that a sample from
    /// the same distribution differs at least as much.
    pub chance: Option<fn(&Pair<'_>) -> f64>,
}

const OF_VALUES: Option<fn(&Pair<'_>) -> f64> = Some(|pair| pair.chance_of_values());

/// All drift metrics.
#[rustfmt::skip]
pub const FIGURES: &[Figure] = &[
    Figure { name: "psi", same: &[], of: |pair| pair.psi(), chance: OF_VALUES },
    Figure { name: "jensen_shannon", same: &["js", "jensenshannon"], of: |pair| pair.jensen_shannon(), chance: OF_VALUES },
    Figure { name: "ks", same: &["kolmogorov_smirnov"], of: |pair| pair.ks(), chance: OF_VALUES },
    Figure { name: "wasserstein", same: &[], of: |pair| pair.wasserstein(), chance: OF_VALUES },
    Figure { name: "unseen", same: &["unseen_categories"], of: |pair| pair.unseen(), chance: None },
    Figure { name: "null_share", same: &["nulls", "null_fraction"], of: |pair| Some(pair.null_shares()[1]), chance: None },
    Figure { name: "null_shift", same: &[], of: |pair| Some((pair.null_shares()[1] - pair.null_shares()[0]).abs()), chance: Some(|pair| pair.chance_of_nulls()) },
    Figure { name: "mean", same: &[], of: |pair| pair.mean(), chance: None },
    Figure { name: "min", same: &[], of: |pair| Some(pair.now.range?[0]), chance: None },
    Figure { name: "max", same: &[], of: |pair| Some(pair.now.range?[1]), chance: None },
];

/// Looks up a drift metric by its name or an alias.
pub fn called(name: &str) -> Option<&'static Figure> {
    FIGURES.iter().find(|figure| figure.name == name || figure.same.contains(&name))
}

/// The training distribution and the current distribution of one column.
pub struct Pair<'a> {
    /// The distribution of the training rows.
    pub then: &'a Reference,
    /// The cell counts of the new rows that have a value, on the grid of the reference.
    pub now: &'a Cells,
    /// The number of new rows, including those with a missing value.
    pub rows: u64,
}

impl Pair<'_> {
    /// Returns the numbers of training rows and new rows that have a value, or `None` if either is zero.
    fn totals(&self) -> Option<[f64; 2]> {
        let totals = [self.then.spread.cells.total(), self.now.total()];
        (!totals.contains(&0)).then(|| totals.map(|rows| rows as f64))
    }

    fn edges(&self) -> Option<&[f64]> {
        let Grid::Edges(edges) = &self.then.spread.grid else { return None };
        Some(edges)
    }

    /// Returns the (training, new) row counts of each cell.
    fn cells(&self) -> impl Iterator<Item = [u64; 2]> {
        self.then.spread.cells.rows.iter().zip(&self.now.rows).map(|(then, now)| [*then, *now])
    }

    /// Sums `term(p, q)` over the bins, where `p` and `q` are a bin's proportions of the training rows and the new
    /// rows.
    fn over_bins(&self, term: impl Fn(f64, f64) -> f64) -> Option<f64> {
        let [n, m] = self.totals()?;
        Some(bin_counts(self.then, self.now).iter().fold(0.0, |sum, [then, now]| sum + term(*then as f64 / n, *now as f64 / m)))
    }

    /// Returns the population stability index: Σ (q − p) ln(q / p).
    fn psi(&self) -> Option<f64> {
        self.over_bins(|p, q| {
            let [p, q] = [p, q].map(|share| if share > 0.0 { share } else { EMPTY });
            (q - p) * ln(q / p)
        })
    }

    /// Returns the Jensen-Shannon distance of the bins, as in `scipy.spatial.distance.jensenshannon`. It ranges from 0
    /// to √ln 2.
    fn jensen_shannon(&self) -> Option<f64> {
        Some((self.over_bins(|p, q| entropy(p, (p + q) / 2.0) + entropy(q, (p + q) / 2.0))? / 2.0).max(0.0).sqrt())
    }

    /// Returns the Kolmogorov-Smirnov statistic, as in `scipy.stats.ks_2samp`. Binning underestimates it by at most the
    /// proportion of training rows in one gap between edges.
    fn ks(&self) -> Option<f64> {
        let ([n, m], mut below) = (self.edges().and(self.totals())?, [0, 0]);
        Some(self.cells().fold(0.0, |most: f64, [then, now]| {
            below = [below[0] + then, below[1] + now];
            most.max((below[0] as f64 / n - below[1] as f64 / m).abs())
        }))
    }

    /// Returns the Wasserstein distance, as in `scipy.stats.wasserstein_distance`, in units of the training standard
    /// deviation.
    ///
    /// The area under a distribution function within a gap follows from the count and the sum of the gap's values. The
    /// result is therefore exact, except for gaps in which the two distribution functions cross.
    fn wasserstein(&self) -> Option<f64> {
        let (edges, [n, m], then) = (self.edges()?, self.totals()?, &self.then.spread.cells);
        let apart = |cell: usize| then.rows[cell] as f64 / n - self.now.rows[cell] as f64 / m;
        let area_to = |edge: f64, gap: usize| edge * apart(2 * gap) - (then.sums[gap] / n - self.now.sums[gap] / m);
        let (mut area, mut ahead, mut last) = (0.0, 0.0, *edges.first()?);
        for (gap, edge) in edges.iter().copied().enumerate() {
            area += (ahead * (edge - last) + area_to(edge, gap)).abs();
            (ahead, last) = (ahead + apart(2 * gap) + apart(2 * gap + 1), edge);
        }
        // A constant column has a standard deviation of 0, so its distance is not scaled.
        Some((area + area_to(last, edges.len()).abs()) / self.then.deviation.filter(|deviation| *deviation > 0.0).unwrap_or(1.0))
    }

    /// Returns the fraction of new rows whose category was not seen in training.
    fn unseen(&self) -> Option<f64> {
        self.then.knows_all.then(|| self.then.spread.grid.beside(self.now) as f64 / self.rows as f64)
    }

    fn mean(&self) -> Option<f64> {
        let on_edges = self.edges()?.iter().enumerate().map(|(at, edge)| edge * self.now.rows[2 * at + 1] as f64);
        let sum = on_edges.chain(self.now.sums.iter().copied()).fold(0.0, |sum, more| sum + more);
        self.now.range.map(|_| sum / self.now.total() as f64)
    }

    /// Returns the fraction of missing values in the training rows and in the new rows.
    fn null_shares(&self) -> [f64; 2] {
        [self.then.missing as f64 / self.then.rows as f64, (self.rows - self.now.total()) as f64 / self.rows as f64]
    }

    fn chance_of_nulls(&self) -> f64 {
        chance([self.then.missing, self.rows - self.now.total()], [self.then.rows as f64, self.rows as f64])
    }

    /// Returns a p-value for the shift in the distribution. It combines the test of the most different bin and the
    /// Kolmogorov-Smirnov test with the Bonferroni correction. If either side has no values, the null fractions are
    /// tested instead.
    fn chance_of_values(&self) -> f64 {
        let Some([n, m]) = self.totals() else { return self.chance_of_nulls() };
        let bins = bin_counts(self.then, self.now);
        let of_bins = bins.iter().fold(1.0, |least: f64, bin| least.min(chance(*bin, [n, m]))) * bins.len() as f64;
        self.ks().map_or(of_bins, |ks| 2.0 * of_bins.min(kolmogorov_above(ks * (n * m / (n + m)).sqrt()))).min(1.0)
    }
}

/// Returns p ln(p / q), or 0 if p is 0.
fn entropy(p: f64, q: f64) -> f64 {
    if p > 0.0 { p * ln(p / q) } else { 0.0 }
}

/// Returns an upper bound on the probability that two samples from the same distribution have proportions this
/// different.
///
/// This is the Chernoff-type bound 2 exp(−G / 2), where G is the G-test statistic of the 2-by-2 table. Unlike the χ²
/// test, it does not raise false alarms for a rare category in a small sample.
fn chance(hits: [u64; 2], rows: [f64; 2]) -> f64 {
    let share = (hits[0] + hits[1]) as f64 / (rows[0] + rows[1]);
    let of = |hits: f64, rows: f64| entropy(hits, rows * share) + entropy(rows - hits, rows * (1.0 - share));
    (2.0 * exp(-of(hits[0] as f64, rows[0]) - of(hits[1] as f64, rows[1]))).min(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drift::Spread;

    fn figure(name: &str, then: &[(f64, u64)], now: &[f64]) -> Option<f64> {
        let spread = Spread::of_numbers(then, 100);
        let (mut cells, edges) = (spread.grid.cells(), then.iter().map(|(value, _)| *value).collect::<Vec<_>>());
        now.iter().for_each(|value| cells.add_number(&edges, *value, 1));
        let then =
            &Reference { name: String::new(), rows: spread.cells.total(), spread, missing: 0, deviation: None, knows_all: true };
        (called(name)?.of)(&Pair { then, now: &cells, rows: now.len() as u64 }).map(|value| (value * 1e6).round() / 1e6)
    }

    #[test]
    fn a_shift_is_as_far_as_it_goes() {
        let then = [(0.0, 1), (1.0, 1), (3.0, 1)];
        assert_eq!(figure("wasserstein", &then, &[5.0, 6.0, 8.0]), Some(5.0));
        assert_eq!(figure("wasserstein", &then, &[-0.5, 0.5, 2.5]), Some(0.5));
        assert_eq!(figure("ks", &then, &[5.0, 6.0, 8.0]), Some(1.0));
        assert_eq!(figure("js", &then, &[5.0]), Some(0.832555));
    }

    #[test]
    fn a_rare_value_has_its_own_bin() {
        // 0.47 ln(0.5 / 0.03) + 0.47 ln(0.97 / 0.5)
        assert_eq!(figure("psi", &[(0.0, 3), (1.0, 97)], &[0.0, 1.0]), Some(1.633766));
    }

    #[test]
    fn what_is_not_finite_is_missing() {
        let now = [f64::NAN, f64::INFINITY, 1.0, 2.0];
        assert_eq!(["null_shift", "unseen", "mean"].map(|name| figure(name, &[(1.0, 4)], &now)), [0.5, 0.25, 1.5].map(Some));
        assert_eq!(figure("psi", &[(1.0, 4)], &now[..2]), None);
        assert_eq!(figure("psi", &[], &now), None);
    }
}
