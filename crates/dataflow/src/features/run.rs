//! Execution of fitted feature steps.
//!
//! The steps are lowered to a flat list of operations on named columns, pruned to those that the requested outputs
//! need, compiled, and run batch by batch.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use arrow::array::ArrayRef;
use datafusion::prelude::SessionContext;
use serde::{Serialize, Serializer};
use sheaf_job::features::Op;
use sheaf_job::features::op::SqlColumn;
use sheaf_job::features::zone::Zone;

use crate::features::embed::Embedder;
use crate::features::expression::{self, Compiled};
use crate::features::kinds::beyond;
use crate::features::lookup::{SlotLookup, TableLookup};
use crate::features::trace::Folded;
use crate::features::words::WordCounter;
use crate::features::{FitError, FittedStep, Type, date_parts, hash, impute, numeric, sparse_vector, vectors};

/// The values of an intermediate column: a plain Arrow array, one-hot indices, or sparse rows in CSR form.
#[derive(Debug, Clone)]
pub(crate) enum Values {
    Plain(ArrayRef, Type),
    Code(Vec<u32>),
    Sparse(Vec<u32>, Vec<(u32, f32)>),
}

/// Columns by name.
pub(crate) type Columns = BTreeMap<String, Values>;

/// An operation and its input types, which together determine how its output is computed.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Typed {
    #[serde(serialize_with = "briefly")]
    op: Op,
    reads: Vec<Type>,
    /// Index of the step that the operation belongs to.
    #[serde(skip)]
    step: usize,
    /// Path of the step in the job file, for error messages.
    #[serde(skip)]
    place: String,
}

/// Serializes an operation for the cache keys of its output columns. Word vectors are replaced by their digest.
fn briefly<S: Serializer>(op: &Op, serializer: S) -> Result<S::Ok, S::Error> {
    match op {
        Op::Embed(embed) => {
            (&embed.column, &embed.analysis, embed.vectors.digest().to_string(), &embed.outputs).serialize(serializer)
        }
        other => other.serialize(serializer),
    }
}

/// The operations of the fitted steps in order, indexed by the columns that they write.
pub(crate) struct Lowered {
    all: Vec<Typed>,
    makers: BTreeMap<String, Vec<usize>>,
    renames: Vec<usize>,
}

/// Flattens fitted steps into a list of operations, omitting the `folded` ones.
pub(crate) fn lower(steps: &[FittedStep], inputs: &[(String, Type)], folded: &Folded) -> Lowered {
    let mut types: BTreeMap<&str, Type> = inputs.iter().map(|(name, ty)| (name.as_str(), *ty)).collect();
    let (mut all, mut renames) = (Vec::new(), Vec::new());
    let mut makers = BTreeMap::<String, Vec<usize>>::new();
    let ops = steps.iter().enumerate().flat_map(|(at, step)| step.ops.iter().map(move |op| (at, &step.place, op)));
    for (_, (step, place, op)) in ops.enumerate().filter(|(at, _)| !folded.contains(at)) {
        let reads = op.reads().into_iter().filter_map(|column| types.get(column).copied()).collect();
        if let Op::Rename(names) = op {
            let moved: Vec<_> = names.iter().filter_map(|(old, new)| Some((new.as_str(), types.remove(old.as_str())?))).collect();
            types.extend(moved);
            renames.push(all.len());
        } else {
            for column in op.writes() {
                match op.gives() {
                    Some(ty) => drop(types.insert(column, ty)),
                    None => drop(types.remove(column)),
                }
                makers.entry(column.to_owned()).or_default().push(all.len());
            }
        }
        all.push(Typed { op: op.clone(), reads, step, place: place.clone() });
    }
    Lowered { all, makers, renames }
}

