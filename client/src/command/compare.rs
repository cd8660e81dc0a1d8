//! Model comparison: `sheaf models compare`.
//!
//! Scores the same rows with each model, as `sheaf predict` does, and computes the task's default metrics. Each model
//! is tested against the first with DeLong's test (AUC) or a paired bootstrap. Rows are then ranked by how much the
//! predictions differ. Labeled rows that any of the models was trained on are left out.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::util::display::{ArrayFormatter, FormatOptions};
use futures::StreamExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sheaf_cluster_requests::job_request::pin_now;
use sheaf_data_features::encoding::{AuxiliaryColumn, EncodingSpec};
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::plan::plan;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_features::roles::target::{TargetKind, TargetSpec};
use sheaf_data_features::score::{match_imported_names, pipeline_features, set_scoring_input};
use sheaf_data_features::statistics::training_profile::seen_rows::{self, OverlapReview, RowOverlap};
use sheaf_data_shards::Dataset;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ErrorCode, ExecutionError, ExitReason};
use sheaf_job_spec::{ConfidenceSpec, Job};
use sheaf_learn::metrics::intervals::MetricDifference;
use sheaf_learn::metrics::model_assessment::{self, AssessmentResult, AssessmentSpec};
use sheaf_learn::metrics::{MetricDefinition, default_metric_names};
use sheaf_learn::model::{Model, most_probable_class};
use sheaf_learn::registry;
use sheaf_learn_core::program::{self, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_learn_statistics::row_sketch::RowSketch;
use sheaf_model_registry::models::{ModelRecord, ModelRegistry};
use sheaf_model_registry::profile::TrainingProfile;
use sheaf_model_spec::task::PredictionTask;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::column_names::respell;
use sheaf_table_spec::table_version::split_flag_name;
use sheaf_table_spec::{ColumnRoles, LabelUse};

use super::scoring_input::{ScoringDataFlags, check_series, prepare_dataset};
use super::{print_warning, setup};
use crate::cli::CompareArgs;
use crate::command::inspection_context::{InspectionContext, InspectionReport};
use crate::error::CommandError;
use crate::render::comparison;

/// The models to compare, and the jobs that prepare their rows.
#[derive(Serialize, Deserialize)]
pub struct ComparisonRequest {
    pub(super) options: ComparisonOptions,
    /// An immutable reference to each model, with the index of its job.
    pub(super) models: Vec<(String, usize)>,
    /// The distinct preparation jobs.
    pub jobs: Vec<Job>,
}

/// The options of [`CompareArgs`] that affect the comparison.
#[derive(Serialize, Deserialize)]
pub(super) struct ComparisonOptions {
    /// The models as the user named them.
    pub(super) models: Vec<String>,
    pub(super) is_input_prepared: bool,
    pub(super) target: Option<String>,
    pub(super) keep: Vec<String>,
    pub(super) replicates: u32,
    pub(super) rows: usize,
}

/// One of the models being compared.
struct ComparedModel {
    /// The model as the user named it on the command line, such as `churn@3`.
    reference: String,
    record: ModelRecord,
    artifact: ModelArtifact,
    /// The rows that the model was trained on, if they are known.
    training_rows: Option<RowSketch>,
    /// Index of the prepared table that this model scores.
    table_index: usize,
}

impl ComparedModel {
    fn add_context(&self, error: CommandError) -> CommandError {
        CommandError { message: format!("{}: {}", self.reference, error.message), ..error }
    }
}

/// A model's predictions and metrics for all rows.
#[derive(Default)]
struct ModelScores {
    /// Predictions in row-major order, with `outputs` values per row.
    scores: Vec<f64>,
    /// Number of predicted values per row.
    outputs: usize,
    /// Values of the key and `--keep` columns as strings, one vector per column.
    id_columns: Vec<Vec<String>>,
    /// True labels; empty if the data has none.
    target: Vec<f64>,
    /// Per-row value that determines the row's bootstrap weights.
    bootstrap_keys: Vec<f64>,
    /// Decision threshold of the model.
    threshold: f64,
    /// True if the rows have neither weights nor groups, which DeLong's test requires.
    supports_delong: bool,
    /// The position of each row among the prepared rows.
    row_numbers: Vec<usize>,
    /// The input of the metrics: the scores followed by the bootstrap keys. `None` if there are no labels to evaluate against.
    labeled_shards: Option<Vec<EncodedShard>>,
    /// The sketch of the model's training rows, or the warning that it does not apply. `None` if no metrics are compared.
    sketch: Option<Result<Arc<RowSketch>, String>>,
    /// The answer of that sketch for each row.
    is_training_row: Vec<Option<bool>>,
    /// Metrics and their bootstrap replicates; `None` if there are no labels to evaluate against.
    metrics: Option<AssessmentResult>,
}

impl ModelScores {
    /// Removes the rows for which `is_kept` is false.
    fn retain_rows(&mut self, is_kept: &[bool]) {
        fn retain<T>(values: &mut Vec<T>, is_kept: &[bool], values_per_row: usize) {
            let mut flags = is_kept.iter().flat_map(|is_kept| std::iter::repeat_n(*is_kept, values_per_row));
            values.retain(|_| flags.next() == Some(true));
        }
        retain(&mut self.scores, is_kept, self.outputs);
        retain(&mut self.target, is_kept, 1);
        retain(&mut self.bootstrap_keys, is_kept, 1);
        retain(&mut self.row_numbers, is_kept, 1);
        retain(&mut self.is_training_row, is_kept, 1);
        self.id_columns.iter_mut().for_each(|values| retain(values, is_kept, 1));

        let mut first_row = 0;
        for shard in self.labeled_shards.iter_mut().flatten() {
            let rows: Vec<usize> = (0..shard.rows).filter(|row| is_kept[first_row + row]).collect();
            first_row += shard.rows;
            *shard = shard.take_rows(&rows, DataSplit::Train);
        }
    }
}

/// Prepared rows, shared by all models that have the same SQL and tables.
struct PreparedRows {
    job: Job,
    dataset: Dataset,
    /// The value of `now()` in the SQL, in nanoseconds since the Unix epoch.
    now_ns: i64,
    /// False if the SQL that computes or filters the label was dropped, because the rows have no labels.
    has_labels: bool,
}

impl ComparisonRequest {
    /// Prepares the rows, scores them with each model, and compares the results.
    pub async fn run(self, context: &InspectionContext<'_>) -> Result<InspectionReport, CommandError> {
        let (mut args, jobs, execution) = (self.options, self.jobs, &context.execution);
        let (store, scratch) = context.store_and_scratch.ok_or_else(|| ExecutionError::internal("a comparison needs a store"))?;
        let (registry, mut models) = (ModelRegistry::new(execution.stores.clone(), store), Vec::new());
        for ((pinned_reference, table_index), reference) in self.models.into_iter().zip(&args.models) {
            let record = registry.resolve(&pinned_reference).await?;
            let artifact = ModelArtifact::load_with_user_code(
                &registry.documents(),
                execution.user_code.clone(),
                &record.artifact,
                &record.sha256,
            )
            .await?;
            let training_rows = TrainingProfile::load_training_rows(&registry.documents(), &record).await?;
            models.push(ComparedModel { reference: reference.clone(), record, artifact, training_rows, table_index });
        }
        let task = models[0].artifact.model.task();
        if let Some(other) = models.iter().find(|model| model.artifact.model.task() != task) {
            let (first_task, other_task) = (task.name(), other.artifact.model.task().name());
            return Err(CommandError::usage(format!(
                "{} and {} cannot be compared because their tasks differ: {first_task} and {other_task}",
                args.models[0], other.reference
            )));
        }
        let mut tables = Vec::new();
        // Run each distinct preparation job once, in its own scratch subdirectory.
        for (i, mut job) in jobs.into_iter().enumerate() {
            let table_models: Vec<&ComparedModel> = models.iter().filter(|model| model.table_index == i).collect();
            configure_scoring_input(&args, &mut job, &table_models);
            tables.push(prepare_rows(job, execution, &scratch.join(i.to_string())).await?);
        }
        let schemas: Vec<_> = tables.iter().map(|rows| rows.dataset.schema()).collect();
        for name in args.keep.iter_mut().chain(&mut args.target) {
            let columns = schemas.iter().flat_map(|schema| schema.fields()).map(|field| field.name().as_str());
            respell(name, columns, "compare").map_err(ExecutionError::from)?;
        }
        let primary = models.iter().find(|model| model.record.imported.is_none()).unwrap_or(&models[0]);
        let primary_target = primary.artifact.pipeline.target.clone();
        let mut model_scores = Vec::new();
        for model in &models {
            let scores = score_model(&args, model, &tables[model.table_index], primary_target.as_ref(), execution).await;
            model_scores.push(scores.map_err(|error| model.add_context(error))?);
        }
        let warnings = exclude_training_rows(&args, &models, &mut model_scores);
        // Bootstrap replicates are needed only to compare two or more models.
        let replicates = if models.len() > 1 { args.replicates } else { 0 };
        for (model, scored) in models.iter().zip(&mut model_scores) {
            let Some(shards) = scored.labeled_shards.take() else { continue };
            let metrics = compute_metrics(&model.artifact.model, scored.outputs, replicates, &shards);
            scored.metrics = Some(metrics.map_err(|error| model.add_context(error))?);
        }
        let mut result = comparison_json(&args, &models, &model_scores)?;
        result["warnings"] = json!(warnings);
        Ok(InspectionReport {
            text: comparison::model_comparison(&result, &context.style),
            json: result,
            warnings,
            ..InspectionReport::default()
        })
    }
}

/// Returns the job that prepares a model's rows, and the paths that it reads. Ignores `--table` overrides for tables
/// that only other models have.
pub(super) fn preparation_job(
    args: &CompareArgs,
    records: &[ModelRecord],
    record: &ModelRecord,
) -> Result<(Job, Vec<std::path::PathBuf>), CommandError> {
    let has_table =
        |record: &ModelRecord, name: &str| record.job.tables.iter().any(|table| table.name == split_flag_name(name).0);
    let belongs_to_other_model = |name: &str| !has_table(record, name) && records.iter().any(|other| has_table(other, name));
    let table: Vec<(String, String)> = args.table.iter().filter(|(name, _)| !belongs_to_other_model(name)).cloned().collect();
    let data_flags = ScoringDataFlags { table: &table, input: args.input.as_deref(), set: &args.set };
    let (job, roots) = data_flags.scoring_job(&data_flags.choose_tables(record.clone())?)?;
    // Keep the query column, because ranking metrics are computed per query.
    let columns = ColumnRoles {
        query: record.job.columns.query.clone(),
        categorical: Vec::new(),
        ignore: Vec::new(),
        ..job.columns.clone()
    };
    let forecast = job.forecast.as_ref().map(|forecast| forecast.selecting(sheaf_forecast::ExampleSelection::Latest));
    // Normalize the name and seed, so that jobs that prepare the same rows compare equal and share them.
    Ok((Job { columns, forecast, name: "compare".to_owned(), seed: 0, ..job }, roots))
}

/// Records in `job` the column types and features that `models` were trained with, so that its rows are read
/// accordingly.
fn configure_scoring_input(args: &ComparisonOptions, job: &mut Job, models: &[&ComparedModel]) {
    let training_tables =
        models.iter().find(|model| model.record.imported.is_none()).map_or(&[][..], |model| &model.record.tables[..]);
    let mut types: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, data_type) in models.iter().flat_map(|model| pipeline_features(&model.artifact.pipeline)) {
        types.entry(name).or_default().insert(data_type);
    }
    // Prepared rows are read with the types of the features. If the models disagree on one, each converts it itself.
    if args.is_input_prepared || training_tables.is_empty() {
        types.retain(|_, data_types| data_types.len() == 1);
    }
    let features: Vec<(String, String)> =
        types.into_iter().filter_map(|(name, mut data_types)| Some((name, data_types.pop_first()?))).collect();
    set_scoring_input(job, training_tables, &features, LabelUse::Required);
    if let Some(input) = &mut job.scoring {
        input.passthrough_columns = args.keep.iter().chain(&args.target).cloned().collect();
    }
}

