//! `VACUUM`, `RESTORE` and `ALTER TABLE`, which change a Delta table without a job.

use std::time::Duration;

use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_data_formats::lake::delta::commit::DeltaWriteOptions;
use sheaf_data_formats::lake::delta::maintenance::{change_properties, restore, vacuum_table};
use sheaf_data_formats::lake::delta::vacuum;
use sheaf_data_shards::query::JOB_PATH;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_sql_spec::table_change::not_delta_error;
use sheaf_sql_syntax::statement::catalog::TableMaintenance;
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::table_version::{VersionSelector, parse_as_of};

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

pub(super) async fn list_expired_files(
    runner: &StatementRunner<'_>,
    location: &str,
    retention: Option<Duration>,
) -> Result<Vec<String>, ExecutionError> {
    let stores = &runner.context.execution.stores;
    let files = Box::pin(vacuum::list_expired_files(stores, location, retention, allows_short_retention(runner))).await?;
    Ok(files.into_iter().map(|file| file.location).collect())
}

fn allows_short_retention(runner: &StatementRunner<'_>) -> bool {
    runner.settings.delta.as_ref().is_some_and(|delta| delta.allows_short_retention)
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
        TableMaintenance::Properties(_) => "ALTER",
        TableMaintenance::RestoreVersion(_) | TableMaintenance::RestoreTime(_) => "RESTORE",
        TableMaintenance::Vacuum(_) => "VACUUM",
    };
    tenancy::record_table_change(runner.context, user, namespace, key, &format!("{verb} {name} at {location}")).await?;

    let mut commit = DeltaWriteOptions { run: key.clone(), ..DeltaWriteOptions::default() };
    commit.options.user_metadata = runner.settings.delta.as_ref().and_then(|delta| delta.user_metadata.clone());
    match change {
        TableMaintenance::Properties(changes) => Box::pin(change_properties(stores, &location, commit, changes)).await?,
        TableMaintenance::RestoreVersion(version) => {
            Box::pin(restore(stores, &location, commit, VersionSelector::Version(*version))).await?
        }
        TableMaintenance::RestoreTime(time) => {
            let millis = parse_as_of(time, JOB_PATH)?;
            Box::pin(restore(stores, &location, commit, VersionSelector::AsOf { millis })).await?;
        }
        TableMaintenance::Vacuum(retention) => {
            Box::pin(vacuum_table(stores, &location, commit, *retention, allows_short_retention(runner))).await?;
        }
    }
    Ok(StatementOutcome::Done(Vec::new()))
}