/// Returns `steps` without the operations that the `wanted` columns do not need.
pub(crate) fn needed(
    steps: &[FittedStep],
    inputs: &[(String, Type)],
    wanted: impl IntoIterator<Item = String>,
) -> Vec<FittedStep> {
    let mut out: Vec<FittedStep> = steps.iter().map(|step| FittedStep { ops: Vec::new(), ..step.clone() }).collect();
    for Typed { op, step, .. } in lower(steps, inputs, &Folded::new()).only(wanted).0 {
        out[step].ops.push(op);
    }
    out.retain(|step| !step.ops.is_empty());
    out
}

impl Lowered {
    /// Returns the operations that `wanted` depends on, and the input columns that they require.
    ///
    /// Only those operations are visited, because a view with thousands of columns calls this once per column.
    pub(crate) fn only(&self, wanted: impl IntoIterator<Item = String>) -> (Vec<Typed>, BTreeSet<String>) {
        let mut need = BTreeSet::new();
        let mut due: BinaryHeap<usize> = self.renames.iter().copied().collect();
        for column in wanted {
            due.extend(self.maker(&column, self.all.len()));
            need.insert(column);
        }
        let mut kept = Vec::new();
        while let Some(at) = due.pop() {
            let mut typed = self.all[at].clone();
            match &mut typed.op {
                Op::Rename(names) => {
                    names.retain(|(_, new)| need.remove(new));
                    if names.is_empty() {
                        continue;
                    }
                }
                // An operation with several required outputs is queued several times, but matches only once.
                op if op.writes().into_iter().filter(|column| need.remove(*column)).count() > 0 => {}
                _ => continue,
            }
            for column in typed.op.reads() {
                if need.insert(column.to_owned()) {
                    due.extend(self.maker(column, at));
                }
            }
            kept.push(typed);
        }
        kept.reverse();
        (kept, need)
    }

    /// Returns the last operation before index `before` that writes `column`.
    fn maker(&self, column: &str, before: usize) -> Option<usize> {
        let makers = self.makers.get(column)?;
        makers[..makers.partition_point(|maker| *maker < before)].last().copied()
    }
}

/// Information about the rows of the batch being transformed.
pub(crate) struct Rows<'a> {
    /// Number of rows.
    pub count: usize,
    /// The training rows, which get out-of-fold values from operations fitted on the target.
    pub training: Training<'a>,
}

/// Identifies the training rows of a batch, for cross-fitting.
pub(crate) struct Training<'a> {
    /// The ID that assigns each row to a fold: its row ID, or the ID of its group or time.
    pub ids: &'a [u128],
    /// Returns whether the row at an index is a training row.
    pub is: &'a dyn Fn(usize) -> bool,
}

/// Returns whether any operation is cross-fitted, and so encodes training rows differently from other rows.
pub(crate) fn tell_training_rows(ops: &[Typed]) -> bool {
    ops.iter().any(|typed| matches!(&typed.op, Op::Table(table) if table.crossed.is_some()))
}

/// Returns the column by which cross-fitted operations assign their folds, if it is not the row ID. A job has at most
/// one.
pub(crate) fn cross_fitting_group(ops: &[Typed]) -> Option<&str> {
    ops.iter().find_map(|typed| match &typed.op {
        Op::Table(table) => table.crossed.as_ref()?.group.as_deref(),
        _ => None,
    })
}

/// A compiled operation.
pub(crate) enum Ready {
    Sql(Compiled, SqlColumn),
    Slots(SlotLookup),
    Table(TableLookup),
    Words(WordCounter),
    Embed(Embedder),
    Plain(Op),
}

