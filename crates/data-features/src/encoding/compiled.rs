//! Shard encoding: an [`EncodingSpec`] compiled for the batches of one prepared dataset.
//!
//! Encoding casts the inputs to their planned types, runs the feature steps, groups the rows by data split, and
//! converts the Arrow arrays to plain vectors.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Decimal128Type, FieldRef, SchemaRef};
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use sheaf_data_formats::columns::batches::as_string_dictionary;
use sheaf_data_shards::ranking_groups;
use sheaf_errors::suggest::suggest_name;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedSchema, EncodedShard, ShardRowLayout};
use sheaf_learn_statistics::profile::{abbreviate, needs_abbreviation};
use sheaf_numeric::hash::{ValueHasher, time_id};

use crate::encoding::auxiliary::CompiledAuxiliaryColumn;
use crate::encoding::numeric_column::encode_numeric;
use crate::encoding::prepared::PreparedShard;
use crate::encoding::row_fingerprints::SketchLookup;
use crate::encoding::row_labels::describe_row;
use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowIds, RowPredicate};
use crate::features::batch::{BatchRows, ColumnValues, ColumnsByName, TrainingRows, category_column, plain_column};
use crate::features::canonical_string::for_each_string;
use crate::features::column_types::{cast_to, missing_mask, to_f64, type_name};
use crate::features::distinct::{distinct_keys, distinct_strings};
use crate::features::expression::{self, CompiledExpression};
use crate::features::run::{self, CompiledOp};
use crate::features::{FeatureType, FitError};
use crate::roles::ranking_checks::{check_groups_not_split, group_numbers};
use crate::roles::target::transform_value;
use crate::split::{SplitAssignment, SplitPermutation, group_by_split};

/// A compiled [`EncodingSpec`], which can be shared between threads.
pub struct CompiledEncoding {
    pub(super) spec: EncodingSpec,
    schema: EncodedSchema,
    prepared: SchemaRef,
    /// The input columns of the feature steps.
    step_inputs: Vec<ColumnReader>,
    ops: Vec<CompiledOp>,
    target: Option<ColumnReader>,
    event: Option<ColumnReader>,
    weight: Option<ColumnReader>,
    offset: Option<ColumnReader>,
    query: Option<ColumnReader>,
    split: Option<ColumnReader>,
    fold_column: Option<ColumnReader>,
    /// The group column by which target encoders assign their folds.
    group: Option<ColumnReader>,
    /// The columns whose hash replaces the row ID. Rows with a null in one of them are left out.
    id_columns: Vec<ColumnReader>,
    /// The lookups of [`EncodingSpec::excluded_rows`].
    excluded_rows: Vec<SketchLookup>,
    /// The compiled predicates, keyed by their SQL text.
    predicates: BTreeMap<String, CompiledPredicate>,
    /// For each output, its compiled form if it is an auxiliary column.
    auxiliary: Vec<Option<CompiledAuxiliaryColumn>>,
    /// The cached result of `EncodingSpec::reads_row_ids`, because computing it clones every vocabulary.
    reads_row_ids: bool,
}

/// Reads one prepared column from batches, converting it to a given type.
pub(crate) struct ColumnReader {
    index: usize,
    name: String,
    pub ty: FeatureType,
}

/// A compiled row-wise predicate over prepared columns.
struct CompiledPredicate {
    inputs: Vec<ColumnReader>,
    compiled: CompiledExpression,
}

