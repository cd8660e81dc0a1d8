//! Data profiling in a single process: per-column statistics, and each column's association with a target.
//!
//! [`DataProfiler`] profiles the *prepared rows* of a job, the result of its `prepare` query, by running the cluster's
//! distributed algorithms locally. Rows are streamed instead of held in memory. One pass counts them, a second profiles
//! all columns, and a third runs the optional analyses that need those profiles. The same rows in the same order always
//! give the same statistics.

mod extra_pass;
mod nested_columns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::{Int64Type, SchemaRef};
use futures::{StreamExt, stream};
use serde::Serialize;
use serde_json::json;
use sheaf_data_formats::columns::rowid::RowValues;
use sheaf_data_formats::types::is_composite;
use sheaf_data_shards::query::QueryRows;
use sheaf_data_shards::query::local::LocalQueryRunner;
use sheaf_data_storage::error::DataError;
use sheaf_job_spec::Job;
use sheaf_job_spec::column_analysis::{ColumnKind, LEAKAGE_THRESHOLD, classify};
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{DistributedProgram, ErasedPartial, ProgramSpec};
use sheaf_learn_statistics::profile::{ColumnProfile, ProfileOutput, ProfileSampler, ProfileValue};
use sheaf_learn_statistics::target_association::TargetAssociationOutput;
use sheaf_numeric::association::AssociationStatistics;
use sheaf_numeric::hash::ValueHasher;
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger, merge_optional};
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend::select_all_sql;
use sheaf_sql_spec::JobSql;
use sheaf_table_spec::column_names::respell;

use crate::encoding::prepared::PreparedShard;
use crate::encoding::{CompiledEncoding, EncodedOutput, EncodingSpec, OutputSource, RowIds, RowPredicate};
use crate::features::FeatureType;
use crate::roles::target::{TargetKind, TargetSpec};
use extra_pass::ExtraPass;
pub use extra_pass::{ColumnHistogram, WeightedSummary};

/// Number of rows processed as one shard.
const SHARD_ROWS: usize = 65_536;
/// Maximum number of distinct values for a target to be treated as class labels.
const MAX_CLASSES: u64 = 50;
/// Maximum number of categories tracked when measuring a column's association with the target.
const MAX_CATEGORIES: u64 = 10_000;
/// A class with less than this fraction of the rows is reported as rare.
const RARE_CLASS_FRACTION: f64 = 0.01;
/// Fraction of missing values from which a column gets a warning.
const MOSTLY_MISSING_FRACTION: f64 = 0.95;

/// The prefix of the name of a column's missing indicator.
const MISSING_PREFIX: &str = "\0missing ";

/// For each row, the hash of its other columns and the hash of its target.
type RowHashes = Vec<(u128, u64)>;

/// The profile of a dataset.
#[derive(Debug, Clone, Default, Serialize)]
pub struct DataProfileReport {
    /// Number of rows.
    pub rows: u64,
    /// Statistics of every numeric, date and string column.
    pub columns: Vec<ColumnProfile>,
    /// Each column's association with the target, strongest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target: Vec<TargetAssociation>,
    /// Number of duplicate rows, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duplicates: Option<u64>,
    /// Number of rows whose other columns also occur with a different target value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<u64>,
    /// Histograms of the numeric, date and timestamp columns, if requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub histograms: Vec<ColumnHistogram>,
    /// Weighted statistics of the numeric columns, if there is a weight column.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weighted: Vec<WeightedSummary>,
    /// Likely data quality problems.
    pub warnings: Vec<String>,
}

/// The association between one column and the target.
#[derive(Debug, Clone, Serialize)]
pub struct TargetAssociation {
    /// The column.
    pub column: String,
    /// Fraction of the target that the column explains, from 0 to 1: explained variance, or explained entropy if both
    /// are categorical.
    #[serde(rename = "share")]
    pub explained_fraction: f64,
    /// The p-value of the association.
    #[serde(rename = "p")]
    pub p_value: f64,
    /// True if these figures are those of whether the column is missing, which explains more than its values do.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub through_missing: bool,
}

impl TargetAssociation {
    /// Returns whether the column is probably computed from the target, or known only after it.
    pub fn is_leak(&self) -> bool {
        self.explained_fraction >= LEAKAGE_THRESHOLD
    }

