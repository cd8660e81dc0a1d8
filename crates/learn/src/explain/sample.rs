//! Reproducible row sampling: the `sample` pass takes a uniform random sample of a data split.
//!
//! Each row gets a pseudorandom priority, and the rows with the lowest priorities are selected. The sample therefore
//! does not depend on how the rows are divided into shards.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, parse_params};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;

/// The name of this pass in the program registry.
pub const NAME: &str = "sample";

/// One sampled row. Floats are stored as their bits, because JSON cannot represent NaN.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct SampledRow {
    /// The row's pseudorandom priority.
    #[serde(rename = "drawn")]
    priority: u64,
    /// The bits of the row's offset, or 0 if it has none.
    offset: u64,
    /// For each feature: a number, a category code, or sparse entries with the feature index in the high 32 bits.
    values: Vec<Vec<u64>>,
}

/// The result of the `sample` pass: the sampled rows in random order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RowSample {
    /// The maximum number of rows.
    #[serde(rename = "most")]
    max_rows: usize,
    rows: Vec<SampledRow>,
}

impl MergeablePartial for RowSample {
    fn merge(&mut self, right: Self) {
        self.rows.extend(right.rows);
        self.rows.sort_by_key(|row| row.priority);
        self.rows.truncate(self.max_rows);
    }
}

impl RowSample {
    /// Converts the sample to a shard with the given features, in which all rows are training rows.
    pub fn to_shard(&self, schema: &EncodedSchema) -> EncodedShard {
        let column = |column_index: usize| {
            let values = self.rows.iter().map(|row| row.values.get(column_index).map_or(&[][..], Vec::as_slice));
            let scalar_bits = values.clone().map(|bits| bits.first().copied().unwrap_or(u64::MAX));
            match schema.features[column_index].kind {
                FeatureKind::Numeric { .. } => EncodedColumn::F64(scalar_bits.map(f64::from_bits).collect()),
                FeatureKind::Categorical { .. } => EncodedColumn::Code(scalar_bits.map(|code| code as u32).collect()),
                FeatureKind::Sparse { .. } | FeatureKind::BagOfWords { .. } => {
                    let (mut offsets, mut entries) = (vec![0], Vec::new());
                    for bits in values {
                        entries.extend(
                            bits.iter().map(|entry_bits| ((entry_bits >> 32) as u32, f32::from_bits(*entry_bits as u32))),
                        );
                        offsets.push(entries.len() as u32);
                    }
                    EncodedColumn::sparse(offsets, entries)
                }
            }
        };
        let rows = self.rows.len();
        let has_offsets = self.rows.iter().any(|row| row.offset != 0);
        EncodedShard {
            rows,
            bounds: [0, rows, rows, rows],
            columns: (0..schema.features.len()).map(column).collect(),
            offset: has_offsets.then(|| self.rows.iter().map(|row| f64::from_bits(row.offset)).collect()),
            ..EncodedShard::default()
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SamplePass {
    // The JSON keys `segment` (data split) and `most` (sample size) are kept for compatibility.
    #[serde(rename = "segment")]
    data_split: DataSplit,
    seed: u64,
    #[serde(rename = "most")]
    max_rows: usize,
}

impl SinglePass for SamplePass {
    type Partial = RowSample;
    type Output = RowSample;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<RowSample> {
        let (sampling_keys, features) = shard.columns.split_last()?;
        let stream = RandomStream::new(self.seed, "sample of rows", 0, 0);
        let prioritize = |row: usize| (stream.bits(u128::from(sampling_keys.number(row).unwrap_or_default() as u64)), row);
        let mut priorities: Vec<(u64, usize)> = shard.range(self.data_split).map(prioritize).collect();
        priorities.sort_unstable();
        let to_sampled_row = |(priority, row): (u64, usize)| {
            let value = |column: &EncodedColumn| match (column, column.number(row)) {
                (_, Some(number)) => vec![number.to_bits()],
                (EncodedColumn::Code(codes), _) => vec![u64::from(codes[row])],
                _ => column
                    .entries(row)
                    .into_iter()
                    .map(|(feature_index, value)| u64::from(feature_index) << 32 | u64::from(value.to_bits()))
                    .collect(),
            };
            let offset = shard.offset.as_ref().map_or(0, |offsets| offsets[row].to_bits());
            SampledRow { priority, offset, values: features.iter().map(value).collect() }
        };
        Some(RowSample {
            max_rows: self.max_rows,
            rows: priorities.into_iter().take(self.max_rows).map(to_sampled_row).collect(),
        })
    }

    fn finalize(&self, total: Option<RowSample>) -> Result<RowSample, LearnError> {
        Ok(total.unwrap_or_default())
    }
}

/// Validates the parameters and builds the `sample` pass.
///
/// The parameters are `segment` (the data split), `seed` and `most` (the sample size). The last column holds each row's
/// sampling key, an integer from which its priority is derived.
///
/// # Errors
/// Returns an error if a parameter is invalid.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(parse_params::<SamplePass>(spec)?))))
}
