//! Counter-based random sampling for generated data.
//!
//! Each sample is a pure function of (seed, purpose, counter, slot). The purpose is a label such as "churn events", the
//! counter identifies an entity such as a row, and the slot is the index of one of the purpose's independent streams. A
//! sample therefore does not depend on the thread or file that requests it, and there is no mutable generator state.
//! Distributions are sampled by inverse transform, without libm, so results are the same on every platform.

use sheaf_numeric::math;
use sheaf_numeric::philox::RandomStream;

/// The random streams for one purpose, indexed by slot.
///
/// Each column uses a fixed slot, so adding a column does not change the values of the others.
pub struct RandomStreams<const SLOTS: usize>([RandomStream; SLOTS]);

impl<const SLOTS: usize> RandomStreams<SLOTS> {
    /// Creates the streams for `seed` and `purpose`.
    pub fn new(seed: u64, purpose: &str) -> Self {
        Self(std::array::from_fn(|slot| RandomStream::new(seed, purpose, 0, slot as u64)))
    }

    /// Returns the samples for `counter`, which identifies an entity such as a row, a card, a merchant or a block of
    /// rows.
    pub fn at(&self, counter: u64) -> UniformDraws<'_> {
        UniformDraws { streams: &self.0, counter: u128::from(counter) }
    }
}

/// The uniform samples for one counter value.
pub struct UniformDraws<'a> {
    streams: &'a [RandomStream],
    counter: u128,
}

impl UniformDraws<'_> {
    /// Returns the two independent uniform samples of a slot, each in the open interval (0, 1).
    pub fn pair(&self, slot: usize) -> (f64, f64) {
        let [a, b, c, d] = self.streams[slot].block(self.counter);
        (to_open_unit_interval(a, b), to_open_unit_interval(c, d))
    }

    /// Returns the first uniform sample of a slot, in (0, 1).
    pub fn uniform(&self, slot: usize) -> f64 {
        self.pair(slot).0
    }
}

/// Converts the top 52 bits of two 32-bit words to a float in (0, 1), by dividing by 2^52. The offset of half a step
/// excludes 0 and 1.
fn to_open_unit_interval(low: u32, high: u32) -> f64 {
    let bits = (u64::from(high) << 32 | u64::from(low)) >> 12;
    (bits as f64 + 0.5) * (1.0 / 4_503_599_627_370_496.0)
}

/// Returns the standard normal quantile of `p` in (0, 1).
///
/// Source: Wichura, M. J. (1988), Algorithm AS 241 (PPND7), Applied Statistics 37(3), 477–484. It is accurate to about
/// seven digits, which is enough for synthetic data.
pub fn normal(p: f64) -> f64 {
    let q = p - 0.5;
    if q.abs() <= 0.425 {
        let r = 0.180625 - q * q;
        let num = ((59.109374720 * r + 159.29113202) * r + 50.434271938) * r + 3.3871327179;
        let den = ((67.187563600 * r + 78.757757664) * r + 17.895169469) * r + 1.0;
        return q * num / den;
    }
    let tail = if q < 0.0 { p } else { 1.0 - p };
    let r = (-math::ln(tail)).sqrt();
    let x = if r <= 5.0 {
        let r = r - 1.6;
        let num = ((0.17023821103 * r + 1.3067284816) * r + 2.7568153900) * r + 1.4234372777;
        num / ((0.12021132975 * r + 0.73700164250) * r + 1.0)
    } else {
        let r = r - 5.0;
        let num = ((0.017337203997 * r + 0.42868294337) * r + 3.0812263860) * r + 6.6579051150;
        num / ((0.012258202635 * r + 0.24197894225) * r + 1.0)
    };
    if q < 0.0 { -x } else { x }
}

/// Maps a uniform sample `p` in (0, 1) to an exponential sample with the given mean.
pub fn exponential(mean: f64, p: f64) -> f64 {
    -mean * math::ln(p)
}

/// Maps a uniform sample `p` to a Poisson sample with the given mean, by inversion. The result is capped at 200.
pub fn poisson(mean: f64, p: f64) -> u32 {
    let mut probability = math::exp(-mean);
    let mut cumulative = probability;
    let mut count = 0;
    while p > cumulative && count < 200 {
        count += 1;
        probability *= mean / f64::from(count);
        cumulative += probability;
    }
    count
}

/// Maps a uniform sample `p` in (0, 1) to an integer in `0..n`. Requires `n >= 1`.
pub fn uniform_index(n: u64, p: f64) -> u64 {
    ((p * n as f64) as u64).min(n - 1)
}

