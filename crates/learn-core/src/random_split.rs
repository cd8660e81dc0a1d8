//! The random train/validation/test split.

use sheaf_numeric::philox::RandomStream;

use crate::shard::DataSplit;

/// A random train/validation/test split, by thresholds on 64 salted bits per row.
///
/// Let u be the row's bits for the purpose `split`, T = ⌊test · 2⁶⁴⌋ and V = ⌊validation · 2⁶⁴⌋. A row is a test row if
/// u < T, a validation row if T ≤ u < T + V, and a training row otherwise. Both fractions refer to all rows. The test
/// range comes first, so changing the validation fraction does not change the test rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RandomSplit {
    stream: RandomStream,
    test_end: u128,
    validation_end: u128,
}

impl RandomSplit {
    /// Creates a split. The fractions must be in [0, 1] and sum to at most 1, which job validation checks.
    pub fn new(seed: u64, test: f64, validation: f64) -> Self {
        const TWO_POW_64: f64 = 18_446_744_073_709_551_616.0;
        // The product with a power of two is exact and the cast takes the floor (and a NaN as 0).
        let (test, validation) = ((test * TWO_POW_64) as u128, (validation * TWO_POW_64) as u128);
        Self { stream: RandomStream::new(seed, "split", 0, 0), test_end: test, validation_end: test.saturating_add(validation) }
    }

    /// Returns the data split that a row belongs to.
    #[inline]
    pub fn split_of(&self, row_id: u128) -> DataSplit {
        // No rows are held out, so skip the hashing.
        if self.validation_end == 0 {
            return DataSplit::Train;
        }
        let bits = u128::from(self.stream.bits(row_id));
        if bits < self.test_end {
            DataSplit::Test
        } else if bits < self.validation_end {
            DataSplit::Validation
        } else {
            DataSplit::Train
        }
    }
}

/// Returns the data split of a row in a [`RandomSplit`]. For many rows, create the split once instead.
pub fn data_split_of(row_id: u128, seed: u64, test: f64, validation: f64) -> DataSplit {
    RandomSplit::new(seed, test, validation).split_of(row_id)
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::hash::physical_row_id;

    use super::*;

    #[test]
    fn random_split_keeps_its_fractions() {
        let split = RandomSplit::new(7, 0.2, 0.1);
        let mut counts = [0u32; 3];
        for row in 0..100_000u64 {
            counts[split.split_of(physical_row_id("t", "f", row)) as usize] += 1;
        }
        // Five standard deviations of a binomial count.
        assert!(counts[DataSplit::Test as usize].abs_diff(20_000) < 633, "{counts:?}");
        assert!(counts[DataSplit::Validation as usize].abs_diff(10_000) < 475, "{counts:?}");
    }

    #[test]
    fn random_split_keeps_test_rows_when_validation_changes() {
        for row in 0..1000u128 {
            let (narrow, wide) = (data_split_of(row, 3, 0.2, 0.0), data_split_of(row, 3, 0.2, 0.5));
            assert_eq!(narrow == DataSplit::Test, wide == DataSplit::Test);
            assert_eq!(data_split_of(row, 3, 0.0, 0.0), DataSplit::Train);
            assert_eq!(data_split_of(row, 3, 1.0, 0.0), DataSplit::Test);
        }
    }
}