/// Prepares the rows that training would have used. If there are none, or their label columns are absent, it prepares the rows
/// that `sheaf predict` would score.
async fn prepare_rows(
    mut job: Job,
    execution: &ExecutionContext,
    scratch: &std::path::Path,
) -> Result<PreparedRows, CommandError> {
    let now_ns = setup::now_ns();
    pin_now(&mut job, now_ns);
    let create_directory = |name: &str| {
        let directory = scratch.join(name);
        std::fs::create_dir_all(&directory)
            .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to create {}: {e}", directory.display())))?;
        Ok::<_, CommandError>(directory)
    };
    let labeled_plan = plan(&job, execution, now_ns).await;
    match labeled_plan {
        Ok(planned) => match prepare_dataset(&planned, execution, &create_directory("labelled")?).await {
            Ok(dataset) => {
                planned.warnings.iter().for_each(|warning| print_warning(warning));
                Box::pin(check_series(&job, execution, scratch, now_ns)).await?.iter().for_each(|warning| print_warning(warning));
                return Ok(PreparedRows { job, dataset, now_ns: planned.now_ns, has_labels: true });
            }
            Err(failure) if failure.code == Some(ErrorCode::NoRows) => {}
            Err(failure) => return Err(failure),
        },
        // An error that has nothing to do with the label occurs again below.
        Err(DataError::Job(_)) => {}
        Err(error) => return Err(error.into()),
    }
    if let Some(input) = &mut job.scoring {
        input.labels = LabelUse::Optional;
    }
    let planned = plan(&job, execution, now_ns).await?;
    planned.warnings.iter().for_each(|warning| print_warning(warning));
    let dataset = prepare_dataset(&planned, execution, &create_directory("unlabelled")?).await?;
    Ok(PreparedRows { job, dataset, now_ns: planned.now_ns, has_labels: false })
}

