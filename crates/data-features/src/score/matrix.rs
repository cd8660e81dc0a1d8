//! Export of the feature matrix as Arrow columns, together with each row's key and role columns.
//!
//! Numeric features have their final value, `(x - shift) * scale`. Categorical features are category names, and sparse
//! features are lists of entries. Missing values and categories without a one-hot index are null.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Float32Array, Float64Array, ListArray, RecordBatch, StringArray, StringBuilder, StructArray, UInt32Array,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedFeature, EncodedShard, FeatureKind};
use sheaf_learn_core::sparse_entry::SparseEntry;

use crate::encoding::prepared::PreparedShard;
use crate::encoding::{CompiledEncoding, EncodingSpec};
use crate::features::FitError;
use crate::features::column_types::cast_to;
use crate::fitted::fitted_pipeline::FeaturePipeline;
use crate::score::{check_unique_names, output_column_index};
use crate::split::SplitRule;

/// Name of the column that holds each row's data split (train, validation or test). `segment` is the name that users
/// see for a data split, and is kept for compatibility.
pub(crate) const SPLIT_COLUMN: &str = "segment";
/// Split name of the rows that fall in the gap between two splits.
const GAP: &str = "gap";

/// Specification of the feature matrix, which is serialized and sent to workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureMatrixSpec {
    /// The fitted feature pipeline.
    pub pipeline: FeaturePipeline,
    /// Prepared columns that are copied unchanged before the features, such as the key, target and weight.
    #[serde(rename = "carried")]
    pub passthrough_columns: Vec<String>,
    /// The rule that assigns rows to splits. If `None`, no split column is written.
    pub split: Option<SplitRule>,
}

impl FeatureMatrixSpec {
    /// Returns the prepared columns that are read, sorted by name.
    pub fn inputs(&self) -> Vec<String> {
        let mut columns = EncodingSpec::scoring(&self.pipeline).inputs();
        columns.extend(self.passthrough_columns.iter().cloned());
        columns.extend(self.split.as_ref().and_then(SplitRule::input_column).map(str::to_owned));
        columns.extend(self.split.as_ref().and_then(SplitRule::fold_column).map(str::to_owned));
        columns.sort();
        columns.dedup();
        columns
    }

    /// Compiles the specification for shards with the schema `prepared`.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledMatrix, FitError> {
        // The split is needed because cross-fitted steps encode training rows differently.
        let split = self.split.clone().unwrap_or(SplitRule::None);
        let encoding = EncodingSpec { split, ..EncodingSpec::scoring(&self.pipeline) }.compile(Arc::clone(&prepared), session)?;
        let (mut fields, mut passthrough_indices) = (Vec::new(), Vec::new());
        for name in &self.passthrough_columns {
            let index = output_column_index(&prepared, name)?;
            if !passthrough_indices.contains(&index) {
                passthrough_indices.push(index);
                fields.push(prepared.field(index).clone());
            }
        }
        fields.extend(encoding.schema().features.iter().map(feature_field));
        fields.extend(self.split.as_ref().map(|_| Field::new(SPLIT_COLUMN, DataType::Utf8, false)));
        if fields.is_empty() {
            return Err(FitError::Data(
                "no feature is left after the feature steps: keep a numeric column, or encode strings with `one_hot`".into(),
            ));
        }
        check_unique_names(&fields)?;
        let split_column = match self.split.as_ref().and_then(SplitRule::input_column) {
            Some(name) => Some((output_column_index(&prepared, name)?, name.to_owned())),
            None => None,
        };
        Ok(CompiledMatrix {
            encoding,
            passthrough_indices,
            split: self.split.clone(),
            split_column,
            schema: Arc::new(Schema::new(fields)),
        })
    }
}

/// A compiled [`FeatureMatrixSpec`], which can be shared between threads.
pub struct CompiledMatrix {
    encoding: CompiledEncoding,
    passthrough_indices: Vec<usize>,
    split: Option<SplitRule>,
    /// The index and name of the prepared column that the split rule reads, if any.
    split_column: Option<(usize, String)>,
    schema: SchemaRef,
}

