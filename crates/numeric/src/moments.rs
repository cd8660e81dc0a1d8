//! Mergeable means, variances and covariances of weighted values.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// The weighted mean and sum of squared deviations of a set of values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct WeightedMoments {
    /// The sum of the weights.
    pub weight: f64,
    /// The weighted mean, or 0 if the weight is 0.
    pub mean: f64,
    /// Weighted sum of squared deviations from the mean.
    #[serde(rename = "deviation")]
    pub squared_deviations: f64,
}

impl WeightedMoments {
    /// Adds one value with its weight.
    #[inline]
    pub fn add_value(&mut self, target: f64, weight: f64) {
        if weight > 0.0 {
            *self += WeightedMoments { weight, mean: target, squared_deviations: 0.0 };
        }
    }
}

impl AddAssign for WeightedMoments {
    /// Merges with the formula of Chan, Golub and LeVeque (1979).
    #[inline]
    fn add_assign(&mut self, other: Self) {
        if self.weight == 0.0 {
            *self = other;
        } else if other.weight > 0.0 {
            let weight = self.weight + other.weight;
            let (delta, other_fraction) = (other.mean - self.mean, other.weight / weight);
            self.squared_deviations += other.squared_deviations + delta * delta * self.weight * other_fraction;
            self.mean += delta * other_fraction;
            self.weight = weight;
        }
    }
}

impl std::iter::Sum for WeightedMoments {
    fn sum<I: Iterator<Item = Self>>(items: I) -> Self {
        items.fold(Self::default(), |mut sum, item| {
            sum += item;
            sum
        })
    }
}

/// The means, sums of squares and cross product of two numeric columns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct JointMoments {
    /// The number of rows.
    pub rows: f64,
    /// Means of column and target.
    pub means: [f64; 2],
    /// Sums of squared deviations.
    #[serde(rename = "deviations")]
    pub squared_deviations: [f64; 2],
    /// Sum of the products of deviations.
    #[serde(rename = "product")]
    pub cross_product: f64,
}

impl AddAssign for JointMoments {
    /// Merges with the formula of Chan, Golub and LeVeque (1979), extended to cross products.
    #[inline]
    fn add_assign(&mut self, other: Self) {
        if self.rows == 0.0 {
            *self = other;
        } else if other.rows > 0.0 {
            let rows = self.rows + other.rows;
            let (other_fraction, cross_weight) = (other.rows / rows, self.rows * (other.rows / rows));
            let delta = [other.means[0] - self.means[0], other.means[1] - self.means[1]];
            for (i, delta) in delta.iter().enumerate() {
                self.squared_deviations[i] += other.squared_deviations[i] + delta * delta * cross_weight;
                self.means[i] += delta * other_fraction;
            }
            self.cross_product += other.cross_product + delta[0] * delta[1] * cross_weight;
            self.rows = rows;
        }
    }
}
