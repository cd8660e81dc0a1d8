//! `VACUUM`, `RESTORE` and `ALTER TABLE`, which change a Delta table without a job.

use std::time::Duration;

use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_formats::lake::delta::alteration::{TableAlteration, alter_table};
use sheaf_data_formats::lake::delta::commit::DeltaWriteOptions;
use sheaf_data_formats::lake::delta::maintenance::{change_properties, restore, vacuum_table};
use sheaf_data_formats::lake::delta::properties::KEEP_MODEL_VERSIONS;
use sheaf_data_formats::lake::delta::vacuum::{VacuumOptions, VacuumPlan, plan_vacuum};
use sheaf_data_shards::query::JOB_PATH;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_sql_spec::table_change::not_delta_error;
use sheaf_sql_syntax::statement::catalog::TableMaintenance;
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::table_version::{VersionSelector, parse_as_of};

use super::alteration::change_columns;
use super::definition::change_overwrite_mode;
use super::insertion::find_target;
use super::runner::{StatementOutcome, StatementRequest, StatementRunner};
use crate::tenancy;

/// The only property of a Parquet table. As in Spark, the prefix marks an option.
const OVERWRITE_MODE: &str = "option.partitionOverwriteMode";

/// Returns the canonical location of a Delta table.
pub(super) async fn locate_table(runner: &StatementRunner<'_>, name: &str) -> Result<String, ExecutionError> {
    let (_, table) = Box::pin(find_target(runner, name)).await?;
    if table.format != TableFormat::Delta {
        return Err(not_delta_error(name, JOB_PATH).into());
    }
    Ok(runner.context.execution.stores.canonical(&runner.warehouse.locate(&table))?)
}

/// Returns the files that `VACUUM` would delete, and its warnings.
pub(super) async fn list_expired_files(
    runner: &StatementRunner<'_>,
    location: &str,
    retention: Option<Duration>,
) -> Result<(Vec<String>, Vec<String>), ExecutionError> {
    let options = describe_vacuum(runner, retention).await;
    let plan = Box::pin(plan_vacuum(&runner.context.execution.stores, location, &options)).await?;
    let remedy = format!("; to keep such versions, set the table property `{KEEP_MODEL_VERSIONS}` to true");
    let warnings = describe_lost_versions(&options, &plan, "would remove", &remedy);
    Ok((plan.files.into_iter().map(|file| file.location).chain(plan.log_files).collect(), warnings))
}

async fn describe_vacuum(runner: &StatementRunner<'_>, retention: Option<Duration>) -> VacuumOptions {
    let records = runner.context.registry.list().await;
    let registry_error = records.as_ref().err().map(ToString::to_string);
    let mut models = Vec::new();
    for record in records.into_iter().flatten() {
        let name = format!("{}@{}", record.name.unwrap_or_default(), record.version.unwrap_or_default());
        models.extend(record.result.table_versions.into_values().map(|version| (name.clone(), version)));
    }
    // A job may read one version under several names.
    models.dedup();
    let may_be_short = runner.settings.delta.as_ref().is_some_and(|delta| delta.allows_short_retention);
    VacuumOptions { retention, may_be_short, models, registry_error }
}

fn describe_lost_versions(options: &VacuumOptions, plan: &VacuumPlan, verb: &str, remedy: &str) -> Vec<String> {
    let describe = |(version, models): (&u64, &Vec<String>)| {
        format!("VACUUM {verb} version {version} of the table, which is needed to reproduce {}{remedy}", models.join(", "))
    };
    let unknown =
        options.registry_error.iter().map(|cause| format!("VACUUM cannot tell which models need the table's versions: {cause}"));
    plan.lost_versions.iter().map(describe).chain(unknown).collect()
}

pub(super) async fn maintain(
    runner: &StatementRunner<'_>,
    name: &str,
    change: &TableMaintenance,
) -> Result<StatementOutcome, ExecutionError> {
    if let TableMaintenance::Properties(changes) = change
        && changes.len() == 1
        && let Some(mode) = changes.get(OVERWRITE_MODE)
    {
        return Box::pin(change_overwrite_mode(runner, name, mode.as_deref())).await;
    }

    let StatementRequest { user, namespace, key, .. } = runner.request;
    let stores = &runner.context.execution.stores;
    let location = locate_table(runner, name).await?;
    // The caller may change only a table to which its jobs may write.
    let mut job = Job::named("sql");
    job.write.prepared = Some(location.clone());
    tenancy::check_job_outputs(runner.context, &JobRequest::Run { job })?;

    let verb = match change {
        TableMaintenance::Properties(_) | TableMaintenance::Columns(_) | TableMaintenance::DropConstraint(..) => "ALTER",
        TableMaintenance::RestoreVersion(_) | TableMaintenance::RestoreTime(_) => "RESTORE",
        TableMaintenance::Vacuum(_) => "VACUUM",
    };
    tenancy::record_table_change(runner.context, user, namespace, key, &format!("{verb} {name} at {location}")).await?;
    let changes = Box::pin(tenancy::find_foreign_changes(runner.context, std::slice::from_ref(&location))).await?;
    tenancy::record_foreign_changes(runner.context, user, namespace, key, &changes).await?;

    let mut commit = DeltaWriteOptions { run: key.clone(), ..DeltaWriteOptions::default() };
    commit.options.user_metadata = runner.settings.delta.as_ref().and_then(|delta| delta.user_metadata.clone());
    match change {
        TableMaintenance::Properties(changes) => Box::pin(change_properties(stores, &location, commit, changes)).await?,
        TableMaintenance::Columns(change) => return Box::pin(change_columns(runner, name, &location, commit, change)).await,
        TableMaintenance::DropConstraint(name, may_be_absent) => {
            let alteration = TableAlteration::DropConstraint(name.clone(), *may_be_absent);
            Box::pin(alter_table(stores, &location, commit, alteration)).await?;
        }
        TableMaintenance::RestoreVersion(version) => {
            Box::pin(restore(stores, &location, commit, VersionSelector::Version(*version))).await?
        }
        TableMaintenance::RestoreTime(time) => {
            let millis = parse_as_of(time, JOB_PATH)?;
            Box::pin(restore(stores, &location, commit, VersionSelector::AsOf { millis })).await?;
        }
        TableMaintenance::Vacuum(retention) => {
            let options = describe_vacuum(runner, *retention).await;
            let plan = Box::pin(vacuum_table(stores, &location, commit, &options)).await?;
            let remedy = format!("; to keep such versions in future, set the table property `{KEEP_MODEL_VERSIONS}` to true");
            return Ok(StatementOutcome::Done(describe_lost_versions(&options, &plan, "has removed", &remedy)));
        }
    }
    Ok(StatementOutcome::Done(Vec::new()))
}