impl CompiledEncoding {
    pub(super) fn new(
        spec: &EncodingSpec,
        prepared: SchemaRef,
        session: &dyn Deref<Target = SessionContext>,
    ) -> Result<CompiledEncoding, FitError> {
        let (ops, inputs) = spec.required_ops();
        let types: BTreeMap<&String, FeatureType> = spec.columns.iter().map(|(name, ty)| (name, *ty)).collect();
        let positions = sheaf_data_formats::types::index_by_name(&prepared);
        let step_input_reader = |name: &String| match types.get(name) {
            Some(ty) => column_reader_at(&prepared, positions.get(name.as_str()).copied(), name, Some(*ty)),
            None => Err(FitError::Data(format!(
                "the pipeline reads `{name}` but does not list it as an input; it is corrupt or was modified"
            ))),
        };
        let step_inputs = inputs.iter().map(step_input_reader).collect::<Result<_, _>>()?;
        let role_reader = |name: Option<&str>, ty: Option<FeatureType>| name.map(|n| column_reader(&prepared, n, ty)).transpose();
        let target = spec.target.as_ref();
        let ids = match &spec.row_ids {
            RowIds::OfColumns(columns) => columns.iter().map(|c| column_reader(&prepared, c, None)).collect::<Result<_, _>>()?,
            _ => Vec::new(),
        };
        let auxiliary = |output: &EncodedOutput| match &output.source {
            OutputSource::Auxiliary(auxiliary) => auxiliary.compile(&prepared, session).map(Some),
            _ => Ok(None),
        };
        let excluded_rows = spec.excluded_rows.iter().map(|sketch| SketchLookup::compile(sketch, &prepared));
        Ok(CompiledEncoding {
            auxiliary: spec.outputs.iter().map(auxiliary).collect::<Result<_, _>>()?,
            schema: spec.schema(),
            step_inputs,
            group: role_reader(spec.fold_group_column(&ops), None)?,
            ops: run::compile(ops, session)?,
            target: role_reader(target.map(|t| t.column.as_str()), target.map(|t| t.data_type))?,
            event: role_reader(target.and_then(|t| t.event_column()), None)?,
            weight: role_reader(spec.weight.as_deref(), None)?,
            offset: role_reader(spec.offset.as_deref(), None)?,
            query: role_reader(spec.query_id_column.as_deref(), None)?,
            split: role_reader(spec.split.input_column(), spec.split.input_type())?,
            fold_column: role_reader(spec.split.fold_column(), None)?,
            id_columns: ids,
            excluded_rows: excluded_rows.collect::<Result<_, _>>()?,
            predicates: compile_predicates(spec, &prepared, session)?,
            reads_row_ids: spec.reads_row_ids(),
            spec: spec.clone(),
            prepared,
        })
    }

    /// Returns the schema of the encoded shards.
    pub fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    /// Returns, for each column, the number of rows so far with a category that was not seen in training.
    pub fn unknown_categories(&self) -> BTreeMap<String, u64> {
        let lookups = self.ops.iter().filter_map(|op| match op {
            CompiledOp::OneHot(lookup) => Some(lookup.unknown_count()),
            _ => None,
        });
        lookups.filter(|(_, n)| *n > 0).map(|(c, n)| (c.to_string(), n)).collect()
    }

    /// Rounds a number of rows down to whole batches of the Python steps, so that slices of a shard make the same
    /// requests as the whole shard. A step with larger batches than `rows` is ignored.
    pub(crate) fn align_batch_rows(&self, rows: usize) -> usize {
        let sizes = self.ops.iter().filter_map(|op| match op {
            CompiledOp::Python(transform) if transform.batch_rows <= rows => Some(transform.batch_rows),
            _ => None,
        });
        rows - rows % sizes.max().unwrap_or(1)
    }

    /// Encodes one shard. Rows are grouped by split and retain their order within each split.
    pub fn encode(&self, shard: &PreparedShard) -> Result<EncodedShard, FitError> {
        let (all_folds, layout) = self.encode_all_folds(shard)?;
        all_folds
            .into_fold_window(&layout, self.spec.held_out_fold)
            .ok_or_else(|| FitError::Data("the held-out fold does not exist".into()))
    }

    /// Encodes one shard with all of its folds, so that it can be cached once for cross-validation. The returned layout
    /// gives the row range of each fold.
    pub fn encode_all_folds(&self, shard: &PreparedShard) -> Result<(EncodedShard, ShardRowLayout), FitError> {
        self.encode_permuted(shard, group_by_split)
    }

