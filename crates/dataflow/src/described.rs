//! What any rows look like, in this process: a profile of every column, and what columns say of one that is to be predicted. Rows
//! are read once for every 64 columns and never held; the same rows in the same order give the same numbers.

mod closer;

use crate::session::create_session;
pub use closer::{Histogram, Weighted};

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef};
use futures::{StreamExt, stream};
use serde::Serialize;
use serde_json::json;
use sheaf_job::Job;
use sheaf_learn::algorithm::Progress;
use sheaf_learn::hash::ValueHasher;
use sheaf_learn::program::{Partial, Program, ProgramSpec};
use sheaf_learn::statistics::profile::{ColumnProfile, Draw, ProfileOutput, Value as Met};
use sheaf_learn::statistics::relations::{Relation, RelationsOutput};
use sheaf_learn::tree::{Block, Merger, join};

use crate::error::DataError;
use crate::features::Type;
use crate::prepared::PreparedShard;
use crate::query::local::Local;
use crate::rowid::RowValues;
use crate::stores::Stores;
use crate::target::{TargetKind, TargetSpec};
use crate::view::{CompiledView, Output, RowIds, Source, View};

/// Rows that are looked at together.
const SHARD_ROWS: usize = 65_536;
/// Different values up to which a target is one of classes.
const MOST_CLASSES: u64 = 50;
/// Different values of a column of categories that are held against the target.
const MOST_VALUES: u64 = 10_000;
/// Share of a target that a column explains, from which it is likely to know the answer.
const KNOWS: f64 = 0.98;
/// Share of rows below which a class is rare.
const RARE: f64 = 0.01;
/// Shares of missing and of different values that deserve a word.
const MOSTLY_MISSING: f64 = 0.95;
const NEARLY_ALL: f64 = 0.97;

/// What is known of some rows.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Described {
    /// Number of rows.
    pub rows: u64,
    /// Every column that is a number, a date or a text.
    pub columns: Vec<ColumnProfile>,
    /// What each column says of the target, the most telling first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target: Vec<Told>,
    /// Rows that stand there again, where that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duplicates: Option<u64>,
    /// Rows whose other columns stand there with another target, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<u64>,
    /// Where the values of numbers, dates and times lie, where that was asked for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub histograms: Vec<Histogram>,
    /// The columns of numbers by the weights of their rows, where there are such.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weighted: Vec<Weighted>,
    /// What deserves a look.
    pub warnings: Vec<String>,
}

/// What a column says of the target.
#[derive(Debug, Clone, Serialize)]
pub struct Told {
    /// The column.
    pub column: String,
    /// How much of the target it explains, 0 to 1: the share of its variance, or of its entropy between categories and classes.
    pub share: f64,
    /// Probability of one that tells as much by chance.
    pub p: f64,
}

/// Whose rows are described.
pub struct Rows<'a> {
    /// Reads them.
    pub local: &'a Local,
    /// Where they are.
    pub stores: &'a Stores,
    /// Says what they are: its prepared rows.
    pub job: &'a Job,
    /// The time of the question.
    pub now_ns: i64,
}

/// What is asked beside the profile.
#[derive(Debug, Clone, Default)]
pub struct Asked {
    /// The column that is to be predicted.
    pub target: Option<String>,
    /// Whether rows that stand there twice are counted.
    pub duplicates: bool,
    /// Bins of a histogram of each column of numbers, dates or times.
    pub bins: Option<u16>,
    /// The column that says how much a row counts in means, variances and histograms.
    pub weight: Option<String>,
    /// The column that says when a row is; absent: the job's.
    pub time: Option<String>,
}