/// Compiles SQL expressions and builds lookup tables. Other operations need no preparation.
pub(crate) fn compile(ops: Vec<Typed>, session: &SessionContext) -> Result<Vec<Ready>, FitError> {
    let ready = |Typed { op, reads, place, .. }| match op {
        Op::Sql(sql) => {
            let path = format!("{place}.{}", sql.column);
            let columns: Vec<(String, Type)> = sql.reads.iter().cloned().zip(reads).collect();
            let compiled = expression::compile(session, &path, &sql.expression, &columns, &sql.params, sql.data_type)?;
            Ok(Ready::Sql(compiled, sql))
        }
        Op::Slots(slots) => Ok(Ready::Slots(SlotLookup::new(slots))),
        Op::Table(table) => Ok(Ready::Table(TableLookup::new(table))),
        Op::Words(words) => Ok(Ready::Words(WordCounter::new(words)?)),
        Op::Embed(embed) => Ok(Ready::Embed(Embedder::new(embed)?)),
        other => Ok(Ready::Plain(other)),
    };
    ops.into_iter().map(ready).collect()
}

/// Applies `ops` to `columns` in order.
pub(crate) fn run(ops: &[Ready], columns: &mut Columns, rows: &Rows<'_>) -> Result<(), FitError> {
    for op in ops {
        let (column, values) = match op {
            Ready::Sql(compiled, sql) => {
                let read = |name: &String| {
                    let (array, ty) = plain(columns, name)?;
                    beyond(name, &array, ty)?;
                    Ok(array)
                };
                let arrays = sql.reads.iter().map(read).collect::<Result<_, FitError>>()?;
                (sql.column.as_str(), Values::Plain(compiled.evaluate(arrays, rows.count)?, sql.data_type))
            }
            Ready::Slots(lookup) => {
                let (array, ty) = plain(columns, lookup.column())?;
                (lookup.column(), Values::Code(lookup.encode(&array, ty)?))
            }
            Ready::Table(lookup) => {
                let (array, ty) = plain(columns, lookup.column())?;
                (lookup.output(), numeric::floats(lookup.encode(&array, ty, rows)?))
            }
            Ready::Words(counter) => {
                let (array, ty) = plain(columns, counter.column())?;
                let (offsets, entries) = counter.encode(&array, ty);
                (counter.column(), Values::Sparse(offsets, entries))
            }
            Ready::Embed(embedder) => {
                let (array, ty) = plain(columns, embedder.column())?;
                columns.extend(embedder.encode(&array, ty));
                continue;
            }
            Ready::Plain(op) => {
                run_plain(op, columns, rows.count)?;
                continue;
            }
        };
        columns.insert(column.to_owned(), values);
    }
    Ok(())
}

