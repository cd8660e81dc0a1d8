//! Execution of fitted feature steps.
//!
//! The steps are lowered to a flat list of operations on named columns, pruned to those that the requested outputs
//! need, compiled, and run batch by batch.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Deref;

use datafusion::prelude::SessionContext;
use serde::{Serialize, Serializer};
use sheaf_job_spec::features::FeatureOp;
use sheaf_job_spec::features::op::SqlColumn;
use sheaf_sql_planner::session::find_user_code;
use sheaf_table_spec::time_zone::TimeZoneSpec;

use crate::features::bag_of_words::WordCounter;
use crate::features::batch::{BatchRows, ColumnValues, ColumnsByName, category_column, plain_column};
use crate::features::column_types::check_timestamp_range;
use crate::features::embed::TextEmbedder;
use crate::features::expression::{self, CompiledExpression};
use crate::features::lineage::FoldedOps;
use crate::features::lookup::{OneHotLookup, TableLookup};
use crate::features::python::PythonTransform;
use crate::features::{FeatureType, FitError, FittedStep, date_parts, hash, impute, numeric, sparse_vector, vectors};

/// An operation and its input types, which together determine how its output is computed.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct TypedOp {
    #[serde(serialize_with = "serialize_for_cache_key")]
    op: FeatureOp,
    /// The types of the columns that the operation reads.
    #[serde(rename = "reads")]
    input_types: Vec<FeatureType>,
    /// Index of the step that the operation belongs to.
    #[serde(skip)]
    step: usize,
    /// Path of the step in the job file, for error messages.
    #[serde(skip)]
    path: String,
}

/// Serializes an operation for the cache keys of its output columns. Word vectors are replaced by their digest.
fn serialize_for_cache_key<S: Serializer>(op: &FeatureOp, serializer: S) -> Result<S::Ok, S::Error> {
    match op {
        FeatureOp::Embed(embed) => {
            (&embed.column, &embed.analysis, embed.vectors.digest().to_string(), &embed.outputs).serialize(serializer)
        }
        other => other.serialize(serializer),
    }
}

/// The operations of the fitted steps in order, indexed by the columns that they write.
pub(crate) struct LoweredSteps {
    ops: Vec<TypedOp>,
    /// The indices of the operations that write each column.
    producers: BTreeMap<String, Vec<usize>>,
    /// The indices of the rename operations.
    renames: Vec<usize>,
}

/// Flattens fitted steps into a list of operations, omitting the `folded` ones: affine transforms that the learner
/// applies itself.
pub(crate) fn lower(steps: &[FittedStep], inputs: &[(String, FeatureType)], folded: &FoldedOps) -> LoweredSteps {
    let mut types: BTreeMap<&str, FeatureType> = inputs.iter().map(|(name, ty)| (name.as_str(), *ty)).collect();
    let (mut typed_ops, mut renames) = (Vec::new(), Vec::new());
    let mut producers = BTreeMap::<String, Vec<usize>>::new();
    let ops = steps.iter().enumerate().flat_map(|(index, step)| step.ops.iter().map(move |op| (index, &step.key_path, op)));
    for (_, (step, key_path, op)) in ops.enumerate().filter(|(index, _)| !folded.contains(index)) {
        let input_types = op.reads().into_iter().filter_map(|column| types.get(column).copied()).collect();
        // Track the column types as the operations rename, create and replace columns.
        if let FeatureOp::Rename(names) = op {
            let renamed: Vec<_> =
                names.iter().filter_map(|(old, new)| Some((new.as_str(), types.remove(old.as_str())?))).collect();
            types.extend(renamed);
            renames.push(typed_ops.len());
        } else {
            for column in op.writes() {
                match op.column_type(column) {
                    Some(ty) => drop(types.insert(column, ty)),
                    None => drop(types.remove(column)),
                }
                producers.entry(column.to_owned()).or_default().push(typed_ops.len());
            }
        }
        typed_ops.push(TypedOp { op: op.clone(), input_types, step, path: key_path.clone() });
    }
    LoweredSteps { ops: typed_ops, producers, renames }
}