/// Maps a uniform sample `p` to a Zipf-like rank in `0..n`, by flooring a log-uniform value. The probability of a rank
/// is proportional to `ln((rank + 2) / (rank + 1))`.
pub fn zipf(n: u64, p: f64) -> u64 {
    (math::exp(p * math::ln(n as f64 + 1.0)) as u64).clamp(1, n) - 1
}

/// Maps a uniform sample `p` to an index, with probability proportional to `weights`. The weights are non-negative and
/// sum to `total`.
pub fn weighted_index(weights: impl IntoIterator<Item = f64>, total: f64, p: f64) -> usize {
    let mut remaining = p * total;
    let mut last_positive = 0;
    for (index, weight) in weights.into_iter().enumerate() {
        if weight > 0.0 {
            last_positive = index;
            if remaining < weight {
                return index;
            }
        }
        remaining -= weight;
    }
    // Rounding can leave a remainder after all weights; fall back to the last index that can be chosen.
    last_positive
}

/// Rounds half up to an integer.
pub fn round_half_up(x: f64) -> f64 {
    (x + 0.5).floor()
}

/// Rounds half up to one decimal place.
pub fn tenths(x: f64) -> f64 {
    (x * 10.0 + 0.5).floor() / 10.0
}

/// Rounds half up to two decimal places.
pub fn hundredths(x: f64) -> f64 {
    (x * 100.0 + 0.5).floor() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(a: f64, b: f64, tolerance: f64) {
        assert!((a - b).abs() <= tolerance, "{a} is not {b}");
    }

    #[test]
    fn normal_quantiles_agree_with_scipy() {
        // python: scipy.stats.norm.ppf(p)
        for (p, x) in [
            (0.5, 0.0),
            (0.6, 0.2533471031357997),
            (0.975, 1.959963984540054),
            (0.01, -2.3263478740408408),
            (1e-5, -4.264890793922825),
            (1e-12, -7.034483825301131),
        ] {
            assert_close(normal(p), x, 2e-6);
        }
    }

    #[test]
    fn draws_are_functions_of_seed_purpose_counter_and_slot() {
        let streams = RandomStreams::<2>::new(7, "test");
        assert_eq!(streams.at(5).pair(1), RandomStreams::<2>::new(7, "test").at(5).pair(1));
        assert_ne!(streams.at(5).uniform(1), streams.at(6).uniform(1));
        assert_ne!(streams.at(5).uniform(1), streams.at(5).uniform(0));
        assert_ne!(streams.at(5).uniform(1), RandomStreams::<2>::new(8, "test").at(5).uniform(1));
        assert_ne!(streams.at(5).uniform(1), RandomStreams::<2>::new(7, "other").at(5).uniform(1));
    }

    #[test]
    fn sample_moments_match_the_distributions() {
        let streams = RandomStreams::<2>::new(1, "moments");
        let n = 40_000;
        let (mut exponential_sum, mut poisson_sum, mut rank_zero_count, mut normal_square_sum) = (0.0, 0.0, 0.0, 0.0);
        for i in 0..n {
            let (a, b) = streams.at(i).pair(0);
            let z = normal(b);
            exponential_sum += exponential(3.0, a);
            poisson_sum += f64::from(poisson(1.5, a));
            rank_zero_count += if zipf(100, a) == 0 { 1.0 } else { 0.0 };
            normal_square_sum += z * z;
        }
        let n = n as f64;
        assert_close(exponential_sum / n, 3.0, 0.06);
        assert_close(poisson_sum / n, 1.5, 0.03);
        // ln 2 / ln 101
        assert_close(rank_zero_count / n, 0.1502, 0.01);
        assert_close(normal_square_sum / n, 1.0, 0.03);
    }

    #[test]
    fn extreme_samples_stay_in_range() {
        assert_eq!(to_open_unit_interval(0, 0), 0.5 / 4_503_599_627_370_496.0);
        assert!(to_open_unit_interval(u32::MAX, u32::MAX) < 1.0);
        assert_eq!(uniform_index(3, 0.999_999_999_999), 2);
        assert_eq!(zipf(10, 1.0 - 1e-16), 9);
        assert_eq!(weighted_index([1.0, 0.0, 1.0], 2.0, 0.999_999), 2);
        assert_eq!(weighted_index([1.0, 1.0, 0.0], 2.0, 1.0), 1);
    }
}
