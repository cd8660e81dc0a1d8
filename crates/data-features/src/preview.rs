//! Preview of a job's prepared columns and feature matrix, computed in a single process.
//!
//! A real run fits its steps on all training rows, whereas a preview uses only the first rows. Nothing is written.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef};
use futures::TryStreamExt;
use serde::Serialize;
use serde_json::Value;
use sheaf_data_formats::columns::rowid::{self, RowValues};
use sheaf_data_shards::query::QueryRows;
use sheaf_data_shards::query::local::LocalQueryRunner;
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_job_spec::{Job, SplitSpec, TimeSplit};
use sheaf_learn::registry;
use sheaf_learn_core::program;
use sheaf_learn_core::shard::{EncodedFeature, EncodedShard, FeatureKind};
use sheaf_model_spec::user_code::list_raw_columns;
use sheaf_numeric::hash::ValueHasher;
use sheaf_sql_planner::execution_context::ExecutionContext;

use crate::encoding::prepared::PreparedShard;
use crate::features::FitError;
use crate::features::column_types::type_name;
use crate::fitted::fitted_pipeline::FeaturePipeline;
use crate::pipeline::{FitRequest, PipelineFitter};
use crate::score::matrix::{CompiledMatrix, FeatureMatrixSpec, SPLIT_COLUMN};
use crate::split::SplitRule;
use crate::{plan, roles};

/// Default number of rows per shard.
const DEFAULT_SHARD_ROWS: u32 = 65_536;

/// An error while previewing a job.
#[derive(Debug, thiserror::Error)]
pub enum PreviewError {
    /// The job file is invalid. Holds every error, each with its path.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Job(Vec<JobError>),
    /// Any other error.
    #[error(transparent)]
    Data(#[from] DataError),
}

impl From<FitError> for PreviewError {
    fn from(error: FitError) -> Self {
        PreviewError::Data(error.into())
    }
}

/// A column in the output of a job stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StageColumn {
    /// The column name.
    pub name: String,
    /// The name of the column's type.
    #[serde(rename = "type")]
    pub type_name: String,
    /// `feature`, `target`, `key`, …; several are separated by commas. The column that names each row's data split has
    /// the role `segment`.
    pub role: String,
    /// The feature's encoding. Empty for prepared columns and for columns that are not features.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub encoding: String,
}

/// Returns the output columns of `prepare` with their roles, without reading any rows.
pub async fn prepared_columns(execution: &ExecutionContext, job: &Job, now_ns: i64) -> Result<Vec<StageColumn>, PreviewError> {
    let planned = plan::plan(job, execution, now_ns).await?;
    columns_with_roles(job, &planned.schema)
}

fn columns_with_roles(job: &Job, prepared: &Schema) -> Result<Vec<StageColumn>, PreviewError> {
    let mut errors = Vec::new();
    let feature_schema = roles::assign_roles(job, prepared, &mut errors);
    if !errors.is_empty() {
        return Err(PreviewError::Job(errors));
    }
    let column = |field: &arrow::datatypes::FieldRef| StageColumn {
        name: field.name().clone(),
        type_name: type_name(field.data_type()),
        role: feature_schema.get(field.name()).and_then(|col| col.role.clone()).unwrap_or_else(|| "feature".to_owned()),
        encoding: String::new(),
    };
    Ok(prepared.fields().iter().map(column).collect())
}

/// The rows on which the steps of a preview were fitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct PreviewSample {
    /// Number of prepared rows that were read.
    pub rows: u64,
    /// Number of training rows among them, or `None` if no step needs fitting.
    pub training_rows: Option<u64>,
    /// Whether the dataset has more rows than were read.
    #[serde(rename = "more")]
    pub has_more_rows: bool,
}

/// The feature matrix of the first prepared rows.
pub struct FeaturePreview {
    /// Columns in order.
    pub columns: Vec<StageColumn>,
    /// The rows on which the steps were fitted.
    pub sample: PreviewSample,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    matrix: CompiledMatrix,
    shards: Vec<PreparedShard>,
}

