//! Row-wise access to the features of a shard, for the scorers of models that have no columnar kernel.

use std::ops::Range;

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::kernels::feature_rows::FeatureTransform;
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};

/// Reads rows on the scale of the schema.
pub(crate) struct FeatureRowReader {
    schema: EncodedSchema,
    pub transform: FeatureTransform,
}

impl FeatureRowReader {
    pub fn new(schema: &EncodedSchema) -> Self {
        Self { schema: schema.clone(), transform: feature_shifts_and_scales(schema).into() }
    }

    /// Returns the design matrix of some rows. Panics if the shard does not match the schema.
    pub fn open<'a>(&self, shard: &'a EncodedShard, rows: Range<usize>) -> DesignMatrix<'a> {
        DesignMatrix::new(&self.schema, shard, rows)
            .unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"))
    }

    /// Returns `outputs` values per row, which `score` fills in. They are NaN for a row with a missing or infinite value.
    pub fn map_rows(
        &self,
        shard: &EncodedShard,
        rows: Range<usize>,
        outputs: usize,
        mut score: impl FnMut(&[(usize, f64)], &mut [f64]),
    ) -> Vec<f64> {
        let mut scores = vec![f64::NAN; rows.len() * outputs];
        self.transform.for_each_row(&self.open(shard, rows), |row, features| {
            if features.iter().all(|(_, x)| x.is_finite()) {
                score(features, &mut scores[row * outputs..][..outputs]);
            }
        });
        scores
    }
}
