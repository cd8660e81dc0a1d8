//! Gang attempts: starts a script's nodes, commits their checkpoints, and starts them again after a loss.
//!
//! When a worker dies, the other processes fail with errors of their framework before the loss is known. A failure is
//! therefore blamed on the script only after every node has answered the command to stop.

use std::collections::BTreeMap;
use std::time::Duration;

use sheaf_cluster_scheduler::gang::{GangEvent, GangRequest};
use sheaf_cluster_scheduler::id::{FencingToken, JobId, WorkerId};
use sheaf_cluster_scheduler::{SchedulerEvent, WaitReason};
use sheaf_data_features::script::folder::StoredFolder;
use sheaf_data_features::script::messages::{NodeCommand, NodeReport, NodeStart, ScriptPlan};
use sheaf_errors::{DiagnosticCode, ExecutionError, JobError, UserCodeError};
use sheaf_model_spec::user_code::{ComputeDevice, UserCodeScope};
use tokio::sync::{mpsc, oneshot};

use super::checkpoints::ScriptCheckpoints;
use crate::driver::JobDriver;
use crate::event_loop::{GangUpdate, LoopHandle, LoopInput};

/// The number of interruptions without a new checkpoint after which the job fails. The script may be their cause.
const MAX_INTERRUPTIONS: u32 = 10;
/// The interval at which a waiting gang asks for the reason. The workers of an embedded cluster have all joined by then.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The end of one attempt.
enum AttemptEnd {
    Finished(StoredFolder),
    /// The script has failed.
    Failed(ExecutionError),
    /// The cluster has ended it, for this reason.
    Interrupted(String),
}

/// The driver's connection to its gang. Dropping it ends the gang.
struct GangHandle {
    job: JobId,
    events: LoopHandle,
    updates: mpsc::UnboundedReceiver<GangUpdate>,
}

impl GangHandle {
    fn send_event(&self, event: GangEvent) {
        self.events.send(LoopInput::Event(SchedulerEvent::Gang { job: self.job.clone(), event }));
    }

    fn send_command(&self, token: FencingToken, command: NodeCommand) {
        self.events.send(LoopInput::NodeCommand(self.job.clone(), token, Box::new(command)));
    }

    async fn receive(&mut self) -> GangUpdate {
        match self.updates.recv().await {
            Some(update) => update,
            // The term is over, and the job resumes under the next leader.
            None => std::future::pending().await,
        }
    }
}

impl Drop for GangHandle {
    fn drop(&mut self) {
        self.events.send(LoopInput::CloseGang(self.job.clone()));
    }
}

/// Runs the script to its end, and returns its output.
pub(super) async fn run(
    driver: &JobDriver,
    plan: &ScriptPlan,
    plan_file: String,
    checkpoints: &mut ScriptCheckpoints,
) -> Result<StoredFolder, ExecutionError> {
    let script = &plan.script;
    let request = GangRequest {
        processes: script.processes,
        processes_per_node: script.processes_per_node,
        threads: script.threads,
        needs_gpu: plan.environment.device == ComputeDevice::Cuda,
        claim: driver.claim.clone(),
    };
    let (sender, updates) = mpsc::unbounded_channel();
    let mut gang = GangHandle { job: driver.job.clone(), events: driver.context.events.clone(), updates };
    gang.events.send(LoopInput::OpenGang(driver.job.clone(), sender));
    gang.send_event(GangEvent::Requested(request.clone()));
    // A later gang must not take the first workers before the autoscaler's next sample.
    let fleet = &driver.context.fleet;
    gang.send_event(GangEvent::WorkersExpected(fleet.pools.contains_key(&fleet.find_pool(&driver.job))));

    let mut restart_count = 0;
    let mut failures = 0;
    let mut interruptions = 0;
    loop {
        let (token, nodes) = wait_for_slots(driver, &mut gang, &request).await?;
        driver.log(None, describe_start(plan, &nodes, checkpoints.count));
        driver.context.feeds.restart_step_rate(&driver.job);
        let start = NodeStart {
            scope: UserCodeScope::clone(&driver.context.execution.user_code.scope),
            plan_file: plan_file.clone(),
            checkpoint_directory: checkpoints.store.base.clone(),
            checkpoint_file: checkpoints.name_latest_file(),
            nodes: nodes.len() as u32,
            restart_count,
        };
        gang.send_command(token, NodeCommand::Start(start));

        let commits_before = checkpoints.count;
        let cause = match run_attempt(driver, &mut gang, (token, &nodes), checkpoints, &request).await? {
            AttemptEnd::Finished(files) => return Ok(files.select_output(script)),
            AttemptEnd::Failed(error) if failures == script.restarts => return Err(error),
            AttemptEnd::Failed(error) => {
                failures += 1;
                error.message
            }
            AttemptEnd::Interrupted(reason) => {
                interruptions = if checkpoints.count > commits_before { 1 } else { interruptions + 1 };
                if interruptions == MAX_INTERRUPTIONS {
                    let message =
                        format!("the script was interrupted {interruptions} times without a checkpoint; last, {reason}");
                    return Err(UserCodeError::Failed(message).into());
                }
                reason
            }
        };
        driver.log_with_code(Some(DiagnosticCode::ShardRetried), None, format!("the script starts again: {cause}"));
        restart_count += 1;
    }
}

