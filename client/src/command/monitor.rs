//! Drift monitoring: `sheaf monitor`.
//!
//! Runs a job of the form `{model, tables, monitor}` on an embedded cluster, or shows the stored results (observations)
//! of earlier runs.

use serde_json::json;
use sheaf_job::{Job, Monitor, Table};
use sheaf_records::alert::Alert;
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::JobResult;
use sheaf_records::observation::History;
use sheaf_records::order::Order;
use sheaf_records::registry::{Record, name_of};

use super::run::{Done, execute, finish, write_report};
use super::scored::{Given, root_of};
use super::{models, print_result, setup, show};
use crate::cli::MonitorArgs;
use crate::failure::Failure;
use crate::render::{Progress, at_work};
use crate::watch::Ended;

/// Name of the table for `--labels` if the model's `monitor` section does not name one.
const LABELS: &str = "late_labels";
/// Maximum number of observations plotted in an HTML report.
pub const DRAWN: u64 = 200;

/// Checks new rows for drift, or shows the monitoring history.
pub async fn monitor(args: MonitorArgs) -> Result<Exit, Failure> {
    let (local, webhook) = (&args.embedded.local, args.alerts.webhook()?);
    let registry = models::registry(&local.store)?;
    let record = registry.resolve(&args.model).await?;
    let history = History::of(registry.shelf(), name_of(&args.model));
    if let Some(most) = args.history {
        let mut all = history.newest(most).await?;
        all.retain(|seen| !args.model.contains('@') || seen.model == record.pinned());
        if let Some(file) = &args.report {
            let newest = JobResult { name: Some(args.model.clone()), monitor: all.last().cloned(), ..JobResult::default() };
            write_report(file, &newest, &all)?;
        }
        return show(local.output, &json!(all), |_, look| {
            at_work::observations(&all).whole(look, "no monitoring results for this model yet")
        });
    }
    let ended = look(&args, &record).await?;
    if let Some(result) = &ended.result {
        print_result(local.output, result)?;
        if let Some((webhook, alert)) = webhook.zip(result.monitor.as_ref().and_then(Alert::of))
            && let Err(why) = webhook.insist(&alert).await
        {
            eprintln!("warning: failed to deliver the alert: {why}");
        }
        if let Some(file) = &args.report {
            write_report(file, result, &history.newest(DRAWN).await?)?;
        }
    }
    finish(ended, |error| Fault::from(error).into())
}

/// Builds the monitoring job and runs it on an embedded cluster.
async fn look(args: &MonitorArgs, record: &Record) -> Result<Ended, Failure> {
    let (Job { name, params, mut tables, monitor, .. }, mut roots) =
        Given { table: &args.table, input: None, set: &args.set }.job(record)?;
    let mut monitor: Box<Monitor> = monitor.unwrap_or_default();
    if let Some(path) = args.labels.as_deref().map(setup::absolute).transpose()? {
        roots.extend(root_of(&path));
        let labels = monitor.labels.get_or_insert_with(|| LABELS.to_owned());
        // Read the keys and labels of a text file with the column types of the model's tables.
        let types = tables.iter().flat_map(|table| table.types.clone()).collect();
        tables.retain(|table| table.name != *labels);
        tables.push(Table { types, ..Table::at(labels.as_str(), path) });
    }
    let job = Job { model: Some(record.pinned()), params, tables, monitor: Some(monitor), ..Job::named(name) };
    let (local, roots) = (&args.embedded.local, [roots, args.roots.allow_root.clone()].concat());
    let store = setup::store(&local.store)?;
    let (stores, progress) =
        (setup::store_options(&store, &roots)?, if local.quiet { Progress::quiet() } else { Progress::stderr() });
    match execute(setup::embedded(&local.cluster, args.embedded.workers, store, stores), &Order::Run { job }, None, &progress)
        .await?
    {
        Done::Refused(errors) => Err(Fault::job(errors).into()),
        Done::Interrupted => Err(Failure::new(Exit::Interrupted, "interrupted; no results were saved")),
        Done::Ended(ended) => Ok(ended),
    }
}