impl Rows<'_> {
    /// Describes the rows.
    ///
    /// # Errors
    /// They cannot be read, or the target is not there.
    pub async fn describe(&self, asked: &Asked) -> Result<Described, DataError> {
        let counted = self.count().await?;
        let (rows, schema) = counted;
        let typed: Vec<(String, Type)> =
            schema.fields().iter().filter_map(|field| Some((field.name().clone(), Type::of(field.data_type())?))).collect();
        let (vectors, typed): (Vec<_>, Vec<_>) = typed.into_iter().partition(|(_, ty)| *ty == Type::Vector);
        let output = |(name, ty): &(String, Type)| {
            let source = if *ty == Type::Text { Source::Glimpse(name.clone()) } else { Source::Number(name.clone()) };
            Output { name: name.clone(), source }
        };
        let view = View { outputs: typed.iter().map(output).collect(), ..View::of(typed.clone()) };
        let params = json!({"draw": Draw { seed: 0, rows, edges: 0 }});
        let found = self.run(&view, "profile", params).await?;
        let found: ProfileOutput = serde_json::from_value(found).map_err(|e| DataError::internal("profile", e))?;
        let mut columns = found.columns;
        let types: BTreeMap<&String, Type> = typed.iter().map(|(name, ty)| (name, *ty)).collect();
        for column in &mut columns {
            column.data_type = types.get(&column.name).map_or_else(String::new, |ty| ty.name());
        }
        let mut out = Described { rows, warnings: odd(rows, &columns), columns, ..Described::default() };
        out.warnings.extend(vectors.iter().map(|(name, _)| format!("`{name}` holds vectors, which are not described")));
        if let Some(target) = &asked.target {
            self.told(target, &typed, &mut out).await?;
        }
        self.closer(asked, &typed, &mut out).await?;
        if asked.duplicates {
            self.again(asked.target.as_deref(), &schema, &mut out).await?;
        }
        Ok(out)
    }

    /// Number of the rows, and their columns.
    async fn count(&self) -> Result<(u64, SchemaRef), DataError> {
        let mut read = self.local.prepared(self.job, self.now_ns, None).await?;
        let (schema, mut rows) = (Arc::clone(&read.schema), 0);
        while let Some(batch) = read.next().await? {
            rows += batch.num_rows() as u64;
        }
        Ok((rows, schema))
    }

    /// The result of a program over all rows.
    async fn run(&self, view: &View, program: &str, params: serde_json::Value) -> Result<serde_json::Value, DataError> {
        let failed = |e: sheaf_learn::algorithm::LearnError| DataError::input(program, e.to_string());
        let spec = ProgramSpec { name: program.to_owned(), params, schema: view.schema() };
        let program: Arc<dyn Program> = Arc::from(spec.build().map_err(failed)?);
        let mut state = program.start().map_err(failed)?;
        loop {
            let message = Arc::new(program.message(&state).map_err(failed)?);
            let read = self.local.prepared(self.job, self.now_ns, None).await?;
            let compiled = Arc::new(view.compile(Arc::clone(&read.schema), &create_session(self.stores, self.now_ns))?);
            let (schema, threads) = (Arc::clone(&read.schema), std::thread::available_parallelism().map_or(1, usize::from));
            let parts = shards(read.rows, schema).map(|shard| {
                let (program, message, view) = (Arc::clone(&program), Arc::clone(&message), Arc::clone(&compiled));
                async move {
                    let partial = tokio::task::spawn_blocking(move || partial(&*program, &message, &view, &shard?)).await;
                    partial.map_err(|e| DataError::internal("profile", e))?
                }
            });
            let mut parts = Box::pin(parts.buffered(threads));
            // As in a cluster: along the tree, whose size does not matter to it.
            let mut merger = Merger::new(u32::MAX);
            let mut index = 0;
            while let Some(partial) = parts.next().await {
                merger.insert(Block { level: 0, index }, partial?, |a, b| program.merge(a, b)).map_err(failed)?;
                index += 1;
            }
            let mut total: Option<Partial> = None;
            for (_, part) in merger.into_blocks().into_iter().rev() {
                total = join(total, part, |a, b| program.merge(a, b)).map_err(failed)?;
            }
            drop(parts);
            if program.update(&mut state, total).map_err(failed)? == Progress::Done {
                return program.finish(state).map_err(failed);
            }
        }
    }

    /// What the other columns say of the target.
    async fn told(&self, target: &str, typed: &[(String, Type)], out: &mut Described) -> Result<(), DataError> {
        let profile = out.columns.iter().find(|column| column.name == target);
        let (Some(profile), Some((_, data_type))) = (profile, typed.iter().find(|(name, _)| name == target)) else {
            let known: Vec<&str> = typed.iter().map(|(name, _)| name.as_str()).collect();
            return Err(DataError::input(
                "profile",
                format!("there is no column `{target}` to be predicted; there are {}", known.join(", ")),
            ));
        };
        if profile.missing > 0 {
            out.warnings
                .push(format!("`{target}` has no value in {} of {} rows: leave them out to learn it", profile.missing, out.rows));
        }
        let known = out.rows - profile.missing;
        if known == 0 {
            return Ok(());
        }
        let classes = (profile.exact && profile.distinct <= MOST_CLASSES).then(|| classes(profile, *data_type)).flatten();
        for met in profile.top.iter().filter(|_| classes.is_some() && profile.distinct < 10) {
            let share = met.rows as f64 / known as f64;
            if share < RARE {
                out.warnings.push(format!("`{target}` is rarely {}: {} rows of {known}", shown(&met.value), met.rows));
            }
        }
        let kind = classes.map_or(TargetKind::Number, |values| TargetKind::Multiclass { values });
        if *data_type == Type::Text && kind == TargetKind::Number {
            out.warnings.push(format!(
                "`{target}` is text of {} different values: too many to hold columns against them",
                profile.distinct
            ));
            return Ok(());
        }
        let few =
            |name: &str| out.columns.iter().any(|c| c.name == name && c.distinct <= MOST_VALUES / 2 && c.distinct * 10 < c.rows);
        let output = |(name, ty): &(String, Type)| match ty {
            _ if name == target => None,
            Type::Text => few(name).then(|| Output { name: name.clone(), source: Source::Text(name.clone()) }),
            _ => Some(Output { name: name.clone(), source: Source::Number(name.clone()) }),
        };
        let outputs = typed.iter().filter_map(output).collect();
        let spec = TargetSpec { column: target.to_owned(), data_type: *data_type, kind };
        // Ids of a column leave out the rows in which it has no value.
        let row_ids = if profile.missing > 0 { RowIds::OfColumns(vec![target.to_owned()]) } else { RowIds::Without };
        let view = View { outputs, target: Some(spec), row_ids, ..View::of(typed.to_vec()) };
        let found = self.run(&view, "relations", json!({"limit": MOST_VALUES})).await?;
        let found: RelationsOutput = serde_json::from_value(found).map_err(|e| DataError::internal("relations", e))?;
        let told = |(column, relation): (String, Relation)| {
            let p = relation.test().p;
            Told { column, share: relation.explains(), p: if p.is_finite() { p } else { 1.0 } }
        };
        out.target = found.columns.into_iter().map(told).collect();
        out.target.sort_by(|a, b| b.share.total_cmp(&a.share).then_with(|| a.column.cmp(&b.column)));
        for told in out.target.iter().filter(|told| told.share >= KNOWS) {
            let share = format::percent(told.share);
            out.warnings
                .push(format!("`{}` alone explains {share} of `{target}`: is it known before the answer is?", told.column));
        }
        Ok(())
    }

    /// Counts rows that stand there again, and those that stand there with another target.
    async fn again(&self, target: Option<&str>, schema: &Schema, out: &mut Described) -> Result<(), DataError> {
        let others: Vec<usize> =
            (0..schema.fields().len()).filter(|at| Some(schema.field(*at).name().as_str()) != target).collect();
        let own = target.and_then(|target| schema.index_of(target).ok());
        let mut read = self.local.prepared(self.job, self.now_ns, None).await?;
        let mut seen: Vec<(u128, u64)> = Vec::new();
        while let Some(batch) = read.next().await? {
            let hashes = hashes(&batch, &others)?;
            let targets = own.map(|own| self::hashes(&batch, &[own])).transpose()?;
            let of = |row: usize| targets.as_ref().map_or(0, |targets| targets[row] as u64);
            seen.extend(hashes.into_iter().enumerate().map(|(row, hash)| (hash, of(row))));
        }
        seen.sort_unstable();
        let (mut duplicates, mut conflicts) = (0, 0);
        for group in seen.chunk_by(|a, b| a.0 == b.0) {
            let different = group.chunk_by(|a, b| a.1 == b.1).count();
            duplicates += (group.len() - different) as u64;
            conflicts += if different > 1 { group.len() as u64 } else { 0 };
        }
        out.duplicates = Some(duplicates);
        if duplicates > 0 {
            out.warnings.push(format!("{duplicates} rows stand there again: train and test may share them"));
        }
        if let Some(target) = target {
            out.conflicts = Some(conflicts);
            if conflicts > 0 {
                out.warnings.push(format!("{conflicts} rows are equal but for `{target}`: nothing can tell them apart"));
            }
        }
        Ok(())
    }
}

