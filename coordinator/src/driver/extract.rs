//! The `extract` phase: runs the queries of a job's database tables once, before any other phase.
//!
//! The job was accepted with only the schemas of those tables. Validating it again extracts exactly the tables that it opens,
//! rejects a schema that has changed for the worse, and gives the fingerprints against which later phases verify their plans.

use serde::{Deserialize, Serialize};
use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_formats::database::query::is_database_table;
use sheaf_data_formats::database::scope::{ExtractScope, TableExtract};
use sheaf_errors::ExecutionError;
use sheaf_model_registry::job_result::DatabaseExtract;
use sheaf_model_score::existing_model_job::ExistingModelJob;

use super::JobDriver;
use crate::context::JobSizeEstimate;
use crate::jobs::validate::{PinnedModels, validate};
use crate::plan_cache::JobPlanCache;

/// The journaled result of the phase.
#[derive(Serialize, Deserialize)]
struct ExtractedInput {
    extracts: Vec<TableExtract>,
    data_fingerprint: String,
    scoring_fingerprint: Option<String>,
    estimate: JobSizeEstimate,
}

/// Runs the phase if the job has database tables, and makes the driver read their extracts.
pub(super) async fn run(
    driver: &mut JobDriver,
    request: &JobRequest,
    existing: Option<&ExistingModelJob>,
) -> Result<(), ExecutionError> {
    let job = existing.map_or(request.job(), |existing| &existing.job);
    if !job.all_tables().any(|table| is_database_table(&driver.context.execution.stores, table)) {
        return Ok(());
    }
    let journaled: Option<ExtractedInput> = driver.enter_phase("extract", "").await?;
    let extracts = journaled.as_ref().map(|input| input.extracts.clone()).unwrap_or_default();
    let scope = ExtractScope::for_job(&driver.context.store_root, &driver.temporary_directory(), extracts);
    driver.context = driver.context.with_execution(driver.context.execution.with_extracts(&scope));
    // The plan from the job's submission is that of empty tables.
    driver.context.plans = JobPlanCache::default();

    let input = match journaled {
        Some(input) => input,
        None => {
            let pinned = PinnedModels { existing_model: existing.cloned(), warm_start_model: driver.warm_start_model.clone() };
            let validated = Box::pin(validate(&driver.context, &mut request.clone(), pinned, driver.now_ns)).await?;
            let input = ExtractedInput {
                extracts: scope.list().await,
                data_fingerprint: validated.data_fingerprint,
                scoring_fingerprint: validated.scoring_fingerprint,
                estimate: validated.estimate,
            };
            driver.finish_phase(&input).await?;
            input
        }
    };
    driver.data_fingerprint = input.data_fingerprint;
    driver.scoring_fingerprint = input.scoring_fingerprint;
    driver.extracts = input.extracts.into_iter().map(DatabaseExtract::from).collect();

    // The autoscaler learns the job's size only now.
    let demand = input.estimate.to_demand(driver.user_code_scope.is_some());
    driver.context.fleet.start_job(driver.job.clone(), driver.namespace.clone(), /* origin */ None, demand).await;
    Ok(())
}
