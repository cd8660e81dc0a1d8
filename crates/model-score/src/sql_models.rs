//! Models that SQL calls: pins them when a job or query is accepted, and loads them where its plan runs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::score::{ScorerSpec, StreamingScorer, pipeline_features};
use sheaf_data_formats::convert::default_parse_options;
use sheaf_data_formats::types;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_job_spec::{ContributionOutput, Job, MAX_CONTRIBUTIONS};
use sheaf_model_registry::models::{ModelRegistry, RegistryError};
use sheaf_sql_operators::expressions::model_source::{BatchScorer, ModelLoader, ModelSource};
use sheaf_sql_operators::expressions::models::parse_columns;
use sheaf_sql_planner::session::create_session;
use sheaf_sql_spec::sql_models::{ModelOutput, SqlModel, SqlModels};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

/// The time for which a model stays in memory after a task has opened it, so that the next task need not load it.
const RETENTION: Duration = Duration::from_secs(60);

/// Pins the models that a job calls. A job that is retried or reproduced keeps the versions that it has.
pub async fn pin_job_models(registry: &ModelRegistry, job: &mut Job) -> Result<(), ExecutionError> {
    let mut calls = job.list_model_calls();
    // A job inherits the parameters, functions and pins of its `model`. Validation reports a model that cannot be read.
    if !calls.as_ref().is_ok_and(Vec::is_empty)
        && let Some(reference) = &job.model
        && let Ok(record) = registry.resolve(reference).await
    {
        let mut merged = job.clone();
        merged.inherit_python(&record.job);
        merged.params = record.job.params.into_iter().chain(job.params.clone()).collect();
        calls = merged.list_model_calls();
        job.sql_models.extend(record.job.sql_models);
    }
    let models = pin_models(registry, calls?, &job.sql_models).await?;
    job.sql_models = models;
    Ok(())
}

/// Pins the models of `calls`, each of which is a key path and a reference. References in `pinned` keep their version.
pub fn pin_models<'a>(
    registry: &'a ModelRegistry,
    calls: Vec<(String, String)>,
    pinned: &'a SqlModels,
) -> BoxFuture<'a, Result<SqlModels, ExecutionError>> {
    Box::pin(async move {
        let mut models = SqlModels::new();
        for (path, reference) in calls {
            if models.contains_key(&reference) {
                continue;
            }
            let identity = match pinned.get(&reference) {
                Some(model) => [model.version.clone(), model.sha256.clone(), model.artifact.clone()],
                None => match registry.resolve(&reference).await {
                    Ok(record) if record.job.forecast.is_some() => {
                        let message = format!("{reference} forecasts from the history of each series, so SQL cannot call it");
                        let hint = format!("run `sheaf predict {reference} --table NAME=PATH --to DIR`, and query its output");
                        return Err(JobError::at(path, message).hint(hint).into());
                    }
                    Ok(record) => [record.pinned_reference(), record.sha256, record.artifact],
                    Err(RegistryError::Store(error)) => return Err(error),
                    Err(other) => return Err(JobError::at(path, other.to_string()).into()),
                },
            };
            models.insert(reference, describe_model(registry, identity, &path).await?);
        }
        Ok(models)
    })
}

/// Reads the signature of a model from its artifact. A signature that a client has sent is not trusted.
async fn describe_model(registry: &ModelRegistry, identity: [String; 3], path: &str) -> Result<SqlModel, ExecutionError> {
    let [version, sha256, document] = identity;
    let artifact = ModelArtifact::load(&registry.documents(), &document, &sha256).await?;
    if artifact.pipeline.runs_python() || artifact.model.kind().uses_python() {
        let error = JobError::at(path, format!("{version} runs Python code, so SQL cannot call it"));
        return Err(error.hint("score the rows with `sheaf predict`, and join its output").into());
    }
    let (inputs, blobs) = (pipeline_features(&artifact.pipeline), artifact.model.base_model().kind().blob_hashes());
    let (target, classes) = artifact.pipeline.target.as_ref().map(|target| (target.column.clone(), target.classes())).unzip();
    let schema = compile(artifact, &inputs, ModelOutput::Details, &registry.json_store().stores)?.schema();
    let outputs: Vec<(String, String)> =
        schema.fields().iter().map(|field| (field.name().clone(), types::name(field.data_type()))).collect();
    // An anomaly detector may have a target with classes, but it has no probabilities.
    let has_probabilities = outputs.get(1).is_some_and(|(name, _)| name.starts_with("probability"));
    let classes = classes.filter(|_| has_probabilities).unwrap_or_default();
    Ok(SqlModel { version, sha256, artifact: document, blobs, inputs, outputs, target, classes })
}