fn hashes(batch: &RecordBatch, columns: &[usize]) -> Result<Vec<u128>, DataError> {
    let batch = batch.project(columns).map_err(|e| DataError::internal("profile", e))?;
    let (values, mut hasher) = (RowValues::new(batch.columns())?, ValueHasher::new());
    Ok((0..batch.num_rows()).map(|row| values.hash(&mut hasher, row)).collect())
}

/// The values of a target as its classes: numbers ascending, texts bytewise.
fn classes(profile: &ColumnProfile, ty: Type) -> Option<Vec<String>> {
    let whole = |x: f64| x.fract() == 0.0;
    let text = |value: &Met| match value {
        Met::Text(text) => Some((0.0, String::from_utf8(text.0.clone()).ok()?)),
        Met::Number(x) if ty == Type::Bool => Some((*x, (*x != 0.0).to_string())),
        Met::Number(x) if ty.is_integer() && whole(*x) => Some((*x, format!("{x}"))),
        Met::Number(_) => None,
    };
    let mut values: Vec<(f64, String)> = profile.top.iter().map(|met| text(&met.value)).collect::<Option<_>>()?;
    values.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
    (values.len() as u64 == profile.distinct).then(|| values.into_iter().map(|(_, text)| text).collect())
}

fn shown(value: &Met) -> String {
    match value {
        Met::Number(x) => format!("{x}"),
        Met::Text(text) => format!("`{}`", String::from_utf8_lossy(&text.0)),
    }
}