/// Returns `steps` without the operations that the `outputs` columns do not need.
pub(crate) fn prune_steps(
    steps: &[FittedStep],
    inputs: &[(String, FeatureType)],
    outputs: impl IntoIterator<Item = String>,
) -> Vec<FittedStep> {
    let mut pruned_steps: Vec<FittedStep> = steps.iter().map(|step| FittedStep { ops: Vec::new(), ..step.clone() }).collect();
    for TypedOp { op, step, .. } in lower(steps, inputs, &FoldedOps::new()).dependencies_of(outputs).0 {
        pruned_steps[step].ops.push(op);
    }
    pruned_steps.retain(|step| !step.ops.is_empty());
    pruned_steps
}

impl LoweredSteps {
    /// Returns the operations that `outputs` depends on, and the input columns that they require.
    ///
    /// Only those operations are visited, because an encoding with thousands of columns calls this once per column.
    pub(crate) fn dependencies_of(&self, outputs: impl IntoIterator<Item = String>) -> (Vec<TypedOp>, BTreeSet<String>) {
        let mut required = BTreeSet::new();
        // Walk backward through the operations: the max-heap yields the latest pending one first.
        let mut pending: BinaryHeap<usize> = self.renames.iter().copied().collect();
        for column in outputs {
            pending.extend(self.last_producer(&column, self.ops.len()));
            required.insert(column);
        }
        let mut retained = Vec::new();
        while let Some(index) = pending.pop() {
            // An operation can be queued several times, but must run once even if it reads the column that it writes.
            if pending.peek() == Some(&index) {
                continue;
            }
            let mut typed_op = self.ops[index].clone();
            match &mut typed_op.op {
                FeatureOp::Rename(names) => {
                    names.retain(|(_, new)| required.remove(new));
                    if names.is_empty() {
                        continue;
                    }
                }
                op if op.writes().into_iter().filter(|column| required.remove(*column)).count() > 0 => {}
                _ => continue,
            }
            for column in typed_op.op.reads() {
                if required.insert(column.to_owned()) {
                    pending.extend(self.last_producer(column, index));
                }
            }
            retained.push(typed_op);
        }
        retained.reverse();
        (retained, required)
    }

    /// Returns the last operation before index `before` that writes `column`.
    fn last_producer(&self, column: &str, before: usize) -> Option<usize> {
        let producers = self.producers.get(column)?;
        producers[..producers.partition_point(|producer| *producer < before)].last().copied()
    }
}

/// Returns whether any operation is cross-fitted, and so encodes training rows differently from other rows.
pub(crate) fn has_cross_fitting(ops: &[TypedOp]) -> bool {
    ops.iter().any(|typed_op| matches!(&typed_op.op, FeatureOp::CategoryLookup(table) if table.cross_fitting.is_some()))
}

/// Returns whether any operation calls Python.
pub(crate) fn has_python(ops: &[TypedOp]) -> bool {
    ops.iter().any(|typed_op| matches!(typed_op.op, FeatureOp::Python(_)))
}

/// Returns the column by which cross-fitted operations assign their folds, if it is not the row ID. A job has at most
/// one.
pub(crate) fn cross_fitting_group(ops: &[TypedOp]) -> Option<&str> {
    ops.iter().find_map(|typed_op| match &typed_op.op {
        FeatureOp::CategoryLookup(table) => table.cross_fitting.as_ref()?.group.as_deref(),
        _ => None,
    })
}

/// A compiled operation.
pub(crate) enum CompiledOp {
    Sql(CompiledExpression, SqlColumn),
    OneHot(OneHotLookup),
    Table(TableLookup),
    Words(WordCounter),
    Embed(TextEmbedder),
    Python(Box<PythonTransform>),
    /// An operation that needs no compilation.
    Plain(FeatureOp),
}