    /// Returns the association in words.
    pub fn describe(&self, target: &str) -> String {
        let subject = if self.through_missing {
            format!("whether `{}` is missing", self.column)
        } else {
            format!("`{}` alone", self.column)
        };
        format!("{subject} explains {} of `{target}`", format::percent(self.explained_fraction))
    }
}

/// Profiles the prepared rows of a job.
pub struct DataProfiler<'a> {
    /// The local query runner that reads the rows.
    pub runner: &'a LocalQueryRunner,
    /// The stores, and the services of queries.
    pub execution: &'a ExecutionContext,
    /// The job whose prepared rows are profiled.
    pub job: &'a Job,
    /// The query's timestamp, in nanoseconds since the Unix epoch.
    pub now_ns: i64,
}

/// Optional analyses to run in addition to the column statistics.
#[derive(Debug, Clone, Default)]
pub struct DataProfileOptions {
    /// The target column.
    pub target: Option<String>,
    /// Whether to count duplicate rows.
    pub duplicates: bool,
    /// Number of histogram bins for each numeric, date or timestamp column.
    pub bins: Option<u16>,
    /// The sample weight column for means, variances and histograms.
    pub weight: Option<String>,
    /// The time column. Defaults to the job's time column.
    pub time: Option<String>,
}

impl DataProfiler<'_> {
    /// Computes the profile.
    ///
    /// # Errors
    /// Returns an error if the rows cannot be read or the target column does not exist.
    pub async fn compute_profile(&self, options: &DataProfileOptions) -> Result<DataProfileReport, DataError> {
        let mut options = options.clone();
        let (rows, schema, row_hashes) = self.count_rows(&mut options).await?;
        let options = &options;
        let typed_columns: Vec<(String, FeatureType)> = schema
            .fields()
            .iter()
            .filter(|field| !is_composite(field.data_type()))
            .filter_map(|field| Some((field.name().clone(), FeatureType::from_arrow(field.data_type())?)))
            .collect();
        let (skipped, typed_columns): (Vec<_>, Vec<_>) =
            typed_columns.into_iter().partition(|(_, ty)| matches!(ty, FeatureType::Vector | FeatureType::Binary));
        let to_output = |(name, ty): &(String, FeatureType)| {
            let source = if *ty == FeatureType::Text {
                OutputSource::AbbreviatedText(name.clone())
            } else {
                OutputSource::Number(name.clone())
            };
            EncodedOutput { name: name.clone(), source }
        };
        let encoding =
            EncodingSpec { outputs: typed_columns.iter().map(to_output).collect(), ..EncodingSpec::new(typed_columns.clone()) };
        // The `draw` parameter configures the sampling of rows.
        let params = json!({"draw": ProfileSampler { seed: 0, rows, edges: 0 }});
        let profile = self.run_program(&encoding, "profile", params, None).await?;
        let profile: ProfileOutput = serde_json::from_value(profile).map_err(|e| DataError::internal("profile", e))?;
        let mut columns = profile.columns;
        let types: BTreeMap<&String, FeatureType> = typed_columns.iter().map(|(name, ty)| (name, *ty)).collect();
        for column in &mut columns {
            column.data_type = types.get(&column.name).map_or_else(String::new, |ty| ty.name());
        }
        let mut report =
            DataProfileReport { rows, warnings: column_warnings(rows, &columns), columns, ..DataProfileReport::default() };
        report
            .warnings
            .extend(skipped.iter().map(|(name, ty)| format!("`{name}` is a {} column and is not profiled", ty.name())));

        let mut extra_pass = ExtraPass::plan(options, self.job.columns.time.as_ref(), &typed_columns, &report)?;
        if let Some(target) = &options.target {
            self.add_target_associations(target, &typed_columns, extra_pass.as_mut(), &mut report).await?;
        }
        if let Some(mut pass) = extra_pass {
            if !pass.has_rows {
                let mut reader = self.read_rows().await?;
                while let Some(batch) = reader.next().await? {
                    pass.update(&batch)?;
                }
            }
            pass.report(options, &mut report);
        }
        if options.duplicates {
            Self::count_duplicates(row_hashes, options.target.as_deref(), &mut report);
        }
        Ok(report)
    }

    /// Starts a pass over the prepared rows, with the scalar columns that are derived from nested ones.
    async fn read_rows(&self) -> Result<QueryRows, DataError> {
        nested_columns::expand(self.runner.prepared_rows(self.job.expand_sql()?.sql(), self.now_ns, None).await?)
    }

    /// Returns the number of rows, their schema, and their hashes if duplicates are requested. The columns of `options` get
    /// the spelling of that schema.
    async fn count_rows(&self, options: &mut DataProfileOptions) -> Result<(u64, SchemaRef, RowHashes), DataError> {
        let mut reader = self.read_rows().await?;
        for name in [&mut options.target, &mut options.weight, &mut options.time].into_iter().flatten() {
            respell(name, reader.schema.fields().iter().map(|field| field.name().as_str()), "profile")?;
        }
        let schema = Arc::clone(&reader.schema);
        let target_index = options.target.as_ref().and_then(|target| schema.index_of(target).ok());
        let other_columns: Vec<usize> = (0..schema.fields().len()).filter(|index| Some(*index) != target_index).collect();

        let mut rows = 0;
        let mut row_hashes = RowHashes::new();
        // Parquet footers have the count, so nothing needs to be decoded.
        if let ([table], None, false) = (&self.job.tables[..], &self.job.prepare, options.duplicates) {
            drop(reader);
            let sql = format!("SELECT count(*) AS n FROM ({}) t", select_all_sql(&table.name));
            let job = self.job.expand_sql()?;
            let mut counts = self.runner.prepared_rows(JobSql { prepare: Some(&sql), ..job.sql() }, self.now_ns, None).await?;
            while let Some(batch) = counts.next().await? {
                rows += batch.column(0).as_primitive::<Int64Type>().values().iter().sum::<i64>() as u64;
            }
            return Ok((rows, schema, row_hashes));
        }
        while let Some(batch) = reader.next().await? {
            rows += batch.num_rows() as u64;
            if options.duplicates {
                let hashes = hash_rows(&batch, &other_columns)?;
                let targets = target_index.map(|target_index| hash_rows(&batch, &[target_index])).transpose()?;
                let target_hash = |row: usize| targets.as_ref().map_or(0, |targets| targets[row] as u64);
                row_hashes.extend(hashes.into_iter().enumerate().map(|(row, hash)| (hash, target_hash(row))));
            }
        }
        Ok((rows, schema, row_hashes))
    }

    /// Runs all steps of the distributed algorithm named `program` in one pass, which also feeds `extra_pass`. The input of a
    /// step must not depend on the rows.
    async fn run_program(
        &self,
        encoding: &EncodingSpec,
        program: &str,
        params: serde_json::Value,
        mut extra_pass: Option<&mut ExtraPass>,
    ) -> Result<serde_json::Value, DataError> {
        let to_data_error = |e: sheaf_errors::LearnError| DataError::input(program, e.to_string());
        let spec = ProgramSpec { name: program.to_owned(), params, schema: encoding.schema() };
        let program: Arc<dyn DistributedProgram> = Arc::from(registry::build(&spec).map_err(to_data_error)?);
        let step_inputs = Arc::new(list_step_inputs(&*program).map_err(to_data_error)?);
        let reader = self.read_rows().await?;
        let compiled = Arc::new(encoding.compile(Arc::clone(&reader.schema), &self.execution.create_session(self.now_ns))?);
        let partials = into_shards(reader.rows, reader.schema).map(|shard| {
            let shard =
                shard.and_then(|shard| extra_pass.as_mut().map_or(Ok(()), |pass| pass.update(&shard.batch)).map(|()| shard));
            let (program, step_inputs, encoding) = (Arc::clone(&program), Arc::clone(&step_inputs), Arc::clone(&compiled));
            async move {
                let partials = tokio::task::spawn_blocking(move || compute_partials(&*program, &step_inputs, &encoding, &shard?));
                partials.await.map_err(|e| DataError::internal("profile", e))?
            }
        });
        let mut partials = Box::pin(partials.buffered(std::thread::available_parallelism().map_or(1, usize::from)));

        // Merge the partial results along the same fixed binary tree as a cluster does, so that floating-point sums
        // are identical. The result does not depend on the tree's size.
        let mut mergers: Vec<_> = (0..step_inputs.len()).map(|_| ReductionTreeMerger::new(u32::MAX)).collect();
        let mut index = 0;
        while let Some(by_step) = partials.next().await {
            for (merger, partial) in mergers.iter_mut().zip(by_step?) {
                merger.insert(ReductionBlock { level: 0, index }, partial, |a, b| program.merge(a, b)).map_err(to_data_error)?;
            }
            index += 1;
        }

        let mut state = program.start().map_err(to_data_error)?;
        for merger in mergers {
            let mut total: Option<ErasedPartial> = None;
            for (_, block_partial) in merger.into_blocks().into_iter().rev() {
                total = merge_optional(total, block_partial, |a, b| program.merge(a, b)).map_err(to_data_error)?;
            }
            program.update(&mut state, total).map_err(to_data_error)?;
        }
        program.finish(state).map_err(to_data_error)
    }

    /// Measures the association of every other column with the target, and warns about missing labels, rare classes and
    /// leakage.
    async fn add_target_associations(
        &self,
        target: &str,
        typed_columns: &[(String, FeatureType)],
        extra_pass: Option<&mut ExtraPass>,
        report: &mut DataProfileReport,
    ) -> Result<(), DataError> {
        let profile = report.columns.iter().find(|column| column.name == target);
        let (Some(profile), Some((_, data_type))) = (profile, typed_columns.iter().find(|(name, _)| name == target)) else {
            let names: Vec<&str> = typed_columns.iter().map(|(name, _)| name.as_str()).collect();
            return Err(DataError::input(
                "profile",
                format!("target column `{target}` not found; available columns: {}", names.join(", ")),
            ));
        };
        if profile.missing > 0 {
            report.warnings.push(format!(
                "`{target}` is missing in {} of {} rows; filter them out before training",
                profile.missing, report.rows
            ));
        }
        let labeled_rows = report.rows - profile.missing;
        if labeled_rows == 0 {
            return Ok(());
        }
        let classes = (profile.exact && profile.distinct <= MAX_CLASSES).then(|| class_labels(profile, *data_type)).flatten();
        // Warn about rare classes only if there are fewer than ten classes. With more, small classes are to be
        // expected.
        for frequent in profile.top.iter().filter(|_| classes.is_some() && profile.distinct < 10) {
            let share = frequent.rows as f64 / labeled_rows as f64;
            if share < RARE_CLASS_FRACTION {
                report.warnings.push(format!(
                    "`{target}` has the rare class {}: {} of {labeled_rows} rows",
                    format_value(&frequent.value),
                    frequent.rows
                ));
            }
        }
        let kind = classes.map_or(TargetKind::Number, |values| TargetKind::Multiclass { values });
        if *data_type == FeatureType::Text && kind == TargetKind::Number {
            report.warnings.push(format!(
                "`{target}` is a string column with {} distinct values, too many to measure its association with other columns",
                profile.distinct
            ));
            return Ok(());
        }
        // Measure a string column only if it has few categories, with more than ten rows per category on average.
        let categorical = report.columns.iter().filter(|c| c.distinct <= MAX_CATEGORIES / 2 && c.distinct * 10 < c.rows);
        let categorical: BTreeSet<&String> = categorical.map(|column| &column.name).collect();
        let to_output = |(name, ty): &(String, FeatureType)| match ty {
            _ if name == target => None,
            FeatureType::Text => {
                categorical.contains(name).then(|| EncodedOutput { name: name.clone(), source: OutputSource::Text(name.clone()) })
            }
            _ => Some(EncodedOutput { name: name.clone(), source: OutputSource::Number(name.clone()) }),
        };
        let mut outputs: Vec<EncodedOutput> = typed_columns.iter().filter_map(to_output).collect();
        // Whether a value is missing can reveal the target, too.
        for column in report.columns.iter().filter(|column| column.name != target && (1..column.rows).contains(&column.missing)) {
            let source = OutputSource::Flag { test: RowPredicate::Null(column.name.clone()), filter: None };
            outputs.push(EncodedOutput { name: format!("{MISSING_PREFIX}{}", column.name), source });
        }
        let spec = TargetSpec { column: target.to_owned(), data_type: *data_type, kind };
        // Row IDs derived from the target exclude the rows where it is missing.
        let row_ids = if profile.missing > 0 { RowIds::OfColumns(vec![target.to_owned()]) } else { RowIds::Omitted };
        let encoding = EncodingSpec { outputs, target: Some(spec), row_ids, ..EncodingSpec::new(typed_columns.to_vec()) };
        // `relations` is the registered name of the algorithm that measures associations with the target.
        let associations = self.run_program(&encoding, "relations", json!({"limit": MAX_CATEGORIES}), extra_pass).await?;
        let associations: TargetAssociationOutput =
            serde_json::from_value(associations).map_err(|e| DataError::internal("relations", e))?;
        let association = |(column, relation): (String, AssociationStatistics)| {
            let p = relation.test().p_value;
            TargetAssociation {
                through_missing: column.starts_with(MISSING_PREFIX),
                column: column.trim_start_matches(MISSING_PREFIX).to_owned(),
                explained_fraction: relation.explained_fraction(),
                p_value: if p.is_finite() { p } else { 1.0 },
            }
        };
        report.target = associations.columns.into_iter().map(association).collect();
        report.target.sort_by(|a, b| b.explained_fraction.total_cmp(&a.explained_fraction).then_with(|| a.column.cmp(&b.column)));
        let mut listed = BTreeSet::new();
        report.target.retain(|association| listed.insert(association.column.clone()));
        for association in report.target.iter().filter(|association| association.is_leak()) {
            report.warnings.push(format!("{}: possible target leakage", association.describe(target)));
        }
        Ok(())
    }

    /// Counts duplicate rows, and rows that differ only in the target.
    fn count_duplicates(mut row_hashes: RowHashes, target: Option<&str>, report: &mut DataProfileReport) {
        row_hashes.sort_unstable();
        let (mut duplicates, mut conflicts) = (0, 0);
        for group in row_hashes.chunk_by(|a, b| a.0 == b.0) {
            let distinct_targets = group.chunk_by(|a, b| a.1 == b.1).count();
            duplicates += (group.len() - distinct_targets) as u64;
            conflicts += if distinct_targets > 1 { group.len() as u64 } else { 0 };
        }
        report.duplicates = Some(duplicates);
        if duplicates > 0 {
            report.warnings.push(format!("{duplicates} duplicate rows: the train and test splits may share them"));
        }
        if let Some(target) = target {
            report.conflicts = Some(conflicts);
            if conflicts > 0 {
                report
                    .warnings
                    .push(format!("{conflicts} rows have conflicting labels: they are identical except for `{target}`"));
            }
        }
    }
}

