//! Checkpoint inheritance: a retry continues the training of a module from where an earlier attempt of its job stopped.

use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_numeric::canonical_json;
use sheaf_numeric::version::NUMERIC_VERSION;

use super::stage_aggregator::ResumePoint;
use super::{JobDriver, checkpoint};
use crate::jobs::kept_training::{self, TRAIN_PHASE};
use crate::tenancy;

/// Returns the hash of everything that a stage depends on, if it trains the job's final module.
///
/// The dataset's key covers its pinned files and its query. The encoding has the fitted features, and the parameters of
/// the algorithm have the hashes of the code and of the pretrained files.
pub(super) fn compute_key(driver: &JobDriver, spec: &StageSpecification) -> Result<Option<String>, ExecutionError> {
    let StageSpecification::Algorithm { dataset, encoding, algorithm, .. } = spec else { return Ok(None) };
    if !spec.trains_module() || driver.phase_name() != TRAIN_PHASE {
        return Ok(None);
    }
    let identity = (NUMERIC_VERSION, dataset.cache_key(), dataset.rows(), encoding, algorithm, &driver.python);
    canonical_json::hash(&identity).map(Some).map_err(ExecutionError::internal)
}

/// Returns the earlier attempts of a job that the cluster remembers, newest first.
async fn list_earlier_attempts(driver: &JobDriver) -> Result<Vec<String>, ExecutionError> {
    let mut attempts = Vec::new();
    let mut next = driver.retry_of.clone();
    while let Some(job) = next.take() {
        if let Some(record) = driver.context.read(|jobs| jobs.0.jobs.get(&JobId(job.clone())).cloned()).await? {
            next = tenancy::load_spec(&driver.context, &record).await?.retry_of;
        }
        attempts.push(job);
    }
    Ok(attempts)
}

/// Returns the point from which a stage continues the newest attempt that has a checkpoint with this key. A failure of the
/// store is an error, because starting again could cost days.
pub(super) async fn inherit(driver: &JobDriver, stage: u32, key: &str) -> Result<ResumePoint, ExecutionError> {
    let store = driver.context.registry.json_store();
    for job in list_earlier_attempts(driver).await? {
        for kept in kept_training::list_checkpoints(store, &job).await? {
            let reason = if kept.key == key {
                kept_training::copy_blobs(store, (&job, kept.stage), (&driver.job.0, stage)).await?;
                let file = format!("{}/{}", kept_training::checkpoint_directory(&job), kept.name);
                match store.read_bytes(&file).await?.map(|bytes| checkpoint::decode_object(&bytes, &kept.name)) {
                    Some(Ok(resume)) => {
                        driver.note(format!("continuing the training of job {job} from its last checkpoint"));
                        return Ok(resume);
                    }
                    Some(Err(reason)) => reason,
                    None => "it has just been removed".to_owned(),
                }
            } else {
                "the data, the code, the packages or the settings have changed".to_owned()
            };
            driver.note(format!("a checkpoint of job {job} cannot be used: {reason}"));
        }
    }
    Ok(ResumePoint::default())
}

/// Removes the trainings of all attempts, once one of them has run to its end.
pub(super) async fn remove_trainings(driver: &JobDriver) {
    let removal = async {
        for job in list_earlier_attempts(driver).await?.iter().chain([&driver.job.0]) {
            kept_training::remove_training(driver.context.registry.json_store(), job).await?;
        }
        Ok(())
    };
    let message = "the training's checkpoints remain until the store is cleaned";
    driver.context.warn_unless_term_ended(&driver.job, DiagnosticCode::CleanupFailed, message, removal.await).await;
}