impl FeaturePreview {
    /// Fits the job's steps on the training rows among the first `limit` prepared rows, or among all rows if it is
    /// `None`.
    pub async fn fit(
        runner: &LocalQueryRunner,
        execution: &ExecutionContext,
        job: &Job,
        now_ns: i64,
        limit: Option<u64>,
    ) -> Result<Self, PreviewError> {
        let reuses_features = [("model", job.model.is_some()), ("train.warm_start", job.warm_start().is_some())];
        if let Some((path, _)) = reuses_features.into_iter().find(|(_, reuses_features)| *reuses_features) {
            let error = JobError::at(path, "this job reuses the features of an existing model");
            return Err(PreviewError::Job(vec![
                error.hint("preview the job that trained the model, or write the features with write.features"),
            ]));
        }
        // Read one extra row to find out whether the dataset has more than `limit` rows.
        let query_rows = runner
            .prepared_rows(job.expand_sql().map_err(DataError::from)?.sql(), now_ns, limit.map(|limit| limit.saturating_add(1)))
            .await?;
        let mut warnings = query_rows.warnings.clone();
        let (batch, has_more_rows) = collect_rows(query_rows, limit).await?;
        let shards = split_into_shards(job, &batch)?;
        let mut fitter = PipelineFitter::new(job, &batch.schema()).map_err(PreviewError::Job)?.without_preconditions();
        if let Some(error) = fitter.learner_error(job) {
            return Err(PreviewError::Job(vec![error]));
        }
        warnings.extend(
            fitter
                .unencoded_columns()
                .iter()
                .map(|column| format!("column `{column}` is left out: it is not numeric, and no step encodes it")),
        );
        let mut training_rows = None;
        while let Some(request) = fitter.request()? {
            let (value, rows) = run_request(execution, now_ns, &request, &batch.schema(), &shards)?;
            fitter.supply_result(value)?;
            training_rows = Some(rows);
        }
        warnings.extend(fitter.warnings().iter().cloned());
        let matrix = matrix_spec(job, fitter.into_pipeline(), &batch.schema());
        let columns = matrix_columns(job, &matrix, &batch.schema())?;
        let matrix = matrix.compile(batch.schema(), &execution.create_session(now_ns))?;
        let sample = PreviewSample { rows: batch.num_rows() as u64, training_rows, has_more_rows };
        Ok(Self { columns, sample, warnings, matrix, shards })
    }

    /// Returns the first `rows` rows of the feature matrix.
    pub fn head(&self, rows: usize) -> Result<QueryRows, PreviewError> {
        let (mut batches, mut remaining) = (Vec::new(), rows);
        for shard in &self.shards {
            let row_count = remaining.min(shard.batch.num_rows());
            if row_count == 0 {
                break;
            }
            remaining -= row_count;
            let row_ids = shard.row_ids[..row_count].to_vec();
            batches.push(self.matrix.transform(&PreparedShard {
                index: shard.index,
                batch: shard.batch.slice(0, row_count),
                row_ids,
            })?);
        }
        let (schema, rows) = (self.matrix.schema(), futures::stream::iter(batches.into_iter().map(Ok::<_, DataError>)));
        Ok(QueryRows { schema, rows: Box::pin(rows), warnings: Vec::new() })
    }
}

/// Returns the first `limit` rows as one batch, and whether there are more.
async fn collect_rows(query_rows: QueryRows, limit: Option<u64>) -> Result<(RecordBatch, bool), DataError> {
    let schema = Arc::clone(&query_rows.schema);
    let batches: Vec<RecordBatch> = query_rows.rows.try_collect().await?;
    let batch = concat_batches(&schema, &batches).map_err(|e| DataError::internal("prepared rows", e))?;
    let row_count =
        limit.and_then(|limit| usize::try_from(limit).ok()).map_or(batch.num_rows(), |limit| limit.min(batch.num_rows()));
    Ok((batch.slice(0, row_count), row_count < batch.num_rows()))
}

/// Splits the rows into shards. Row IDs are hashes of the key if the job has one, and otherwise of all values.
fn split_into_shards(job: &Job, batch: &RecordBatch) -> Result<Vec<PreparedShard>, DataError> {
    let schema = batch.schema();
    let key: Vec<usize> = job.columns.key.iter().filter_map(|name| schema.index_of(name).ok()).collect();
    let row_ids = match key.is_empty() {
        false => rowid::from_key(batch, &key)?,
        true => {
            let (values, mut hasher) = (RowValues::new(batch.columns())?, ValueHasher::new());
            (0..batch.num_rows()).map(|row| values.hash(&mut hasher, row)).collect()
        }
    };
    let shard_rows = job.shard_rows.unwrap_or(DEFAULT_SHARD_ROWS).max(1) as usize;
    let starts = (0..batch.num_rows()).step_by(shard_rows);
    let shard = |(index, start): (usize, usize)| {
        let rows = shard_rows.min(batch.num_rows() - start);
        PreparedShard { index: index as u32, batch: batch.slice(start, rows), row_ids: row_ids[start..start + rows].to_vec() }
    };
    Ok(starts.enumerate().map(shard).collect())
}

