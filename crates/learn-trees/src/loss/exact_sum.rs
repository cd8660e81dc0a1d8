//! Exact, serializable sums of per-shard floating-point values, such as weights and losses.
//!
//! Tree training merges partial results in any order, and ordinary `f64` addition is not associative. An [`ExactSum`]
//! rounds only when it is read, so any merge order and grouping gives the same bytes.

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_numeric::reproducible::{ExactAggregate, SumState};

/// An exact sum of f64.
#[derive(Debug, Clone, Default)]
pub struct ExactSum(SumState);

impl ExactSum {
    /// Creates a sum of the single term `x`.
    pub fn from_value(x: f64) -> Self {
        let mut sum = Self::default();
        sum.0.add([x]);
        sum
    }

    /// Adds another sum.
    pub fn merge(&mut self, other: &Self) {
        self.0.merge(&other.0);
    }

    /// Returns the correctly rounded sum, or 0 if there are no terms.
    pub fn value(&self) -> f64 {
        self.0.sum().unwrap_or(0.0)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.0.write(&mut out);
        out
    }
}

impl PartialEq for ExactSum {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Serialize for ExactSum {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.to_bytes())
    }
}

impl<'de> Deserialize<'de> for ExactSum {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ExactSumVisitor;
        impl Visitor<'_> for ExactSumVisitor {
            type Value = ExactSum;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("the bytes of an exact sum")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<ExactSum, E> {
                let mut sum = ExactSum::default();
                match sum.0.merge_bytes(bytes) {
                    Ok(_) => Ok(sum),
                    Err(e) => Err(E::custom(e)),
                }
            }
        }
        deserializer.deserialize_bytes(ExactSumVisitor)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn sum_is_independent_of_merge_order() {
        let terms = [1e300, 1.0, -1e300, 1e-300, 3.5];
        let sum = |order: &[usize]| {
            let mut out = ExactSum::default();
            order.iter().for_each(|&i| out.merge(&ExactSum::from_value(terms[i])));
            out
        };
        let (a, b) = (sum(&[0, 1, 2, 3, 4]), sum(&[4, 2, 3, 0, 1]));
        assert_eq!(a, b);
        assert_eq!(a.value(), 4.5);
        let bytes = sheaf_learn_core::program::encode(&a);
        let decoded: ExactSum = sheaf_learn_core::program::decode("sum", &bytes).unwrap();
        assert_eq!(decoded, a);
    }
}