fn compile(
    artifact: ModelArtifact,
    inputs: &[(String, String)],
    output: ModelOutput,
    stores: &StoreRegistry,
) -> Result<StreamingScorer, ExecutionError> {
    let mut spec = ScorerSpec::new(artifact.pipeline, artifact.model);
    spec.mean_contributions = artifact.mean_contributions;
    spec.details.margins = output == ModelOutput::Margins;
    spec.details.leaves = output == ModelOutput::Leaves;
    spec.details.explain = (output == ModelOutput::Attributions).then_some(ContributionOutput::Largest(MAX_CONTRIBUTIONS as u32));
    let schema = parse_columns(inputs)?;
    let session = create_session(stores, sheaf_data_storage::timestamp::now_ns());
    Ok(StreamingScorer::for_prepared_rows(&spec, &schema, &default_parse_options(), &session)?)
}

/// Returns the source of the models in `store`, which are read on the current runtime.
pub fn open_model_source(stores: &StoreRegistry, store: &str) -> ModelSource {
    StoredModelLoader::new(stores.clone(), Handle::current()).into_source(store)
}

/// The loader of a process. All plans that use a model share one copy of it.
#[derive(Debug)]
pub struct StoredModelLoader {
    stores: StoreRegistry,
    runtime: Handle,
    models: Mutex<HashMap<(String, SqlModel), Weak<LazyModel>>>,
}

impl StoredModelLoader {
    /// Creates a loader that reads through `stores` on `runtime`, which must be multi-threaded.
    pub fn new(stores: StoreRegistry, runtime: Handle) -> Self {
        Self { stores, runtime, models: Mutex::default() }
    }

    /// Returns the source of the models in `store`.
    pub fn into_source(self, store: &str) -> ModelSource {
        ModelSource { store: store.to_owned(), loader: Some(Arc::new(self)) }
    }

    /// Returns a model, which stays in memory from its first use for as long as the result is held.
    pub(crate) fn share(&self, store: &str, model: &SqlModel) -> Arc<LazyModel> {
        let mut models = self.models.lock().unwrap_or_else(PoisonError::into_inner);
        models.retain(|_, shared| shared.strong_count() > 0);
        let entry = models.entry((store.to_owned(), model.clone())).or_default();
        if let Some(shared) = entry.upgrade() {
            return shared;
        }
        let (stores, runtime) = (self.stores.clone(), self.runtime.clone());
        let shared =
            Arc::new(LazyModel { stores, runtime, store: store.to_owned(), model: model.clone(), scorers: Default::default() });
        *entry = Arc::downgrade(&shared);
        shared
    }
}

impl ModelLoader for StoredModelLoader {
    fn open(&self, store: &str, model: &SqlModel) -> Arc<dyn BatchScorer> {
        let shared = self.share(store, model);
        let retained = Arc::clone(&shared);
        self.runtime.spawn(async move {
            tokio::time::sleep(RETENTION).await;
            drop(retained);
        });
        shared
    }
}

/// A model that is loaded on its first use.
pub(crate) struct LazyModel {
    stores: StoreRegistry,
    runtime: Handle,
    store: String,
    model: SqlModel,
    /// The scorer of the predictions, and one for each optional output.
    scorers: [OnceCell<StreamingScorer>; 4],
}

impl LazyModel {
    pub(crate) async fn load(&self) -> Result<&StreamingScorer, ExecutionError> {
        self.load_for(ModelOutput::Details).await
    }

    async fn load_for(&self, output: ModelOutput) -> Result<&StreamingScorer, ExecutionError> {
        self.find_cell(output).get_or_try_init(|| self.read(output)).await
    }

    fn find_cell(&self, output: ModelOutput) -> &OnceCell<StreamingScorer> {
        let [predictions, margins, leaves, attributions] = &self.scorers;
        match output {
            ModelOutput::Prediction | ModelOutput::Probability | ModelOutput::Details | ModelOutput::MlPredict => predictions,
            ModelOutput::Margins => margins,
            ModelOutput::Leaves => leaves,
            ModelOutput::Attributions => attributions,
        }
    }

    async fn read(&self, output: ModelOutput) -> Result<StreamingScorer, ExecutionError> {
        let documents = DocumentStore::new(self.stores.clone(), &self.store);
        let artifact = ModelArtifact::load(&documents, &self.model.artifact, &self.model.sha256).await?;
        compile(artifact, &self.model.inputs, output, &self.stores)
    }
}

impl BatchScorer for LazyModel {
    fn score(&self, rows: &RecordBatch, output: ModelOutput) -> Result<RecordBatch, DataError> {
        let subject = || format!("model {}", self.model.version);
        let scorer = match self.find_cell(output).get() {
            Some(scorer) => scorer,
            None => {
                tokio::task::block_in_place(|| self.runtime.block_on(self.load_for(output))).map_err(|error| {
                    match error.kind {
                        ExecutionErrorKind::Data if !error.retry => DataError::input(subject(), error.message),
                        _ => DataError::internal(subject(), error.message),
                    }
                })?
            }
        };
        scorer.score(rows).map_err(|error| DataError::input(subject(), error.to_string()))
    }
}