/// Returns the specification for reading the target column, or `None` for clustering.
///
/// This is normally the model's own. An imported model whose classes are just 0, 1, ... takes the class labels of
/// `primary_target`, the target of the first model that was not imported.
fn target_spec(compared: &ComparedModel, primary_target: Option<&TargetSpec>, column: &str) -> Option<TargetSpec> {
    let model_target = compared.artifact.pipeline.target.as_ref();
    let has_index_labels = |spec: &TargetSpec| spec.classes().iter().enumerate().all(|(i, class)| *class == i.to_string());
    let inherited_target = primary_target.filter(|primary_target| {
        compared.record.imported.is_some()
            && model_target.is_some_and(|model_target| {
                has_index_labels(model_target) && model_target.classes().len() == primary_target.classes().len()
            })
    });
    let numeric_target = || TargetSpec {
        column: column.to_owned(),
        data_type: sheaf_table_spec::feature_type::FeatureType::Float64,
        kind: TargetKind::Number,
    };
    let spec = inherited_target.or(model_target).cloned().unwrap_or_else(numeric_target);
    let task = compared.artifact.model.task();
    (task.has_metrics() && !task.is_evaluated_without_target()).then(|| TargetSpec { column: column.to_owned(), ..spec })
}

/// Scores the prepared rows with one model.
async fn score_model(
    args: &ComparisonOptions,
    compared: &ComparedModel,
    rows: &PreparedRows,
    primary_target: Option<&TargetSpec>,
    execution: &ExecutionContext,
) -> Result<ModelScores, CommandError> {
    let schema = rows.dataset.schema();
    let has_column = |name: &str| schema.column_with_name(name).is_some();
    let mut pipeline = compared.artifact.pipeline.clone();
    match_imported_names(&mut pipeline, &schema);
    // The target column is named by `--target`, else by the job, else by the model.
    let target_column = args
        .target
        .clone()
        .or_else(|| rows.job.columns.target.clone())
        .or_else(|| pipeline.target.as_ref().map(|t| t.column.clone()));
    if let Some(missing) = args.target.as_ref().filter(|target| !has_column(target)) {
        return Err(CommandError::usage(format!("target column `{missing}` not found in the data")));
    }
    let if_present = |name: &Option<String>| name.clone().filter(|name| has_column(name));
    // If the SQL that computes the label was dropped, use the column only when `--target` names it.
    let target_column =
        target_column.filter(|target_column| has_column(target_column) && (rows.has_labels || args.target.is_some()));
    let mut encoding = EncodingSpec {
        target: target_column.and_then(|target_column| target_spec(compared, primary_target, &target_column)),
        weight: if_present(&rows.job.columns.weight).filter(|_| rows.has_labels),
        query_id_column: if_present(&rows.job.columns.query),
        ..EncodingSpec::scoring(&pipeline)
    };
    let group_column = encoding.query_id_column.clone().or(if_present(&rows.job.columns.group));
    let supports_delong = group_column.is_none() && encoding.weight.is_none();
    // Top-k metrics do not follow from the scores of these rows.
    let target = encoding.target.as_ref().filter(|_| compared.artifact.model.task() != PredictionTask::Recommendation);
    let has_labels = target.is_some();
    let sketch = target.filter(|_| args.models.len() > 1).map(|target| {
        let mut sketch = compared.training_rows.clone();
        // `--target` may name the labels differently than training did.
        let columns = sketch.iter_mut().flat_map(|sketch| &mut sketch.identity.columns);
        let is_target = |name: &String| pipeline.target.as_ref().is_some_and(|trained| trained.column == *name);
        columns.filter(|(name, _)| is_target(name)).for_each(|(name, _)| name.clone_from(&target.column));
        seen_rows::check_sketch(&compared.reference, sketch, &schema)
    });
    // Append the bootstrap key (a per-row or per-group sampling key) to the encoded columns, and then the sketch's answer.
    encoding.add_auxiliary(AuxiliaryColumn::SamplingKey(group_column));
    if let Some(Ok(sketch)) = &sketch {
        encoding.add_auxiliary(AuxiliaryColumn::InSketch(Arc::clone(sketch)));
    }
    let id_names: Vec<String> = rows.job.columns.key.iter().chain(&args.keep).filter(|name| has_column(name)).cloned().collect();
    let mut inputs = encoding.inputs();
    inputs.extend(id_names.iter().cloned());
    inputs.sort();
    inputs.dedup();
    let reader = ShardReader::open(Arc::new(rows.dataset.clone()), execution.stores.clone(), Some(inputs)).await?;
    let compiled = encoding.compile(reader.schema(), &execution.create_session(rows.now_ns)).map_err(ExecutionError::from)?;
    let model = &compared.artifact.model;
    let (scorer, outputs) = (model.create_scorer(&pipeline.schema), model.output_count(&pipeline.schema));
    scorer.load_blobs(None).map_err(ExecutionError::from)?;
    let mut result = ModelScores {
        outputs,
        id_columns: vec![Vec::new(); id_names.len()],
        threshold: model.decision_threshold(),
        supports_delong,
        sketch,
        ..ModelScores::default()
    };
    let mut shards = Vec::new();
    let mut stream = std::pin::pin!(reader.shards(0..rows.dataset.shard_count()));
    while let Some(shard) = stream.next().await {
        let shard = shard?;
        for (name, values) in id_names.iter().zip(&mut result.id_columns) {
            let Some(array) = shard.batch.column_by_name(name) else { continue };
            let format_error = |e| CommandError::new(ExitReason::Failed, format!("column `{name}`: {e}"));
            let format = FormatOptions::default();
            let formatter = ArrayFormatter::try_new(array, &format).map_err(format_error)?;
            values.extend((0..array.len()).map(|row| formatter.value(row).to_string()));
        }
        let mut encoded: EncodedShard = compiled.encode(&shard).map_err(ExecutionError::from)?;
        if let Some(answers) = encoded.columns.pop_if(|_| matches!(result.sketch, Some(Ok(_)))) {
            let answer = |row: usize| answers.number(row).filter(|answer| !answer.is_nan()).map(|answer| answer == 1.0);
            result.is_training_row.extend((0..encoded.rows).map(answer));
        }
        let bootstrap_column = encoded.columns.pop();
        result.bootstrap_keys.extend((0..encoded.rows).filter_map(|row| bootstrap_column.as_ref()?.number(row)));
        let scores = scorer.try_predict(&encoded, 0..encoded.rows).map_err(ExecutionError::from)?;
        result.target.extend(encoded.target.iter().flat_map(|target| target.iter().copied()));
        let output_column = |output: usize| EncodedColumn::F64(scores.iter().skip(output).step_by(outputs).copied().collect());
        // Keep the target, weights and groups, and replace the features with the scores.
        shards.push(EncodedShard { columns: (0..outputs).map(output_column).chain(bootstrap_column).collect(), ..encoded });
        result.scores.extend(scores);
    }
    result.row_numbers = (0..result.bootstrap_keys.len()).collect();
    result.labeled_shards = has_labels.then_some(shards);
    Ok(result)
}