    /// Returns the position in the prepared shard of each row that [`Self::encode`] returns.
    pub fn trace_rows(&self, shard: &PreparedShard) -> Result<Vec<usize>, FitError> {
        let mut positions: Vec<usize> = match self.row_mask(&shard.batch)? {
            Some(mask) => mask.values().set_indices().collect(),
            None => (0..shard.batch.num_rows()).collect(),
        };
        let (_, layout) = self.encode_permuted(shard, |assignment| {
            let permutation = group_by_split(assignment);
            positions = permutation.apply(std::mem::take(&mut positions));
            permutation
        })?;
        Ok(layout.fold_window(self.spec.held_out_fold).map_or_else(Vec::new, |(rows, _)| positions[rows].to_vec()))
    }

    /// Encodes one shard in its original row order, ignoring the splits.
    pub(crate) fn encode_in_order(&self, shard: &PreparedShard) -> Result<EncodedShard, FitError> {
        self.encode_permuted(shard, SplitPermutation::identity).map(|(encoded, _)| encoded)
    }

    /// Filters and encodes a shard, in the row order that `permute` derives from the split assignment.
    pub(super) fn encode_permuted(
        &self,
        shard: &PreparedShard,
        permute: impl FnOnce(&SplitAssignment) -> SplitPermutation,
    ) -> Result<(EncodedShard, ShardRowLayout), FitError> {
        if self.reads_row_ids && shard.batch.num_rows() != shard.row_ids.len() {
            let (rows, ids) = (shard.batch.num_rows(), shard.row_ids.len());
            return Err(FitError::Data(format!("shard {}: {rows} rows but {ids} row ids", shard.index)));
        }
        if shard.batch.schema_ref() != &self.prepared {
            self.check_schema(&shard.batch)?;
        }
        match self.row_mask(&shard.batch)? {
            None => self.encode_rows(shard.index, &shard.batch, &shard.row_ids, permute),
            Some(mask) => {
                let arrow_error = |source| FitError::Arrow { operation: format!("filter shard {}", shard.index), source };
                let batch = filter_record_batch(&shard.batch, &mask).map_err(arrow_error)?;
                let ids = shard.row_ids.iter().zip(mask.values()).filter(|(_, k)| *k).map(|(id, _)| *id);
                self.encode_rows(shard.index, &batch, &ids.collect::<Vec<_>>(), permute)
            }
        }
    }

    /// Checks that the batch has the column names and types that the encoding was compiled for. Metadata may differ,
    /// and strings may be dictionaries.
    fn check_schema(&self, batch: &RecordBatch) -> Result<(), FitError> {
        let is_same_field = |((a, b), column): ((&FieldRef, &FieldRef), &ArrayRef)| {
            let is_dictionary = *a.data_type() == DataType::Utf8 && as_string_dictionary(column).is_some();
            a.name() == b.name() && (a.data_type() == b.data_type() || is_dictionary)
        };
        let (expected, actual) = (self.prepared.fields(), batch.schema_ref().fields());
        if expected.len() == actual.len() && expected.iter().zip(actual.iter()).zip(batch.columns()).all(is_same_field) {
            return Ok(());
        }
        Err(FitError::Data("the batch schema differs from the one that the encoding was compiled for".into()))
    }

    /// Returns the mask of the rows that pass the filter, have no null ID column and are not excluded, or `None` if no rows are filtered.
    fn row_mask(&self, batch: &RecordBatch) -> Result<Option<BooleanArray>, FitError> {
        let mut mask = match &self.spec.filter {
            Some(filter) => Some(self.evaluate_predicate(filter, batch)?),
            None => None,
        };
        for reader in &self.id_columns {
            let null_mask = missing_mask(&reader.read(batch)?, reader.ty);
            let current_mask = mask.take().unwrap_or_else(|| BooleanArray::from(vec![true; batch.num_rows()]));
            mask = Some(current_mask.values().iter().zip(null_mask.values().iter()).map(|(k, n)| Some(k && !n)).collect());
        }
        for lookup in &self.excluded_rows {
            let answers = lookup.look_up(batch)?;
            let is_kept = |row: usize| answers[row] == Some(false) && mask.as_ref().is_none_or(|mask| mask.value(row));
            mask = Some((0..answers.len()).map(|row| Some(is_kept(row))).collect());
        }
        Ok(mask)
    }

