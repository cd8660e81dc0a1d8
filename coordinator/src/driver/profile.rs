//! Training data profile: statistics of the training columns and of the model's predictions.
//!
//! The profile is stored with the model. It is the reference for drift detection, and tells a comparison of models which
//! rows this one was trained on.

use std::collections::{BTreeMap, HashMap};

use serde::de::DeserializeOwned;
use serde_json::json;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::FitRequest;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::statistics::training_profile::{self, seen_rows};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_learn::model::packed::PackedModel;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::profile::{ColumnProfile, ProfileOutput, ProfileSampler};
use sheaf_learn_statistics::row_sketch::{RowSketch, RowSketchPass};
use sheaf_model_registry::models::{ModelId, ModelRegistry, RegistryError};
use sheaf_model_registry::profile::TrainingProfile;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;

use super::folds::HoldoutModels;
use super::inner_holdout::InnerHoldout;
use super::{JobDriver, phases};
use crate::jobs::validate::stops_early;

/// Profiles the prepared columns.
pub async fn profile_columns(
    driver: &mut JobDriver,
    job: &Job,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<ProfileOutput, ExecutionError> {
    if let Some(profile) = driver.enter_phase("profile", "").await? {
        return Ok(profile);
    }
    let request = training_profile::request(job, &dataset_plan.schema, dataset.rows());
    let mut profile: ProfileOutput = compute(driver, dataset, request).await?;
    let data_types: HashMap<&String, &String> =
        dataset_plan.dataset.columns.iter().map(|column| (&column.name, &column.kind)).collect();
    profile.columns.retain(|column| data_types.contains_key(&column.name) || !column.name.is_empty());
    for column in &mut profile.columns {
        column.data_type = data_types.get(&column.name).map(|data_type| (*data_type).clone()).unwrap_or_default();
    }
    driver.finish_phase(&profile).await?;
    Ok(profile)
}

/// The maximum number of point-in-time feature columns listed in the note about missing values.
const MAX_LISTED_COLUMNS: usize = 5;

/// Reports point-in-time (`history`) features with missing values, which occur when, for example, a customer is new.
pub fn report_missing_history(driver: &JobDriver, job: &Job, profile: &ProfileOutput) {
    let history_columns: Vec<&String> = job.tables.iter().flat_map(|table| &table.generated_columns).collect();
    let mut incomplete_columns: Vec<&ColumnProfile> =
        profile.columns.iter().filter(|c| c.missing > 0 && history_columns.contains(&&c.name)).collect();
    incomplete_columns.sort_by(|a, b| b.missing.cmp(&a.missing).then(a.name.cmp(&b.name)));
    if incomplete_columns.is_empty() {
        return;
    }
    let describe_missing = |column: &&ColumnProfile| {
        let percent = 100.0 * column.missing as f64 / column.rows.max(1) as f64;
        format!("{} in {percent:.1} % of the rows", column.name)
    };
    let mut text = format!(
        "missing history values: {}",
        incomplete_columns.iter().take(MAX_LISTED_COLUMNS).map(describe_missing).collect::<Vec<_>>().join(", ")
    );
    if incomplete_columns.len() > MAX_LISTED_COLUMNS {
        text.push_str(&format!(", and {} more columns", incomplete_columns.len() - MAX_LISTED_COLUMNS));
    }
    driver.emit(WatchEvent::Note(v1::Note { text }));
}

/// Returns the sample of training rows whose predictions are profiled.
pub fn prediction_sample(job: &Job, dataset: &Dataset) -> ProfileSampler {
    training_profile::sample_spec(job, dataset.rows())
}

/// The number of held-out rows from which their predictions are the reference for drift.
const MIN_HELD_OUT_ROWS: u64 = 100;

/// A trained model with its rows.
pub struct ProfiledModel<'a> {
    /// The job, with the split that the final model was trained with.
    pub job: &'a Job,
    pub artifact: &'a ModelArtifact,
    pub plan: &'a DatasetPlan,
    pub dataset: &'a Dataset,
    /// The series of a forecast.
    pub series: Option<&'a (DatasetPlan, Dataset)>,
    pub(super) inner: Option<&'a InnerHoldout>,
}