/// Removes from every model's scores the rows that any model was trained on, and returns the warnings about it.
fn exclude_training_rows(args: &ComparisonOptions, models: &[ComparedModel], model_scores: &mut [ModelScores]) -> Vec<String> {
    let key_count = id_column_names(args, models).len() - args.keep.len();
    let mut review = OverlapReview::new("rows".to_owned());
    let mut masks: Vec<Vec<bool>> = model_scores.iter().map(|scored| vec![true; scored.row_numbers.len()]).collect();
    let mut has_exclusions = false;
    for (model, scored) in models.iter().zip(&*model_scores) {
        let sketch = match &scored.sketch {
            None => continue,
            Some(Ok(sketch)) => sketch,
            Some(Err(warning)) => {
                review.warnings.push(warning.clone());
                continue;
            }
        };
        let answers = &scored.is_training_row;
        let checked = answers.iter().flatten().count() as u64;
        let matches = answers.iter().filter(|answer| **answer == Some(true)).count() as u64;
        if !review.needs_exclusion(&model.reference, sketch, RowOverlap { rows: answers.len() as u64, checked, matches }) {
            continue;
        }

        has_exclusions = true;
        for ((other_model, other), is_kept) in models.iter().zip(&*model_scores).zip(&mut masks) {
            // `comparison_json` reports rows that cannot be matched.
            let row_matches = match_rows(other, scored, other_model.table_index == model.table_index, key_count);
            for (is_kept, row) in is_kept.iter_mut().zip(row_matches.unwrap_or_default()) {
                *is_kept &= row.is_none_or(|row| answers[row] == Some(false));
            }
        }
    }

    let count_kept = |mask: &Vec<bool>| mask.iter().filter(|is_kept| **is_kept).count() as u64;
    let remaining = masks.iter().map(count_kept).min().unwrap_or_default();
    if has_exclusions && review.accept_exclusions(remaining, masks[0].len() as u64) {
        model_scores.iter_mut().zip(&masks).for_each(|(scored, is_kept)| scored.retain_rows(is_kept));
    }
    review.warnings
}