    /// Evaluates a predicate, treating null as false.
    fn evaluate_predicate(&self, sql: &str, batch: &RecordBatch) -> Result<BooleanArray, FitError> {
        let Some(condition) = self.predicates.get(sql) else {
            return Err(FitError::Data(format!("predicate `{sql}` was not compiled")));
        };
        let arrays = condition.inputs.iter().map(|r| r.read(batch)).collect::<Result<_, _>>()?;
        let values = condition.compiled.evaluate(arrays, batch.num_rows())?;
        Ok(values.as_boolean().iter().map(|v| Some(v == Some(true))).collect())
    }

    /// Encodes the already filtered rows of shard `index`.
    fn encode_rows(
        &self,
        index: u32,
        batch: &RecordBatch,
        row_ids: &[u128],
        permute: impl FnOnce(&SplitAssignment) -> SplitPermutation,
    ) -> Result<(EncodedShard, ShardRowLayout), FitError> {
        let rows = batch.num_rows();
        // The inputs are sorted by name, so collecting them builds the map without a search for each.
        let read_input =
            |reader: &ColumnReader| Ok((reader.name.clone(), ColumnValues::Plain(reader.read_categories(batch)?, reader.ty)));
        let mut columns = self.step_inputs.iter().map(read_input).collect::<Result<ColumnsByName, FitError>>()?;
        // Assign splits and folds before running the steps, because target encoders treat training rows differently.
        let read_split = if self.spec.split.column().is_some() { ColumnReader::read_categories } else { ColumnReader::read };
        let split_values = self.split.as_ref().map(|r| read_split(r, batch)).transpose()?;
        let assignment = self.spec.split.assign(rows, row_ids, split_values.as_ref())?;
        let groups = self.fold_column.as_ref().map(|r| r.read(batch)).transpose()?;
        let assignment = self.spec.split.with_folds(assignment, row_ids, groups.as_ref())?;
        // In a split by time, row IDs encode the timestamp, so that target encoders use only earlier rows.
        let times = self.spec.split.time_ids(split_values.as_ref())?;
        let (original_ids, row_ids) = (row_ids, times.as_deref().unwrap_or(row_ids));
        let is_training_row = |row: usize| {
            let held_out = assignment.folds.get(row).is_some_and(|fold| Some(*fold) == self.spec.held_out_fold);
            let is_excluded = assignment.excluded.get(row).copied().unwrap_or(false);
            assignment.splits[row] == DataSplit::Train && !held_out && !is_excluded
        };
        let group_ids = self.group.as_ref().map(|permute| permute.value_hashes(batch)).transpose()?;
        let fold_ids = group_ids.as_deref().unwrap_or(row_ids);
        run::run(
            &self.ops,
            &mut columns,
            &BatchRows {
                count: rows,
                training: TrainingRows { ids: fold_ids, is_training: &is_training_row },
                describe_row: &|row| describe_row(batch, &self.spec.label_columns, row),
            },
        )?;
        let query_numbers =
            self.query.as_ref().map(|query| query.ranking_group_numbers(batch, &assignment.splits)).transpose()?;
        let permutation = permute(&assignment);
        let outputs = self.spec.outputs.iter().zip(&self.auxiliary).map(|(output, auxiliary)| match auxiliary {
            Some(auxiliary) => auxiliary.encode(batch, original_ids, &permutation),
            None => self.encode_output(output, &columns, batch, &permutation),
        });
        let shard = EncodedShard {
            index,
            rows: permutation.layout.stored_rows(),
            bounds: [0; 4],
            columns: outputs.collect::<Result<_, _>>()?,
            target: self.read_target(batch)?.map(|v| permutation.apply(v).into()),
            weight: self.read_role("weight", &self.weight, batch)?.map(|v| permutation.apply(v).into()),
            offset: self.read_role("offset", &self.offset, batch)?.map(|v| permutation.apply(v).into()),
            query: query_numbers.map(|v| permutation.apply(v).into()),
            row_ids: self.read_ids(batch, row_ids, fold_ids)?.map(|v| permutation.apply(v).into()),
        };
        Ok((shard, permutation.layout))
    }