fn run_plain(op: &Op, columns: &mut Columns, rows: usize) -> Result<(), FitError> {
    let (column, values) = match op {
        Op::Indicate { column, output } => {
            let (array, ty) = plain(columns, column)?;
            (output, Values::Plain(impute::indicate(&array, ty), Type::Int(64)))
        }
        Op::Fill(fill) => {
            let (array, ty) = plain(columns, &fill.column)?;
            (&fill.column, Values::Plain(impute::apply(&array, ty, fill)?, fill.data_type))
        }
        Op::Hash(hashed) => {
            let inputs = hashed.columns.iter().map(|c| plain(columns, c)).collect::<Result<Vec<_>, _>>()?;
            let (offsets, entries) = hash::apply(hashed, &inputs, rows);
            (&hashed.output, Values::Sparse(offsets, entries))
        }
        Op::Part { column, part, zone, output } => {
            let (array, ty) = plain(columns, column)?;
            beyond(column, &array, ty)?;
            let unknown = |name: &String| FitError::Data(format!("`{column}`: unknown time zone `{name}`"));
            let zone = zone.as_ref().map(|name| Zone::read(name).ok_or_else(|| unknown(name))).transpose()?;
            (output, Values::Plain(date_parts::extract(&array, ty, *part, zone), Type::Int(32)))
        }
        Op::Element { column, at, size, output } => {
            let (array, _) = plain(columns, column)?;
            (output, Values::Plain(vectors::element(column, &array, *at, *size)?, Type::Float64))
        }
        Op::SparseVector { column, size } => (column, sparse_vector::parse(column, &plain(columns, column)?.0, *size)?),
        Op::Affine(affine) => (&affine.column, numeric::affine(affine, &plain(columns, &affine.column)?)),
        Op::Bins(bins) => (&bins.column, numeric::bins(bins, &plain(columns, &bins.column)?)),
        Op::Product(product) => {
            let inputs = product.factors.iter().map(|(column, _)| plain(columns, column)).collect::<Result<Vec<_>, _>>()?;
            (&product.output, numeric::product(product, &inputs, rows))
        }
        Op::Unit(unit) => {
            let inputs = unit.columns.iter().map(|column| plain(columns, column)).collect::<Result<Vec<_>, _>>()?;
            columns.extend(unit.columns.iter().cloned().zip(numeric::unit(unit.norm, &inputs, rows)));
            return Ok(());
        }
        Op::Power(power) => (&power.column, numeric::power(power, &plain(columns, &power.column)?)),
        Op::Quantiles(quantiles) => (&quantiles.column, numeric::quantiles(quantiles, &plain(columns, &quantiles.column)?)),
        Op::Project(project) => {
            let inputs = project.columns.iter().map(|column| plain(columns, column)).collect::<Result<Vec<_>, _>>()?;
            let names = project.outputs.iter().map(|(name, _)| name.clone());
            columns.extend(names.zip(numeric::project(project, &inputs, rows)));
            return Ok(());
        }
        Op::Rename(names) => {
            let moved: Vec<_> = names.iter().filter_map(|(old, new)| Some((new.clone(), columns.remove(old)?))).collect();
            columns.extend(moved);
            return Ok(());
        }
        // These are compiled and handled by `run`.
        Op::Sql(_) | Op::Slots(_) | Op::Table(_) | Op::Words(_) | Op::Embed(_) => return Ok(()),
    };
    columns.insert(column.clone(), values);
    Ok(())
}

/// Returns the array and type of a column that has not been one-hot or sparse encoded.
pub(crate) fn plain(columns: &Columns, name: &str) -> Result<(ArrayRef, Type), FitError> {
    match columns.get(name) {
        Some(Values::Plain(array, ty)) => Ok((Arc::clone(array), *ty)),
        Some(_) => {
            Err(FitError::Data(format!("column `{name}` is read after it was encoded; the pipeline is corrupt or was modified")))
        }
        None => Err(FitError::Data(format!("column `{name}` is read before it is created; the pipeline is corrupt or was modified"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sheaf_job::features::op::Affine;

    fn step(op: Op) -> FittedStep {
        FittedStep { id: "s".into(), place: "features[0]".into(), ops: vec![op] }
    }

    #[test]
    fn a_column_needs_what_makes_it_and_nothing_else() {
        let scaled = |name: &str| step(Op::Affine(Affine { column: name.into(), shift: 1.0, scale: 2.0 }));
        let renamed = |old: &str, new: &str| step(Op::Rename(vec![(old.into(), new.into())]));
        // After the renames, the second `scaled("x")` applies to the original `y`.
        let steps = [scaled("x"), scaled("y"), renamed("x", "z"), renamed("y", "x"), scaled("x")];
        let inputs = ["x", "y"].map(|name| (name.to_owned(), Type::Float64));
        let lowered = lower(&steps, &inputs, &Folded::new());
        let of = |name: &str| {
            let (ops, reads) = lowered.only([name.to_owned()]);
            let made: Vec<String> = ops.iter().map(|typed| format!("{:?}{:?}", typed.op.writes(), typed.op.reads())).collect();
            (made.join(" "), reads.into_iter().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(of("x"), (r#"["y"]["y"] ["x"]["y"] ["x"]["x"]"#.to_owned(), "y".to_owned()));
        assert_eq!(of("z"), (r#"["x"]["x"] ["z"]["x"]"#.to_owned(), "x".to_owned()));
    }
}
