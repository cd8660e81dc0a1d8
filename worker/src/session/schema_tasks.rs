//! Runs the coordinator's schema inference tasks for as long as a session lasts.
//!
//! The worker opens a stream and announces how many tasks it can run at once (its task slots). The coordinator then
//! sends tasks, each of which summarizes some input files, and may cancel them. Inspection tasks arrive on the same
//! stream, but have their own slots, so that a long one does not delay the submission of jobs. Reads and writes
//! of database tables mostly wait for their server, and take no slot.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use sheaf_cluster_requests::inspection_task::INSPECTION_TASK_KIND;
use sheaf_data_formats::database::process::{EXTRACTION_TASK_KIND, LOAD_TASK_KIND};
use sheaf_data_formats::database::run_task as run_database_task;
use sheaf_data_formats::inference::schema_tasks::TASK_PROTOCOL;
use sheaf_data_formats::task_dispatch::execute_with;
use sheaf_data_shards::spark_units::RecordCountPass;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::format_error_chain;
use sheaf_proto::v1::infer_schemas_request::Report;
use sheaf_proto::v1::infer_schemas_response::Command;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};
use sheaf_sql_distributed::QueryWorker;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};
use tracing::{debug, info};

use crate::control_client::{CoordinatorClient, CoordinatorVendor};
use crate::resources::WorkerResources;

/// The delay before a failed stream is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The largest output that fits into a message with its other fields.
const MAX_OUTPUT_BYTES: usize = MAX_MESSAGE_BYTES - 4096;

/// Runs tasks until the future is dropped or the coordinator rejects the stream, for example because it is of another
/// release.
pub(super) async fn serve(worker: u64, name: String, mut client: CoordinatorClient, resources: WorkerResources) {
    resources.execution.stores.set_default_vendor(&(Arc::new(CoordinatorVendor(client.clone())) as _));
    loop {
        match serve_stream(worker, &name, &mut client, &resources).await {
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented | Code::PermissionDenied) => {
                info!(reason = status.message(), "the coordinator does not send schema inference tasks to this worker");
                return;
            }
            // The control stream decides whether the worker is still in the cluster.
            result => debug!(?result, "the stream of schema inference tasks ended; opening it again"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Opens one task stream, and runs its tasks until the stream ends.
async fn serve_stream(
    worker: u64,
    name: &str,
    client: &mut CoordinatorClient,
    resources: &WorkerResources,
) -> Result<(), Status> {
    let slots = QueryWorker { threads: resources.threads as u32, memory: resources.cache.budget().limit() }.task_slots().max(1);
    let (reports, outgoing) = mpsc::unbounded_channel();
    // If the stream is closed, the loop below ends too.
    let send = move |report: Report| drop(reports.send(v1::InferSchemasRequest { report: Some(report) }));
    let (protocol, python) = (TASK_PROTOCOL.to_owned(), resources.python.support.clone());
    send(Report::Offer(v1::SchemaTaskOffer { name: name.to_owned(), protocol, slots: slots as u32, python, worker }));
    let mut commands = client.infer_schemas(UnboundedReceiverStream::new(outgoing)).await?.into_inner();
    let (slots, mut running_tasks) = (Arc::new(Semaphore::new(slots)), HashMap::<u64, AbortOnDropHandle<()>>::new());
    while let Some(response) = commands.message().await? {
        running_tasks.retain(|_, task| !task.is_finished());
        match response.command {
            Some(Command::Run(v1::SchemaTask { id, kind, task })) if kind == INSPECTION_TASK_KIND => {
                let (runner, send) = (Arc::clone(&resources.inspections), send.clone());
                let inspection = async move {
                    send(Report::Finished(match runner.run(&task).await {
                        Ok(output) => v1::SchemaTaskResult { id, output, ..Default::default() },
                        Err(error) => v1::SchemaTaskResult { id, error: Some(format!("{error:#}")), ..Default::default() },
                    }));
                };
                running_tasks.insert(id, AbortOnDropHandle::new(tokio::spawn(inspection.boxed())));
            }
            Some(Command::Run(v1::SchemaTask { id, kind, task })) if kind == EXTRACTION_TASK_KIND || kind == LOAD_TASK_KIND => {
                let stores = resources.execution.stores.clone();
                let send = send.clone();
                let extraction = async move {
                    send(Report::Finished(match run_database_task(&stores, &kind, &task).await {
                        Ok(output) => v1::SchemaTaskResult { id, output, ..Default::default() },
                        Err(error) => v1::SchemaTaskResult { id, error: Some(error.to_string()), ..Default::default() },
                    }));
                };
                running_tasks.insert(id, AbortOnDropHandle::new(resources.io_runtime.spawn(extraction.boxed())));
            }
            Some(Command::Run(task)) => {
                let (id, stores, slots, send) =
                    (task.id, resources.execution.stores.with_new_counters(), Arc::clone(&slots), send.clone());
                let queued_task = async move {
                    let _slot = slots.acquire().await;
                    send(Report::Finished(run_task(&stores, task).await));
                };
                running_tasks.insert(id, AbortOnDropHandle::new(resources.io_runtime.spawn(queued_task.boxed())));
            }
            Some(Command::Cancel(id)) => drop(running_tasks.remove(&id)),
            None => {}
        }
    }
    Ok(())
}

async fn run_task(stores: &StoreRegistry, v1::SchemaTask { id, kind, task }: v1::SchemaTask) -> v1::SchemaTaskResult {
    // The coordinator waits for a result, so a panic in a decoder must be reported as an error.
    let output = match AssertUnwindSafe(execute_with::<RecordCountPass>(stores, &kind, &task)).catch_unwind().await {
        Ok(Ok(output)) if output.len() > MAX_OUTPUT_BYTES => {
            Err(DataError::internal(&kind, format!("the summary of {} bytes does not fit into a message", output.len())))
        }
        Ok(output) => output,
        Err(_) => Err(DataError::internal(&kind, "the task panicked")),
    };
    let result = v1::SchemaTaskResult { id, bytes_read: stores.take_bytes_read(), ..Default::default() };
    match output {
        Ok(output) => v1::SchemaTaskResult { output, ..result },
        Err(error) => v1::SchemaTaskResult {
            error: Some(format_error_chain(&error)),
            is_worker_specific: error.is_host_specific(),
            ..result
        },
    }
}
