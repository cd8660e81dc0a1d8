//! Scored rows: the input from which metrics and curves are computed.

/// The scores, targets and weights of one data split in one shard.
pub(super) struct ScoredRows<'a> {
    pub scores: &'a [f64],
    pub target: &'a [f64],
    /// The target value that counts as positive: 1, or a class index for one-vs-rest.
    pub positive: f64,
    /// `None` means that every weight is 1.
    pub weight: Option<&'a [f64]>,
}

impl ScoredRows<'_> {
    /// Returns (score, target, weight) for every row.
    pub fn rows(&self) -> impl Iterator<Item = (f64, f64, f64)> + Clone + '_ {
        let weights = self.weight;
        let weight = move |i: usize| weights.map_or(1.0, |w| w[i]);
        self.scores.iter().zip(self.target).enumerate().map(move |(i, (s, y))| (*s, *y, weight(i)))
    }
}