/// Compiles SQL expressions and builds lookup tables. Other operations need no preparation.
pub(crate) fn compile(ops: Vec<TypedOp>, session: &dyn Deref<Target = SessionContext>) -> Result<Vec<CompiledOp>, FitError> {
    let compile_op = |TypedOp { op, input_types: reads, path: step_path, .. }| match op {
        FeatureOp::Sql(sql) => {
            let path = format!("{step_path}.{}", sql.column);
            let columns: Vec<(String, FeatureType)> = sql.reads.iter().cloned().zip(reads).collect();
            let compiled = expression::compile(session, &path, &sql.expression, &columns, &sql.params, sql.data_type)?;
            Ok(CompiledOp::Sql(compiled, sql))
        }
        FeatureOp::OneHot(one_hot) => Ok(CompiledOp::OneHot(OneHotLookup::new(one_hot))),
        FeatureOp::CategoryLookup(table) => Ok(CompiledOp::Table(TableLookup::new(table))),
        FeatureOp::BagOfWords(words) => Ok(CompiledOp::Words(WordCounter::new(words)?)),
        FeatureOp::Embed(embed) => Ok(CompiledOp::Embed(TextEmbedder::new(embed)?)),
        FeatureOp::Python(python) => {
            let runner = find_user_code(&session.copied_config());
            Ok(CompiledOp::Python(Box::new(PythonTransform::new(*python, &reads, runner))))
        }
        other => Ok(CompiledOp::Plain(other)),
    };
    ops.into_iter().map(compile_op).collect()
}

/// Applies `ops` to `columns` in order.
pub(crate) fn run(ops: &[CompiledOp], columns: &mut ColumnsByName, rows: &BatchRows<'_>) -> Result<(), FitError> {
    for op in ops {
        let (column, values) = match op {
            CompiledOp::Sql(compiled, sql) => {
                let read_column = |name: &String| {
                    let (array, ty) = plain_column(columns, name)?;
                    check_timestamp_range(name, &array, ty)?;
                    Ok(array)
                };
                let arrays = sql.reads.iter().map(read_column).collect::<Result<_, FitError>>()?;
                (sql.column.as_str(), ColumnValues::Plain(compiled.evaluate(arrays, rows.count)?, sql.data_type))
            }
            CompiledOp::OneHot(lookup) => {
                let (array, ty) = category_column(columns, lookup.column())?;
                (lookup.column(), ColumnValues::OneHot(lookup.encode(&array, ty)?))
            }
            CompiledOp::Table(lookup) => {
                let (array, ty) = category_column(columns, lookup.column())?;
                (lookup.output(), numeric::float_column(lookup.encode(&array, ty, rows)?))
            }
            CompiledOp::Words(counter) => {
                let (array, ty) = plain_column(columns, counter.column())?;
                let (offsets, entries) = counter.encode(&array, ty);
                (counter.column(), ColumnValues::Sparse(offsets, entries))
            }
            CompiledOp::Embed(embedder) => {
                let (array, ty) = plain_column(columns, embedder.column())?;
                columns.extend(embedder.encode(&array, ty));
                continue;
            }
            CompiledOp::Python(transform) => {
                transform.apply(columns, rows)?;
                continue;
            }
            CompiledOp::Plain(op) => {
                run_plain(op, columns, rows.count)?;
                continue;
            }
        };
        columns.insert(column.to_owned(), values);
    }
    Ok(())
}