    /// Encodes one output that is not an auxiliary column. `columns` holds the results of the feature steps.
    fn encode_output(
        &self,
        output: &EncodedOutput,
        columns: &ColumnsByName,
        batch: &RecordBatch,
        permutation: &SplitPermutation,
    ) -> Result<EncodedColumn, FitError> {
        let encode_number = |name: &str| plain_column(columns, name).map(|(array, ty)| encode_numeric(&array, ty, permutation));
        match &output.source {
            OutputSource::Number(name) => encode_number(name),
            OutputSource::Auxiliary(_) => Err(FitError::Data(format!("`{}` was not compiled", output.name))),
            OutputSource::Feature => match columns.get(&output.name) {
                Some(ColumnValues::OneHot(codes)) => Ok(EncodedColumn::Code(permutation.gather_slice(codes).into())),
                Some(ColumnValues::Sparse(offsets, entries)) => {
                    let (offsets, entries) = permutation.apply_sparse(offsets, entries);
                    Ok(EncodedColumn::sparse(offsets, entries))
                }
                _ => encode_number(&output.name),
            },
            OutputSource::Key(name) => {
                let (codes, values) = category_column(columns, name).and_then(|(array, ty)| distinct_keys(&array, ty))?;
                Ok(EncodedColumn::Bytes { codes: permutation.apply(codes).into(), values: values.into() })
            }
            OutputSource::Text(name) | OutputSource::AbbreviatedText(name) => {
                let (array, ty) = category_column(columns, name)?;
                let (codes, mut values) = distinct_strings(&array, ty)?;
                if matches!(&output.source, OutputSource::AbbreviatedText(_)) {
                    values
                        .iter_mut()
                        .filter(|value| needs_abbreviation(value))
                        .for_each(|value| *value = abbreviate(value).into());
                }
                Ok(EncodedColumn::Bytes { codes: permutation.apply(codes).into(), values: values.into() })
            }
            OutputSource::Flag { test, filter } => {
                let mut flags = match test {
                    RowPredicate::Sql(condition) => self
                        .evaluate_predicate(condition, batch)?
                        .values()
                        .iter()
                        .map(|is_true| f32::from(u8::from(is_true)))
                        .collect(),
                    _ => evaluate_test(test, columns, batch.num_rows())?,
                };
                if let Some(filter) = filter {
                    let matches_filter = self.evaluate_predicate(filter, batch)?;
                    flags
                        .iter_mut()
                        .zip(matches_filter.values().iter())
                        .for_each(|(f, matches_filter)| *f = if matches_filter { *f } else { 0.0 });
                }
                Ok(EncodedColumn::F32(permutation.apply(flags).into()))
            }
        }
    }

    /// Reads the target as numbers, with the target transform applied.
    fn read_target(&self, batch: &RecordBatch) -> Result<Option<Vec<f64>>, FitError> {
        let (Some(spec), Some(reader)) = (&self.spec.target, &self.target) else { return Ok(None) };
        let mut values = spec.encode(&reader.read(batch)?)?;
        spec.apply_censoring(&mut values, self.read_role("event", &self.event, batch)?.as_deref())?;
        let Some(transform) = self.spec.target_transform else { return Ok(Some(values)) };
        let transformed = values.into_iter().map(|value| transform_value(&spec.column, transform, value));
        transformed.collect::<Result<_, _>>().map(Some)
    }