fn hash_rows(batch: &RecordBatch, columns: &[usize]) -> Result<Vec<u128>, DataError> {
    let batch = batch.project(columns).map_err(|e| DataError::internal("profile", e))?;
    let (values, mut hasher) = (RowValues::new(batch.columns())?, ValueHasher::new());
    Ok((0..batch.num_rows()).map(|row| values.hash(&mut hasher, row)).collect())
}

/// Returns the target's values as class labels, with numbers in ascending order and strings in byte order.
///
/// Returns `None` if a value cannot be a label, or if the profile does not list all distinct values.
fn class_labels(profile: &ColumnProfile, ty: FeatureType) -> Option<Vec<String>> {
    let is_integer = |x: f64| x.fract() == 0.0;
    // Each label is paired with a numeric sort key, which is 0 for all strings.
    let to_label = |value: &ProfileValue| match value {
        ProfileValue::Text(text) => Some((0.0, String::from_utf8(text.0.clone()).ok()?)),
        ProfileValue::Number(x) if ty == FeatureType::Bool => Some((*x, (*x != 0.0).to_string())),
        ProfileValue::Number(x) if ty.is_integer() && is_integer(*x) => Some((*x, format!("{x}"))),
        ProfileValue::Number(_) => None,
    };
    let mut values: Vec<(f64, String)> = profile.top.iter().map(|frequent| to_label(&frequent.value)).collect::<Option<_>>()?;
    values.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
    (values.len() as u64 == profile.distinct).then(|| values.into_iter().map(|(_, label)| label).collect())
}