impl ProfiledModel<'_> {
    /// Completes the profiles of the columns and the predictions that earlier phases have computed.
    pub async fn compute_profile(
        &self,
        driver: &mut JobDriver,
        split_rows: BTreeMap<String, u64>,
        (columns, predictions): (Vec<ColumnProfile>, Option<Vec<ColumnProfile>>),
    ) -> Result<TrainingProfile, ExecutionError> {
        let split_rows = DataSplit::ALL.map(|split| split_rows.get(split.name()).copied().unwrap_or_default());
        let predictions = match predictions {
            Some(predictions) => predictions,
            None => self.profile_predictions(driver, DataSplit::Train, self.dataset.rows()).await?,
        };
        let mut profile = TrainingProfile::new(columns, predictions);

        if let Some(((plan, dataset), series_job)) = self.series.zip(self.job.series_job()) {
            let request = training_profile::request(&Job { split: None, ..series_job }, &plan.schema, dataset.rows());
            profile.series = compute::<ProfileOutput>(driver, dataset, request).await?.columns;
        } else if let Some(split) = self.find_held_out_split(split_rows).filter(|_| !profile.predictions.is_empty()) {
            profile.held_out_predictions = self.profile_predictions(driver, split, split_rows[split as usize]).await?;
        } else if let Some(InnerHoldout { job, folds, .. }) = self.inner.filter(|inner| inner.folds.rows() >= MIN_HELD_OUT_ROWS) {
            let (pipeline, model) =
                HoldoutModels { folds: Some(folds), artifact: self.artifact }.load(driver, /* fold */ 0).await?;
            let held_out = ProfiledModel { job, artifact: &ModelArtifact::new(pipeline, model), ..*self };
            profile.held_out_predictions = held_out.profile_predictions(driver, DataSplit::Validation, folds.rows()).await?;
        }
        if self.artifact.model.task().has_metrics() {
            profile.training_rows = self.sketch_training_rows(driver, split_rows).await?;
        }
        Ok(profile)
    }

    fn find_held_out_split(&self, split_rows: [u64; 3]) -> Option<DataSplit> {
        // The counts may date from before a search moved the validation rows to the training split.
        let has_validation = self.job.split.as_ref().is_some_and(SplitSpec::has_validation) && !self.job.refits();
        let mut splits = std::iter::once(DataSplit::Test).chain(has_validation.then_some(DataSplit::Validation));
        splits.find(|split| split_rows[*split as usize] >= MIN_HELD_OUT_ROWS)
    }

    /// Profiles the predictions for a sample of a data split that has at most `rows` rows.
    async fn profile_predictions(
        &self,
        driver: &mut JobDriver,
        split: DataSplit,
        rows: u64,
    ) -> Result<Vec<ColumnProfile>, ExecutionError> {
        let ModelArtifact { pipeline, model, .. } = self.artifact;
        // The `draw` parameter selects the sample of rows to score.
        let params = json!({"model": PackedModel(model), "split": split, "draw": training_profile::sample_spec(self.job, rows)});
        let program = ProgramSpec { name: "predictions".into(), params, schema: pipeline.schema.clone() };
        let request = FitRequest { label: "predictions".into(), encoding: EncodingSpec::features(self.job, pipeline), program };
        compute(driver, self.dataset, request).await
    }

    /// Sketches the rows on which any part of the model was fitted or selected. Returns `None` if some are unknown.
    async fn sketch_training_rows(
        &self,
        driver: &mut JobDriver,
        split_rows: [u64; 3],
    ) -> Result<Option<RowSketch>, ExecutionError> {
        let job = self.job;
        let schema = &self.plan.schema;
        let includes_validation = job.tune.is_some()
            || job.refits_forecast()
            || job.evaluate.needs_holdout()
            || job.train.as_ref().is_some_and(stops_early);
        let [train_rows, validation_rows, _] = split_rows;
        let rows = train_rows + if includes_validation { validation_rows } else { 0 };
        let request = |identity| seen_rows::sketch_request(job, schema, &RowSketchPass { identity, rows, includes_validation });

        if let Some(earlier) = driver.warm_start_model.clone() {
            let earlier_rows = load_training_rows(&driver.context.registry, &earlier).await?;
            // Without them, each comparison with this model warns that it cannot be checked.
            let Ok(earlier_rows) = seen_rows::check_sketch(&earlier.reference, earlier_rows, schema) else { return Ok(None) };
            let mut sketch: RowSketch = compute(driver, self.dataset, request(earlier_rows.identity.clone())).await?;
            sketch.extend(&earlier_rows);
            return Ok(Some(sketch));
        }

        // The key is a last resort, because it may be absent or renumbered in another export of the same rows.
        let identify = |with_key| seen_rows::identify_rows(job, &self.artifact.pipeline, schema, rows, with_key);
        let sketch = compute(driver, self.dataset, request(identify(false))).await?;
        if seen_rows::needs_key(job, &sketch) {
            return compute(driver, self.dataset, request(identify(true))).await;
        }
        Ok(Some(sketch))
    }
}

/// Loads the sketch of a stored model's training rows. A model that is no longer in the registry has none.
pub async fn load_training_rows(registry: &ModelRegistry, model: &ModelId) -> Result<Option<RowSketch>, ExecutionError> {
    match registry.resolve(&model.pinned_reference()).await {
        Ok(record) => TrainingProfile::load_training_rows(&registry.documents(), &record).await,
        Err(RegistryError::NotFound(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Runs one stage, and decodes its result.
pub async fn compute<T: DeserializeOwned>(
    driver: &mut JobDriver,
    dataset: &Dataset,
    request: FitRequest,
) -> Result<T, ExecutionError> {
    let label = request.label.clone();
    let (value, _) = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ false).await?;
    serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read the result of `{label}`: {e}")))
}