/// Applies an operation that needs no compilation.
fn run_plain(op: &FeatureOp, columns: &mut ColumnsByName, rows: usize) -> Result<(), FitError> {
    let (column, values) = match op {
        FeatureOp::MissingIndicator { column, output } => {
            let (array, ty) = plain_column(columns, column)?;
            (output, ColumnValues::Plain(impute::missing_indicator(&array, ty), FeatureType::Int(64)))
        }
        FeatureOp::Copy { column, output, .. } => {
            (output, plain_column(columns, column).map(|(array, ty)| ColumnValues::Plain(array, ty))?)
        }
        FeatureOp::Fill(fill) => {
            let (array, ty) = plain_column(columns, &fill.column)?;
            (&fill.column, ColumnValues::Plain(impute::apply(&array, ty, fill)?, fill.data_type))
        }
        FeatureOp::Hash(hash_op) => {
            let inputs = hash_op.columns.iter().map(|c| category_column(columns, c)).collect::<Result<Vec<_>, _>>()?;
            let (offsets, entries) = hash::apply(hash_op, &inputs, rows);
            (&hash_op.output, ColumnValues::Sparse(offsets, entries))
        }
        FeatureOp::ExtractDatePart { column, part, zone, output } => {
            let (array, ty) = plain_column(columns, column)?;
            check_timestamp_range(column, &array, ty)?;
            let unknown_zone_error = |name: &String| FitError::Data(format!("`{column}`: unknown time zone `{name}`"));
            let zone = zone.as_ref().map(|name| TimeZoneSpec::parse(name).ok_or_else(|| unknown_zone_error(name))).transpose()?;
            (output, ColumnValues::Plain(date_parts::extract(&array, ty, *part, zone), FeatureType::Int(32)))
        }
        FeatureOp::Element { column, index: element_index, size, output } => {
            let (array, _) = plain_column(columns, column)?;
            (output, ColumnValues::Plain(vectors::extract_element(column, &array, *element_index, *size)?, FeatureType::Float64))
        }
        FeatureOp::SparseVector { column, size } => {
            (column, sparse_vector::parse(column, &plain_column(columns, column)?.0, *size)?)
        }
        FeatureOp::Affine(affine) => (&affine.column, numeric::affine(affine, &plain_column(columns, &affine.column)?)),
        FeatureOp::Bins(bins) => (&bins.column, numeric::discretize(bins, &plain_column(columns, &bins.column)?)),
        FeatureOp::Product(product) => {
            let inputs =
                product.factors.iter().map(|(column, _)| plain_column(columns, column)).collect::<Result<Vec<_>, _>>()?;
            (&product.output, numeric::product(product, &inputs, rows))
        }
        FeatureOp::Normalize(unit) => {
            let inputs = unit.columns.iter().map(|column| plain_column(columns, column)).collect::<Result<Vec<_>, _>>()?;
            columns.extend(unit.columns.iter().cloned().zip(numeric::normalize(unit.norm, &inputs, rows)));
            return Ok(());
        }
        FeatureOp::Power(power) => (&power.column, numeric::power_transform(power, &plain_column(columns, &power.column)?)),
        FeatureOp::Quantiles(quantiles) => {
            (&quantiles.column, numeric::quantile_transform(quantiles, &plain_column(columns, &quantiles.column)?))
        }
        FeatureOp::Project(project) => {
            let inputs = project.columns.iter().map(|column| plain_column(columns, column)).collect::<Result<Vec<_>, _>>()?;
            let names = project.outputs.iter().map(|(name, _)| name.clone());
            columns.extend(names.zip(numeric::project(project, &inputs, rows)));
            return Ok(());
        }
        FeatureOp::Rename(names) => {
            let renamed: Vec<_> = names.iter().filter_map(|(old, new)| Some((new.clone(), columns.remove(old)?))).collect();
            columns.extend(renamed);
            return Ok(());
        }
        // These are compiled and handled by `run`.
        FeatureOp::Sql(_)
        | FeatureOp::OneHot(_)
        | FeatureOp::CategoryLookup(_)
        | FeatureOp::BagOfWords(_)
        | FeatureOp::Python(_)
        | FeatureOp::Embed(_) => {
            return Ok(());
        }
    };
    columns.insert(column.clone(), values);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sheaf_job_spec::features::op::AffineOp;

    fn step(op: FeatureOp) -> FittedStep {
        FittedStep { id: "s".into(), key_path: "features[0]".into(), ops: vec![op] }
    }

    #[test]
    fn pruning_retains_only_a_columns_dependencies() {
        let scaled = |name: &str| step(FeatureOp::Affine(AffineOp { column: name.into(), shift: 1.0, scale: 2.0 }));
        let renamed = |old: &str, new: &str| step(FeatureOp::Rename(vec![(old.into(), new.into())]));
        // After the renames, the second `scaled("x")` applies to the original `y`.
        let steps = [scaled("x"), scaled("y"), renamed("x", "z"), renamed("y", "x"), scaled("x")];
        let inputs = ["x", "y"].map(|name| (name.to_owned(), FeatureType::Float64));
        let lowered = lower(&steps, &inputs, &FoldedOps::new());
        let dependencies = |name: &str| {
            let (ops, reads) = lowered.dependencies_of([name.to_owned()]);
            let op_summaries: Vec<String> =
                ops.iter().map(|typed| format!("{:?}{:?}", typed.op.writes(), typed.op.reads())).collect();
            (op_summaries.join(" "), reads.into_iter().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(dependencies("x"), (r#"["y"]["y"] ["x"]["y"] ["x"]["x"]"#.to_owned(), "y".to_owned()));
        assert_eq!(dependencies("z"), (r#"["x"]["x"] ["z"]["x"]"#.to_owned(), "x".to_owned()));
    }
}