fn format_value(value: &ProfileValue) -> String {
    match value {
        ProfileValue::Number(x) => format!("{x}"),
        ProfileValue::Text(text) => format!("`{}`", String::from_utf8_lossy(&text.0)),
    }
}

/// Returns warnings for columns that are constant, mostly missing, identifiers, or contain infinite values.
fn column_warnings(rows: u64, columns: &[ColumnProfile]) -> Vec<String> {
    let mut warnings = Vec::new();
    for column in columns.iter().filter(|_| rows > 1) {
        let name = &column.name;
        let missing_fraction = column.missing as f64 / rows as f64;
        if column.distinct <= 1 && column.missing == 0 {
            warnings.push(format!("`{name}` is constant"));
        } else if missing_fraction >= MOSTLY_MISSING_FRACTION {
            warnings.push(format!("`{name}` is missing in {} of the rows", format::percent(missing_fraction)));
        } else if classify(column) == ColumnKind::Identifier {
            warnings.push(format!("`{name}` is distinct in almost every row: it looks like an identifier, not a feature"));
        }
        if let Some(numbers) = column.numbers.as_ref().filter(|numbers| numbers.infinite > 0) {
            warnings.push(format!("`{name}` is infinite in {} rows", numbers.infinite));
        }
    }
    warnings
}