impl CompiledMatrix {
    /// Returns the output schema: the copied columns, the features, and the split column.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Computes the feature matrix of a shard, preserving its row order.
    pub fn transform(&self, shard: &PreparedShard) -> Result<RecordBatch, FitError> {
        let encoded = self.encoding.encode_in_order(shard)?;
        let mut columns: Vec<ArrayRef> =
            self.passthrough_indices.iter().map(|index| Arc::clone(shard.batch.column(*index))).collect();
        let features = &self.encoding.schema().features;
        for (feature, column) in features.iter().zip(&encoded.columns) {
            columns.push(feature_array(feature, column, &encoded)?);
        }
        if let Some(split) = &self.split {
            columns.push(self.split_names(split, shard)?);
        }
        let arrow_error = |source| FitError::Arrow { operation: format!("write features of shard {}", shard.index), source };
        RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(arrow_error)
    }

    /// Returns the name of each row's data split.
    fn split_names(&self, split: &SplitRule, shard: &PreparedShard) -> Result<ArrayRef, FitError> {
        let split_values = match &self.split_column {
            Some((index, name)) => {
                let column = shard.batch.column(*index);
                Some(split.input_type().map_or_else(|| Ok(Arc::clone(column)), |ty| cast_to(name, column, ty))?)
            }
            None => None,
        };
        let assignment = split.assign(shard.batch.num_rows(), &shard.row_ids, split_values.as_ref())?;
        let is_excluded = |row: usize| assignment.excluded.get(row).copied().unwrap_or(false);
        let name = |(row, data_split): (usize, &DataSplit)| Some(if is_excluded(row) { GAP } else { data_split.name() });
        Ok(Arc::new(assignment.splits.iter().enumerate().map(name).collect::<StringArray>()))
    }
}

fn feature_field(feature: &EncodedFeature) -> Field {
    let data_type = match &feature.kind {
        FeatureKind::Numeric { .. } => DataType::Float64,
        FeatureKind::Categorical { .. } => DataType::Utf8,
        FeatureKind::Sparse { .. } => {
            DataType::List(Arc::new(Field::new("item", DataType::Struct(hashed_entry_fields()), false)))
        }
        FeatureKind::BagOfWords { .. } => {
            DataType::List(Arc::new(Field::new("item", DataType::Struct(word_entry_fields()), false)))
        }
    };
    Field::new(&feature.name, data_type, !feature.kind.is_sparse())
}

/// Returns the fields of one entry of a hashed feature. `slot` is the feature index; the name is kept for
/// compatibility.
fn hashed_entry_fields() -> Fields {
    Fields::from(vec![Field::new("slot", DataType::UInt32, false), Field::new("value", DataType::Float32, false)])
}

/// Returns the fields of one entry of a bag-of-words feature.
fn word_entry_fields() -> Fields {
    Fields::from(vec![Field::new("word", DataType::Utf8, false), Field::new("value", DataType::Float32, false)])
}

/// Converts an encoded feature column to its exported Arrow array.
fn feature_array(feature: &EncodedFeature, column: &EncodedColumn, shard: &EncodedShard) -> Result<ArrayRef, FitError> {
    match (&feature.kind, column) {
        (FeatureKind::Numeric { shift, scale }, EncodedColumn::F32(_) | EncodedColumn::F64(_)) => {
            let number = |row| column.number(row).filter(|x| !x.is_nan()).map(|x| (x - shift) * scale);
            Ok(Arc::new((0..shard.rows).map(number).collect::<Float64Array>()))
        }
        (FeatureKind::Categorical { names }, EncodedColumn::Code(codes)) => {
            let mut builder = StringBuilder::new();
            let names = &names[..feature.kind.null_code().unwrap_or(names.len())];
            codes.iter().for_each(|code| builder.append_option(names.get(*code as usize)));
            Ok(Arc::new(builder.finish()))
        }
        (kind, EncodedColumn::Sparse { offsets, entries }) if kind.is_sparse() => sparse_array(kind, offsets, entries),
        (kind, EncodedColumn::Packed { offsets, entries }) if kind.is_sparse() => sparse_array(kind, offsets, entries),
        _ => Err(FitError::Data(format!("the encoding of feature `{}` does not match its schema", feature.name))),
    }
}