/// Columns that are likely of no use, or a slip.
fn odd(rows: u64, columns: &[ColumnProfile]) -> Vec<String> {
    let mut out = Vec::new();
    for column in columns.iter().filter(|_| rows > 1) {
        let (name, values) = (&column.name, column.rows - column.missing);
        let missing = column.missing as f64 / rows as f64;
        let can_name = matches!(column.data_type.as_str(), "utf8") || column.data_type.contains("int");
        if column.distinct <= 1 && column.missing == 0 {
            out.push(format!("`{name}` is the same in all rows"));
        } else if missing >= MOSTLY_MISSING {
            out.push(format!("`{name}` has no value in {} of the rows", format::percent(missing)));
        } else if can_name && values > 20 && column.distinct as f64 >= NEARLY_ALL * values as f64 {
            out.push(format!("`{name}` differs from row to row: an identifier is no feature"));
        }
        if let Some(numbers) = column.numbers.as_ref().filter(|numbers| numbers.infinite > 0) {
            out.push(format!("`{name}` is infinite in {} rows", numbers.infinite));
        }
    }
    out
}

/// Percentages as messages have them.
mod format {
    pub(super) fn percent(share: f64) -> String {
        format!("{:.1} %", 100.0 * share)
    }
}

/// What a shard contributes to a step.
fn partial(
    program: &dyn Program,
    message: &[u8],
    view: &CompiledView,
    shard: &PreparedShard,
) -> Result<Option<Partial>, DataError> {
    let encoded = view.encode(shard)?;
    let chapters = program.chapters();
    let step = program.open(&chapters, 0, message).map_err(|e| DataError::internal("profile", e))?;
    Ok(step.partial(&encoded, &mut program.local()))
}

/// The rows in shards of one size.
fn shards(rows: crate::query::Rows, schema: SchemaRef) -> impl futures::Stream<Item = Result<PreparedShard, DataError>> {
    struct Cut {
        rows: crate::query::Rows,
        schema: SchemaRef,
        open: Vec<RecordBatch>,
        held: usize,
        index: u32,
    }
    let cut = Cut { rows, schema, open: Vec::new(), held: 0, index: 0 };
    stream::try_unfold(cut, |mut cut| async move {
        while cut.held < SHARD_ROWS {
            match cut.rows.next().await.transpose()? {
                Some(batch) => {
                    cut.held += batch.num_rows();
                    cut.open.push(batch);
                }
                None => break,
            }
        }
        if cut.held == 0 {
            return Ok(None);
        }
        let all = concat_batches(&cut.schema, &cut.open).map_err(|e| DataError::internal("profile", e))?;
        let taken = all.num_rows().min(SHARD_ROWS);
        let rest = all.slice(taken, all.num_rows() - taken);
        cut.held = rest.num_rows();
        cut.open = if cut.held > 0 { vec![rest] } else { Vec::new() };
        let shard = PreparedShard { index: cut.index, batch: all.slice(0, taken), row_ids: vec![0; taken] };
        cut.index += 1;
        Ok(Some((shard, cut)))
    })
}

/// A job whose prepared rows are those of one query over some tables.
pub fn job_of(
    tables: Vec<sheaf_job::Table>,
    prepare: Option<String>,
    params: BTreeMap<String, sheaf_job::Param>,
) -> Result<Job, DataError> {
    let job = json!({"version": 1, "name": "profile", "tables": tables, "prepare": prepare, "params": params});
    serde_json::from_value(job).map_err(|e| DataError::internal("profile", e))
}