/// Number formatting for messages.
mod format {
    pub(super) fn percent(fraction: f64) -> String {
        format!("{:.1} %", 100.0 * fraction)
    }
}

/// Returns the inputs of a program's steps, by running it without rows.
fn list_step_inputs(program: &dyn DistributedProgram) -> Result<Vec<Vec<u8>>, sheaf_errors::LearnError> {
    let mut state = program.start()?;
    let mut inputs = vec![program.step_input(&state)?];
    while program.update(&mut state, None)? != AlgorithmProgress::Done {
        inputs.push(program.step_input(&state)?);
    }
    Ok(inputs)
}

/// Computes one shard's partial result for each step.
fn compute_partials(
    program: &dyn DistributedProgram,
    step_inputs: &[Vec<u8>],
    encoding: &CompiledEncoding,
    shard: &PreparedShard,
) -> Result<Vec<Option<ErasedPartial>>, DataError> {
    let encoded = encoding.encode(shard)?;
    let broadcast_variables = program.new_broadcast_variables();
    let mut partials = Vec::new();
    for input in step_inputs {
        let step = program.open_step(&broadcast_variables, 0, input).map_err(|e| DataError::internal("profile", e))?;
        partials.push(step.partial(&encoded, &mut program.new_shard_state()));
    }
    Ok(partials)
}