/// Converts sparse rows in CSR form to a list array of entries.
fn sparse_array(kind: &FeatureKind, offsets: &[u32], entries: &[impl SparseEntry]) -> Result<ArrayRef, FitError> {
    let arrow_error = |source| FitError::Arrow { operation: "write sparse features".into(), source };
    // The rows may be a slice of a larger shared buffer.
    let row_entries = &entries[offsets.first().map_or(0, |start| *start as usize)..offsets.last().map_or(0, |end| *end as usize)];
    let (keys, fields): (ArrayRef, Fields) = match kind {
        FeatureKind::BagOfWords { names } => {
            let words = row_entries.iter().map(|entry| names.get(entry.feature_index()).map_or("", String::as_str));
            (Arc::new(StringArray::from_iter_values(words)), word_entry_fields())
        }
        _ => (
            Arc::new(UInt32Array::from_iter_values(row_entries.iter().map(|entry| entry.feature_index() as u32))),
            hashed_entry_fields(),
        ),
    };
    let values: ArrayRef = Arc::new(Float32Array::from_iter_values(row_entries.iter().map(|entry| entry.value() as f32)));
    let items = StructArray::try_new(fields.clone(), vec![keys, values], None).map_err(arrow_error)?;
    let lengths = offsets.windows(2).map(|pair| (pair[1] - pair[0]) as usize);
    let item = Arc::new(Field::new("item", DataType::Struct(fields), false));
    let list = ListArray::try_new(item, OffsetBuffer::from_lengths(lengths), Arc::new(items), None).map_err(arrow_error)?;
    Ok(Arc::new(list))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{Array, AsArray};
    use arrow::datatypes::{Float64Type, Int64Type};
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
    use sheaf_learn_core::shard::EncodedSchema;
    use sheaf_sql_planner::session::create_session;

    use super::*;

    /// Returns a matrix with one numeric feature, an ID column and a random split.
    fn matrix() -> FeatureMatrixSpec {
        let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
        let pipeline = FeaturePipeline {
            identifiers: Vec::new(),
            raw_targets: None,
            steps: Vec::new(),
            schema: EncodedSchema { features: vec![EncodedFeature { name: "x".into(), kind }], classes: Vec::new() },
            target: None,
            inputs: vec![("x".into(), "float64".into())],
            offset: None,
        };
        FeatureMatrixSpec {
            pipeline,
            passthrough_columns: vec!["id".into()],
            split: Some(SplitRule::Random {
                seed: 1,
                test: 0.5,
                validation: 0.0,
                group_column: None,
                folds: 0,
                groups: Vec::new(),
            }),
        }
    }

    #[test]
    fn matrix_preserves_row_order() {
        let schema =
            Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, true), Field::new("x", DataType::Float64, true)]));
        let ids: ArrayRef = Arc::new((0..100).map(Some).collect::<arrow::array::Int64Array>());
        let numbers: ArrayRef = Arc::new((0..100).map(|i| (i % 10 != 0).then_some(f64::from(i))).collect::<Float64Array>());
        let batch = RecordBatch::try_new(Arc::clone(&schema), vec![ids, numbers]).unwrap();
        // Spread the row IDs over the high bits, as a hash would.
        let row_ids = (0..100u128).map(|i| i << 120 | i << 60).collect();
        let session = create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), 0);
        let compiled = matrix().compile(schema, &session).unwrap();
        let output = compiled.transform(&PreparedShard { index: 0, batch, row_ids }).unwrap();
        let names: Vec<_> = output.schema().fields().iter().map(|f| f.name().clone()).collect();
        assert_eq!(names, ["id", "x", "segment"]);
        assert!(output.column(0).as_primitive::<Int64Type>().values().iter().copied().eq(0..100));
        let x = output.column(1).as_primitive::<Float64Type>();
        assert!((0..100).all(|i| x.is_null(i) == (i % 10 == 0) && (x.is_null(i) || x.value(i) == i as f64)));
        let split_names: Vec<_> = output.column(2).as_string::<i32>().iter().flatten().collect();
        assert!(split_names.contains(&"train") && split_names.contains(&"test") && split_names.len() == 100);
        assert_eq!(matrix().inputs(), ["id", "x"]);
    }

    #[test]
    fn hashed_features_are_exported_as_entry_lists() {
        let feature = EncodedFeature { name: "h".into(), kind: FeatureKind::Sparse { width: 8 } };
        let array = sparse_array(&feature.kind, &[0, 2, 2, 3], &[(1, 1.0), (7, -1.0), (3, 2.0)]).unwrap();
        let lists = array.as_list::<i32>();
        assert_eq!((lists.value_length(0), lists.value_length(1), lists.value_length(2)), (2, 0, 1));
        assert_eq!(array.data_type(), feature_field(&feature).data_type());
    }
}
