//! Checks at planning time that a job's Delta tables, partitions and text files accept its output columns.
//!
//! Some columns are known only after fitting: the features, and the probabilities of a multiclass model. The job driver
//! checks those before it writes the first row.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Schema, SchemaRef};
use sheaf_cluster_requests::job_request::{predict_request_for_section, section_target};
use sheaf_data_features::encoding::list_prediction_fields;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::plan::write_scope::WritingJob;
use sheaf_data_formats::text::text_output::check_line_column;
use sheaf_data_output::OutputTarget;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{Job, PredictSection, PredictionDetails};
use sheaf_learn::model::conformal::BOUND_COLUMNS;
use sheaf_model_score::existing_model_job::ExistingModelJob;

use super::{ValidatedJobPlan, ValidationSources, task_of};

/// Checks every output of a planned job.
pub async fn check(
    sources: &ValidationSources<'_>,
    job: &Job,
    plan: &ValidatedJobPlan,
    now_ns: i64,
) -> Result<(), ExecutionError> {
    let job = plan.existing_model.as_ref().map_or(job, |existing| &existing.job);
    let stores = &sources.execution.stores;
    let writer = WritingJob { job, stores, now_ns };
    let output_target = |section: &str| {
        let target = OutputTarget { workers: sources.execution.inference().workers.cloned(), ..section_target(job, section)? };
        Some(writer.add_scope(target, None))
    };
    // Each entry is `(job-file path, target, (known columns, whether that list is complete))`.
    let mut outputs = Vec::new();
    if let Some(target) = output_target("prepared") {
        outputs.push(("write.prepared", target, (Arc::clone(&plan.prepared_schema), true)));
    }
    if let Some(target) = output_target("features") {
        let role_columns = [&job.columns.target, &job.columns.weight, &job.columns.offset].into_iter().flatten();
        let passthrough_fields = select_fields(&plan.prepared_schema, job.columns.key.iter().chain(role_columns));
        outputs.push(("write.features", target, (Arc::new(Schema::new(passthrough_fields)), false)));
    }
    if let (Some(section), Some(input_schema), Some(target)) = (&job.predict, &plan.scored_schema, output_target("predict")) {
        let checks_columns =
            !target.partition_by.is_empty() || target.find_connection_table().is_some() || target.is_delta_table(stores).await?;
        let columns = match plan.existing_model.as_ref().filter(|_| checks_columns) {
            Some(existing) => (columns_of_existing_model(sources, existing, section, input_schema, now_ns).await?, true),
            None => columns_before_training(job, section, input_schema),
        };
        outputs.push(("predict.to", target, columns));
    }
    let mut errors = Vec::new();
    if let (Some(target), Some(_)) = (output_target("prepared"), &job.write.text) {
        errors.extend(check_line_column(&plan.prepared_schema, &job.write.partition_by).err());
        if target.is_delta_table(stores).await? {
            errors.push(
                JobError::at("write.text", format!("{} is a Delta table", target.location)).hint("choose another directory"),
            );
        }
    }
    for (path, target, (columns, is_complete)) in outputs {
        // A directory has no versions, so the phases after the commit would find other files.
        if !job.only_writes()
            && target.find_connection_table().is_none()
            && !writer.list_tables_at(&target.location).is_empty()
            && !target.is_delta_table(stores).await?
        {
            let error = JobError::at(path, format!("the job also reads {}, which is not a Delta table", target.location));
            errors.push(error.hint("write to another directory, or in a job that has only `prepare` and `write.prepared`"));
        }
        match target.check_columns(stores, columns, is_complete).await {
            Ok(()) => {}
            Err(failure) if failure.errors.is_empty() => return Err(failure),
            Err(failure) => errors.extend(failure.errors.into_iter().map(|error| JobError { path: path.to_owned(), ..error })),
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(ExecutionError::job(errors)) }
}

/// Returns the schema of the predictions that an existing model will write.
async fn columns_of_existing_model(
    sources: &ValidationSources<'_>,
    existing: &ExistingModelJob,
    section: &PredictSection,
    input_schema: &SchemaRef,
    now_ns: i64,
) -> Result<SchemaRef, ExecutionError> {
    let artifact = ModelArtifact::load(sources.documents, &existing.model.artifact, &existing.model.sha256).await?;
    let request = predict_request_for_section(&existing.job, section, existing.model.clone())?;
    let session = sources.execution.create_session(now_ns);
    Ok(sheaf_model_score::scored_output(artifact, &request, None, input_schema)
        .compile(Arc::clone(input_schema), &session)?
        .schema())
}

/// Returns the columns that the job's model will write, as far as they are known before training, and whether that list
/// is complete.
fn columns_before_training(job: &Job, section: &PredictSection, input_schema: &Schema) -> (SchemaRef, bool) {
    if let Some(query) = section.details.query {
        let names = job.columns.recommender_column(query.input_side()).into_iter().chain(&section.keep);
        return (Arc::new(Schema::new(select_fields(input_schema, names))), false);
    }
    let task = job.train.as_ref().filter(|train| !train.is_auto()).map(task_of);
    let mut fields = select_fields(input_schema, job.columns.key.iter().chain(&section.keep));
    // The classes and their type are not known until the target is fitted, so `Null` is a placeholder.
    fields.extend(task.into_iter().flat_map(|task| list_prediction_fields(task, &DataType::Null, &[])));
    if task.is_some() && job.evaluate.prediction_intervals.is_some() {
        fields.extend(BOUND_COLUMNS.map(|name| Field::new(name, DataType::Float64, true)));
    }
    let is_complete = task.is_some_and(|task| !task.info().has_model_outputs);
    (Arc::new(Schema::new(fields)), is_complete && section.details == PredictionDetails::default())
}

/// Returns the fields of `schema` that are listed in `names`, in schema order and without duplicates.
fn select_fields<'n>(schema: &Schema, names: impl Iterator<Item = &'n String>) -> Vec<Field> {
    let names: Vec<&String> = names.collect();
    schema.fields().iter().filter(|field| names.contains(&field.name())).map(|field| Field::clone(field)).collect()
}