/// Computes the task's default metrics and their bootstrap replicates.
///
/// The columns of each shard are the scores, followed by the bootstrap keys.
fn compute_metrics(
    model: &Model,
    outputs: usize,
    replicates: u32,
    shards: &[EncodedShard],
) -> Result<AssessmentResult, CommandError> {
    let names = default_metric_names(model.task()).into_iter().map(str::to_owned).collect();
    let assessment = AssessmentSpec::new(model.task(), Vec::new(), outputs, DataSplit::Train, names);
    let feature =
        |index: usize| EncodedFeature { name: index.to_string(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let spec = ProgramSpec {
        name: model_assessment::NAME.to_owned(),
        params: json!(AssessmentSpec {
            threshold: model.decision_threshold(),
            skips_unscored_rows: model.kind().skips_unscored_rows(),
            sampling_key_column: Some(outputs),
            replicates,
            ..assessment
        }),
        schema: EncodedSchema { features: (0..=outputs).map(feature).collect(), classes: Vec::new() },
    };
    let failed =
        |e: &dyn std::fmt::Display| CommandError::new(ExitReason::Failed, format!("failed to evaluate the predictions: {e}"));
    let program = registry::build(&spec).map_err(|e| failed(&e))?;
    let value = program::run(&*program, shards).map_err(|e| failed(&e))?;
    serde_json::from_value(value).map_err(|e| failed(&e))
}

/// Tests for each metric whether `candidate` differs from `baseline`.
///
/// Returns `None` unless both models scored the same rows with the same labels and bootstrap keys, which a paired test
/// requires.
fn significance_tests(
    task: PredictionTask,
    baseline: &ModelScores,
    candidate: &ModelScores,
    row_matches: &[Option<usize>],
) -> Option<Map<String, Value>> {
    let (first_metrics, other_metrics) = (baseline.metrics.as_ref()?, candidate.metrics.as_ref()?);
    let row_matches: Vec<usize> = row_matches.iter().copied().collect::<Option<_>>()?;
    let has_same_key_and_label = |(row, other_row): (usize, &usize)| {
        (baseline.bootstrap_keys[row], baseline.target[row])
            == (candidate.bootstrap_keys[*other_row], candidate.target[*other_row])
    };
    if row_matches.len() != candidate.bootstrap_keys.len() || !row_matches.iter().enumerate().all(has_same_key_and_label) {
        return None;
    }
    let confidence_level = ConfidenceSpec::default().level;
    let test_metric = |name: &String| {
        let test = if name == "auc" && baseline.supports_delong && candidate.supports_delong {
            let aligned_scores: Vec<f64> = row_matches.iter().map(|other_row| candidate.scores[*other_row]).collect();
            MetricDifference::delong(
                &baseline.scores,
                &aligned_scores,
                &baseline.target.iter().map(|class| *class == 1.0).collect::<Vec<_>>(),
                confidence_level,
            )?
        } else {
            let difference = other_metrics.models[0].value(name)? - first_metrics.models[0].value(name)?;
            MetricDifference::paired(
                difference,
                &first_metrics.replicate_values(name),
                &other_metrics.replicate_values(name),
                confidence_level,
            )?
        };
        let mut entry = json!(test);
        entry["verdict"] = json!(test.verdict(MetricDefinition::parse(task, name).ok()?.higher_is_better));
        Some((name.clone(), entry))
    };
    Some(first_metrics.models[0].metrics.keys().filter_map(test_metric).collect())
}

/// Returns the largest absolute difference between two predictions for a row, and whether the predicted classes differ.
fn prediction_distance(task: PredictionTask, a: &[f64], b: &[f64], thresholds: [f64; 2]) -> (f64, bool) {
    let max_difference = a.iter().zip(b).map(|(a, b)| (a - b).abs()).fold(0.0, f64::max);
    let class = |scores: &[f64], threshold: f64| match task {
        PredictionTask::Binary => usize::from(scores[0] >= threshold),
        PredictionTask::Multiclass => most_probable_class(scores),
        _ => 0,
    };
    (max_difference, class(a, thresholds[0]) != class(b, thresholds[1]))
}

/// Returns, for each row of `first`, the index of the matching row of `other`: by position if they share their rows,
/// otherwise by key.
fn match_rows(first: &ModelScores, other: &ModelScores, same_rows: bool, key_count: usize) -> Result<Vec<Option<usize>>, String> {
    let row_count = |scored: &ModelScores| scored.scores.len() / scored.outputs;
    if same_rows {
        return Ok((0..row_count(first)).map(Some).collect());
    }
    if key_count == 0 || first.id_columns.len() < key_count || other.id_columns.len() < key_count {
        return Err("their jobs use different `prepare` SQL and have no `columns.key` to match rows by".to_owned());
    }
    let key = |scored: &ModelScores, row: usize| {
        scored.id_columns[..key_count].iter().map(|values| values[row].clone()).collect::<Vec<_>>()
    };
    let row_by_key: HashMap<Vec<String>, usize> = (0..row_count(other)).map(|row| (key(other, row), row)).collect();
    Ok((0..row_count(first)).map(|row| row_by_key.get(&key(first, row)).copied()).collect())
}

/// Builds the JSON result: the metrics of each model, and its differences from the first model.
fn comparison_json(
    args: &ComparisonOptions,
    compared_models: &[ComparedModel],
    model_scores: &[ModelScores],
) -> Result<Value, CommandError> {
    let first = &model_scores[0];
    let task = compared_models[0].artifact.model.task();
    let model_json = |(compared, scored): (&ComparedModel, &ModelScores)| {
        let metrics = scored.metrics.as_ref().map(|assessment| &assessment.models[0].metrics);
        let undefined = scored.metrics.as_ref().map(|assessment| &assessment.models[0].undefined);
        json!({
            "reference": compared.reference, "name": compared.record.name, "version": compared.record.version, "sha256": compared.record.sha256,
            "rows": scored.scores.len() / scored.outputs, "metrics": metrics, "undefined": undefined,
        })
    };
    let models: Vec<Value> = compared_models.iter().zip(model_scores).map(model_json).collect();
    let key_count = id_column_names(args, compared_models).len() - args.keep.len();
    let mut differences = Vec::new();
    for (compared, other) in compared_models.iter().zip(model_scores).skip(1) {
        let mismatch_error = |reason: String| {
            CommandError::usage(format!(
                "{} and {}: {reason}\n  hint: pass prepared data with --input",
                args.models[0], compared.reference
            ))
        };
        if first.outputs != other.outputs {
            return Err(mismatch_error("the models have different numbers of classes".to_owned()));
        }
        let row_matches = match_rows(first, other, compared.table_index == compared_models[0].table_index, key_count)
            .map_err(mismatch_error)?;
        differences.push(difference_json(
            args,
            task,
            first,
            other,
            &row_matches,
            &id_column_names(args, compared_models),
            &compared.reference,
        ));
    }
    Ok(json!({"task": task, "models": models, "differences": differences}))
}

/// Returns the names of the columns that identify rows in the output: the key, followed by the `--keep` columns.
fn id_column_names(args: &ComparisonOptions, models: &[ComparedModel]) -> Vec<String> {
    let primary = models.iter().find(|model| model.record.imported.is_none()).unwrap_or(&models[0]);
    primary.record.job.columns.key.iter().chain(&args.keep).cloned().collect()
}

/// Summarizes the differences between two models' predictions, and lists the rows that differ most.
///
/// In the JSON, `mean` and `largest` summarize the absolute differences, `other_class` counts the rows whose predicted
/// class differs, and `furthest` lists the rows with the largest differences.
fn difference_json(
    args: &ComparisonOptions,
    task: PredictionTask,
    first: &ModelScores,
    other: &ModelScores,
    row_matches: &[Option<usize>],
    id_names: &[String],
    reference: &str,
) -> Value {
    let outputs = first.outputs;
    let row_scores = |scored: &ModelScores, row: usize| scored.scores[row * outputs..(row + 1) * outputs].to_vec();
    let (mut sum, mut max_distance, mut class_changes, mut distances) = (0.0, 0.0_f64, 0_u64, Vec::new());
    for (row, other_row) in row_matches.iter().enumerate() {
        let Some(other_row) = other_row else { continue };
        let (distance, class_differs) = prediction_distance(
            task,
            &row_scores(first, row),
            &row_scores(other, *other_row),
            [first.threshold, other.threshold],
        );
        if distance.is_nan() {
            continue;
        }
        sum += distance;
        max_distance = max_distance.max(distance);
        class_changes += u64::from(class_differs);
        distances.push((distance, row, *other_row));
    }
    let rows = distances.len();
    // Each entry is `(distance, row, other_row)`. Sort by decreasing distance, and break ties by row index.
    distances.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
    let top_rows = distances.iter().take(args.rows).filter(|(distance, ..)| *distance > 0.0).map(|(distance, row, other_row)| {
        let id_values = id_names.iter().zip(&first.id_columns).map(|(name, values)| (name.clone(), json!(values[*row])));
        let columns: Map<String, Value> = id_values.collect();
        json!({
            "row": first.row_numbers[*row], "columns": columns, "target": first.target.get(*row),
            "predictions": [row_scores(first, *row), row_scores(other, *other_row)], "difference": distance,
        })
    });
    json!({
        "model": reference, "rows": rows, "mean": if rows > 0 { sum / rows as f64 } else { 0.0 }, "largest": max_distance,
        "other_class": task.predicts_class().then_some(class_changes),
        "tests": significance_tests(task, first, other, row_matches),
        "furthest": top_rows.collect::<Vec<_>>(),
    })
}