    /// Reads the weight or offset column. A null is an error.
    fn read_role(&self, role: &str, reader: &Option<ColumnReader>, batch: &RecordBatch) -> Result<Option<Vec<f64>>, FitError> {
        let Some(reader) = reader else { return Ok(None) };
        let values = to_f64(&reader.read(batch)?, reader.ty);
        match values.iter().filter(|v| v.is_nan()).count() {
            0 => Ok(Some(values)),
            nulls => Err(null_role_error(role, &reader.name, nulls as u64, values.len() as u64)),
        }
    }

    /// Returns the row IDs that the specification asks for, if any.
    fn read_ids(&self, batch: &RecordBatch, row_ids: &[u128], group_ids: &[u128]) -> Result<Option<Vec<u128>>, FitError> {
        match &self.spec.row_ids {
            RowIds::Omitted => Ok(None),
            RowIds::OfRows => Ok(Some(row_ids.to_vec())),
            RowIds::OfGroups(_) => Ok(Some(group_ids.to_vec())),
            RowIds::OfPeriods(starts) => {
                Ok(Some(row_ids.iter().map(|time| starts.partition_point(|start| time_id(*start) <= *time) as u128).collect()))
            }
            RowIds::OfColumns(_) => {
                let mut hashers = vec![ValueHasher::new(); batch.num_rows()];
                for reader in &self.id_columns {
                    hash_column(&reader.read(batch)?, reader.ty, &mut hashers);
                }
                Ok(Some(hashers.iter_mut().map(ValueHasher::finish).collect()))
            }
        }
    }
}

impl ColumnReader {
    pub(crate) fn read(&self, batch: &RecordBatch) -> Result<ArrayRef, FitError> {
        cast_to(&self.name, batch.column(self.index), self.ty)
    }

    /// Like [`Self::read`], but keeps a dictionary of strings.
    pub(super) fn read_categories(&self, batch: &RecordBatch) -> Result<ArrayRef, FitError> {
        let column = batch.column(self.index);
        if self.ty == FeatureType::Text && as_string_dictionary(column).is_some() {
            Ok(Arc::clone(column))
        } else {
            self.read(batch)
        }
    }

    /// Returns the hash of each row's value.
    fn value_hashes(&self, batch: &RecordBatch) -> Result<Vec<u128>, FitError> {
        ranking_groups::group_ids(&self.read(batch)?).map_err(|e| FitError::Data(e.to_string()))
    }

    /// Returns the number of each row's ranking group. Fails if a group has rows in several splits.
    fn ranking_group_numbers(&self, batch: &RecordBatch, splits: &[DataSplit]) -> Result<Vec<u32>, FitError> {
        let column = self.read(batch)?;
        let numbers = group_numbers(&ranking_groups::group_ids(&column).map_err(|e| FitError::Data(e.to_string()))?);
        check_groups_not_split(&self.name, &column, &numbers, splits)?;
        Ok(numbers)
    }
}

/// Returns a reader for the column `name`, which converts it to `ty` if given. Fails if the column is missing or
/// incompatible.
pub(crate) fn column_reader(prepared: &SchemaRef, name: &str, ty: Option<FeatureType>) -> Result<ColumnReader, FitError> {
    column_reader_at(prepared, prepared.column_with_name(name).map(|(index, _)| index), name, ty)
}

/// Like [`column_reader`], for a caller that has already looked up the position of the column.
fn column_reader_at(
    prepared: &SchemaRef,
    position: Option<usize>,
    name: &str,
    ty: Option<FeatureType>,
) -> Result<ColumnReader, FitError> {
    let Some((index, field)) = position.map(|index| (index, prepared.field(index))) else {
        let names = prepared.fields().iter().map(|f| f.name().as_str());
        let hint = suggest_name(name, names, "available columns:");
        return Err(FitError::Data(format!("column `{name}` not found; {hint}")));
    };
    let actual = FeatureType::from_arrow(field.data_type());
    match (actual, ty) {
        (Some(actual), None) => Ok(ColumnReader { index, name: name.to_string(), ty: actual }),
        (Some(actual), Some(ty)) if ty.accepts(actual) => Ok(ColumnReader { index, name: name.to_string(), ty }),
        (_, ty) => {
            let actual_type = type_name(field.data_type());
            let expected_type = ty.map_or("a plain column".to_string(), FeatureType::name);
            Err(FitError::Data(format!("column `{name}` is {actual_type}, but {expected_type} is needed; cast it in `prepare`")))
        }
    }
}