/// Waits for the next attempt, and logs why. An embedded cluster never grows, so a gang that is too large fails there.
async fn wait_for_slots(
    driver: &JobDriver,
    gang: &mut GangHandle,
    request: &GangRequest,
) -> Result<(FencingToken, Vec<(WorkerId, String)>), ExecutionError> {
    let mut logged = None;
    loop {
        match tokio::time::timeout(WAIT_REPORT_INTERVAL, gang.receive()).await {
            Ok(GangUpdate::Started { token, nodes }) => return Ok((token, nodes)),
            Ok(GangUpdate::Report { .. } | GangUpdate::Stopped(_)) => continue,
            Err(_) => {}
        }
        let (reply, reason) = oneshot::channel();
        gang.events.send(LoopInput::GetWaitReason(driver.job.clone(), reply));
        match reason.await.ok().flatten() {
            Some(WaitReason::GangSlots(slots)) if slots.total < slots.needed && !driver.context.is_durable => {
                let needs = format!(
                    "{} × {} threads{}",
                    slots.needed,
                    request.threads,
                    if request.needs_gpu { " and as many GPUs" } else { "" }
                );
                let message = format!("the script needs {needs}, but the workers have room for {} of its processes", slots.total);
                let hint = "run fewer processes, or raise `--threads`, `--workers` or `--gpus`";
                return Err(JobError::at("script.processes", message).hint(hint).into());
            }
            Some(reason) if logged.as_ref() != Some(&reason) => {
                driver.log(None, format!("the job {reason}"));
                logged = Some(reason);
            }
            _ => {}
        }
    }
}

fn describe_start(plan: &ScriptPlan, nodes: &[(WorkerId, String)], checkpoint: u32) -> String {
    let mut workers: Vec<String> = nodes.iter().map(|(worker, _)| worker.to_string()).collect();
    workers.dedup();
    let origin = if checkpoint > 0 { format!(" from checkpoint {checkpoint}") } else { String::new() };
    let shape = format!("{} × {}", nodes.len(), plan.script.processes as usize / nodes.len());
    format!("starting {}{origin}: {shape} processes; workers: {}", plan.script.file, workers.join(", "))
}

/// Answers the reports of the nodes until all have ended, or the gang has lost its slots.
async fn run_attempt(
    driver: &JobDriver,
    gang: &mut GangHandle,
    (token, nodes): (FencingToken, &[(WorkerId, String)]),
    checkpoints: &mut ScriptCheckpoints,
    request: &GangRequest,
) -> Result<AttemptEnd, ExecutionError> {
    let mut ports = BTreeMap::new();
    let mut changes = BTreeMap::new();
    let mut outputs = BTreeMap::new();
    let mut errors = Vec::new();
    let mut running = nodes.len();
    while running > 0 {
        let (node, report) = match gang.receive().await {
            GangUpdate::Report { node, body } => (node, serde_json::from_slice(&body).map_err(ExecutionError::internal)?),
            GangUpdate::Stopped(reason) => {
                return Ok(AttemptEnd::Interrupted(reason.unwrap_or_else(|| "it was stopped".to_owned())));
            }
            GangUpdate::Started { .. } => return Err(ExecutionError::internal("the gang was started twice")),
        };
        let had_failed = !errors.is_empty();
        running -= usize::from(matches!(report, NodeReport::Ended(_) | NodeReport::Stopped));
        match report {
            NodeReport::Ready(free_ports) => drop(ports.insert(node, free_ports)),
            NodeReport::Checkpoint(written) => drop(changes.insert(node, written)),
            NodeReport::Ended(Ok(output)) => drop(outputs.insert(node, output)),
            NodeReport::Ended(Err(error)) => errors.push(error),
            NodeReport::Stopped => {}
        }
        if errors.is_empty() && !changes.is_empty() && !outputs.is_empty() {
            let message =
                "some processes have ended while others wait in `sheaf.commit_checkpoint()`; every process must call it";
            errors.push(UserCodeError::Failed(message.to_owned()).into());
        }

        if !errors.is_empty() {
            if !had_failed {
                gang.send_command(token, NodeCommand::Stop);
            }
        } else if ports.len() == nodes.len() {
            let hosts = nodes.iter().map(|(_, host)| host.clone());
            gang.send_command(token, NodeCommand::Begin(hosts.zip(std::mem::take(&mut ports).into_values()).collect()));
        } else if changes.len() == nodes.len() {
            let changes: Vec<_> = std::mem::take(&mut changes).into_values().collect();
            let removed = changes.iter().flat_map(|node| &node.removed).cloned().collect();
            checkpoints.commit(changes).await?;
            let ScriptCheckpoints { count, folder, .. } = &checkpoints;
            driver.log(None, format!("committed checkpoint {count}: {} files, {} bytes", folder.0.len(), folder.measure()));
            gang.send_event(GangEvent::Checkpointed);
            gang.send_command(token, NodeCommand::Committed(removed));
        }
    }

    if outputs.len() == nodes.len() {
        let mut output = checkpoints.folder.clone();
        output.apply(outputs.into_values().collect());
        output.check_names()?;
        return Ok(AttemptEnd::Finished(output));
    }
    // The slots are given up here, as the scheduler does for a lost worker.
    gang.send_event(GangEvent::Requested(request.clone()));
    Ok(match errors.iter().position(|error| error.retry) {
        Some(index) => AttemptEnd::Interrupted(errors.swap_remove(index).message),
        None => errors
            .into_iter()
            .next()
            .map_or_else(|| AttemptEnd::Interrupted("a worker stopped it".to_owned()), AttemptEnd::Failed),
    })
}