/// Regroups a stream of batches into shards of `SHARD_ROWS` rows.
fn into_shards(
    rows: sheaf_data_shards::query::RowStream,
    schema: SchemaRef,
) -> impl futures::Stream<Item = Result<PreparedShard, DataError>> {
    struct ShardBuffer {
        rows: sheaf_data_shards::query::RowStream,
        schema: SchemaRef,
        batches: Vec<RecordBatch>,
        buffered_rows: usize,
        index: u32,
    }
    let buffer = ShardBuffer { rows, schema, batches: Vec::new(), buffered_rows: 0, index: 0 };
    stream::try_unfold(buffer, |mut buffer| async move {
        while buffer.buffered_rows < SHARD_ROWS {
            match buffer.rows.next().await.transpose()? {
                Some(batch) => {
                    buffer.buffered_rows += batch.num_rows();
                    buffer.batches.push(batch);
                }
                None => break,
            }
        }
        if buffer.buffered_rows == 0 {
            return Ok(None);
        }
        let combined = concat_batches(&buffer.schema, &buffer.batches).map_err(|e| DataError::internal("profile", e))?;
        let shard_len = combined.num_rows().min(SHARD_ROWS);
        let rest = combined.slice(shard_len, combined.num_rows() - shard_len);
        buffer.buffered_rows = rest.num_rows();
        buffer.batches = if buffer.buffered_rows > 0 { vec![rest] } else { Vec::new() };
        let shard = PreparedShard { index: buffer.index, batch: combined.slice(0, shard_len), row_ids: vec![0; shard_len] };
        buffer.index += 1;
        Ok(Some((shard, buffer)))
    })
}

/// Returns a minimal job whose prepared rows are the result of `prepare` over `tables`.
pub fn profiling_job(
    tables: Vec<sheaf_table_spec::TableSpec>,
    prepare: Option<String>,
    params: BTreeMap<String, sheaf_table_spec::JobParam>,
) -> Result<Job, DataError> {
    let job = json!({"version": 1, "name": "profile", "tables": tables, "prepare": prepare, "params": params});
    Job::from_json(job.to_string().as_bytes()).map_err(|e| DataError::internal("profile", e))
}