/// Runs a fit request over `shards`. Returns its result and the number of training rows.
fn run_request(
    execution: &ExecutionContext,
    now_ns: i64,
    request: &FitRequest,
    schema: &SchemaRef,
    shards: &[PreparedShard],
) -> Result<(Value, u64), FitError> {
    let encoding = request.encoding.compile(Arc::clone(schema), &execution.create_session(now_ns))?;
    let encoded = shards.iter().map(|shard| encoding.encode(shard)).collect::<Result<Vec<_>, _>>()?;
    let to_fit_error = |e: sheaf_errors::LearnError| FitError::Data(format!("{}: {e}", request.label));
    let value =
        program::run(registry::build(&request.program).map_err(to_fit_error)?.as_ref(), &encoded).map_err(to_fit_error)?;
    // The training rows are the first range of `bounds`.
    let training_row_count = |shard: &EncodedShard| (shard.bounds[1] - shard.bounds[0]) as u64;
    Ok((value, encoded.iter().map(training_row_count).sum()))
}

/// Returns the matrix that `write.features` would write: the key, target, weight, offset and features, plus the split
/// name if the job has a split.
fn matrix_spec(job: &Job, mut pipeline: FeaturePipeline, prepared: &Schema) -> FeatureMatrixSpec {
    // Raw texts and images are not part of the matrix.
    let raw_columns = job.train.as_ref().map(|train| list_raw_columns(&train.params)).unwrap_or_default();
    pipeline.schema.features.retain(|feature| raw_columns.iter().all(|raw| raw.name != feature.name));
    let roles = &job.columns;
    let single_column_roles = [&roles.target, &roles.event, &roles.weight, &roles.offset].into_iter().flatten();
    let exists = |name: &&String| prepared.index_of(name).is_ok();
    let passthrough_columns = roles.key.iter().chain(single_column_roles).filter(exists).cloned().collect();
    // The boundaries of time and stratified splits depend on all rows, so a preview omits them.
    let lacks_boundaries = |split: &&SplitSpec| match split {
        SplitSpec::Time(TimeSplit { bounds, .. }) => bounds.is_none(),
        SplitSpec::Random { strata: Some(strata), .. } => strata.bucket_boundaries.is_empty(),
        _ => false,
    };
    let split = job.split.as_ref().filter(|split| !lacks_boundaries(split)).map(|_| SplitRule::for_job(job));
    FeatureMatrixSpec { pipeline, passthrough_columns, split }
}

/// Describes the matrix columns in order: the copied input columns, the features, and the split column.
fn matrix_columns(job: &Job, matrix: &FeatureMatrixSpec, prepared: &Schema) -> Result<Vec<StageColumn>, PreviewError> {
    let roles = columns_with_roles(job, prepared)?;
    let mut columns: Vec<StageColumn> = Vec::new();
    for name in &matrix.passthrough_columns {
        let is_duplicate = columns.iter().any(|column| column.name == *name);
        columns.extend(roles.iter().find(|column| column.name == *name && !is_duplicate).cloned());
    }
    columns.extend(matrix.pipeline.schema.features.iter().map(feature_column));
    columns.extend(matrix.split.as_ref().map(|_| StageColumn {
        name: SPLIT_COLUMN.to_owned(),
        type_name: "utf8".to_owned(),
        role: "segment".to_owned(),
        encoding: String::new(),
    }));
    Ok(columns)
}

fn feature_column(feature: &EncodedFeature) -> StageColumn {
    let (kind, encoding) = match &feature.kind {
        FeatureKind::Numeric { shift, scale } if (*shift, *scale) == (0.0, 1.0) => ("float64", "a number".to_owned()),
        FeatureKind::Numeric { shift, scale } => ("float64", format!("(x − {shift}) · {scale}")),
        FeatureKind::Categorical { names } => ("utf8", format!("one-hot, {} categories", names.len())),
        FeatureKind::Sparse { width } => ("list", format!("hashed into {width} buckets")),
        FeatureKind::BagOfWords { names } => ("list", format!("{} words", names.len())),
    };
    StageColumn { name: feature.name.clone(), type_name: kind.to_owned(), role: "feature".to_owned(), encoding }
}