/// Compiles each SQL predicate of the specification.
fn compile_predicates(
    spec: &EncodingSpec,
    prepared: &SchemaRef,
    session: &dyn Deref<Target = SessionContext>,
) -> Result<BTreeMap<String, CompiledPredicate>, FitError> {
    let mut predicates = BTreeMap::new();
    for sql in spec.predicates() {
        let planned = expression::plan(session, "where", sql, &spec.columns, &spec.params)?;
        let with_type = |name: &String| spec.columns.iter().find(|(n, _)| n == name).cloned();
        let columns: Vec<(String, FeatureType)> = planned.reads.iter().filter_map(with_type).collect();
        let inputs = columns.iter().map(|(n, ty)| column_reader(prepared, n, Some(*ty))).collect::<Result<_, _>>()?;
        let compiled = expression::compile(session, "where", sql, &columns, &spec.params, FeatureType::Bool)?;
        predicates.insert(sql.to_owned(), CompiledPredicate { inputs, compiled });
    }
    Ok(predicates)
}

/// Returns 1 for each row that satisfies `test`, and 0 for the others.
fn evaluate_test(test: &RowPredicate, columns: &ColumnsByName, rows: usize) -> Result<Vec<f32>, FitError> {
    let flag = |is_set: bool| if is_set { 1.0 } else { 0.0 };
    match test {
        // The caller evaluates SQL predicates against the original batch.
        RowPredicate::AllRows | RowPredicate::Sql(_) => Ok(vec![1.0; rows]),
        RowPredicate::Null(column) => {
            let (array, _) = plain_column(columns, column)?;
            Ok((0..rows).map(|i| flag(array.is_null(i))).collect())
        }
        RowPredicate::OutOfRange { column, min, max } => {
            let (array, ty) = plain_column(columns, column)?;
            let inside = |v: f64| min.is_none_or(|m| v >= m) && max.is_none_or(|m| v <= m) && !v.is_nan();
            let values = to_f64(&array, ty);
            Ok(values.iter().enumerate().map(|(i, v)| flag(array.is_valid(i) && !inside(*v))).collect())
        }
    }
}

/// Appends a column's values to each row's hasher.
fn hash_column(array: &ArrayRef, ty: FeatureType, hashers: &mut [ValueHasher]) {
    match ty {
        FeatureType::Float32 | FeatureType::Float64 => {
            hashers.iter_mut().zip(to_f64(array, ty)).for_each(|(h, v)| h.f64(v));
        }
        FeatureType::Decimal(_, scale) => {
            hashers.iter_mut().zip(array.as_primitive::<Decimal128Type>().values()).for_each(|(h, v)| h.decimal(*v, scale));
        }
        // The canonical string of a list omits its null elements.
        FeatureType::TextList => {
            for (hasher, list) in hashers.iter_mut().zip(array.as_list::<i32>().iter()) {
                hasher.i64(list.as_ref().map_or(-1, |list| list.len() as i64));
                for element in list.iter().flat_map(|list| list.as_string::<i32>().iter()) {
                    match element {
                        Some(text) => hasher.bytes(text.as_bytes()),
                        None => hasher.null(),
                    }
                }
            }
        }
        // Distinct values have distinct canonical strings.
        _ => for_each_string(array, ty, |row, text| match text {
            Some(text) => hashers[row].bytes(text.as_bytes()),
            None => hashers[row].null(),
        }),
    }
}

/// Returns the error for a weight or offset column with nulls.
pub(crate) fn null_role_error(role: &str, column: &str, nulls: u64, rows: u64) -> FitError {
    FitError::Data(format!("{role} `{column}` has {nulls} nulls in {rows} rows; fill them or remove these rows in `prepare`"))
}
