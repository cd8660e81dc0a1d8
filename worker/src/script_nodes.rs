//! Gang nodes: this worker's part of the jobs that run a training script.
//!
//! A node is one call of the runner's agent, which starts the script's processes. The agent has no credentials, so it reads
//! rows and checkpoints, and stores files, through its callback.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::value::RawValue;
use sheaf_cluster_scheduler::id::FencingToken;
use sheaf_data_features::script::folder::{FolderChanges, StoredCheckpoint};
use sheaf_data_features::script::messages::{AgentRequest, NodeCommand, NodeReport, NodeStart, ScriptPlan};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, UserCodeError};
use sheaf_model_spec::user_code::{ComputeDevice, UserCodeCallback, UserCodeReply, UserCodeRequest};
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_proto::convert::DecodedToken;
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_python_host::PythonHost;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::control_client::wrap_report;
use crate::error::retryable;
use crate::resources::WorkerResources;

/// The number of requests to the store that one node makes at a time.
const CONCURRENT_REQUESTS: usize = 32;

/// The nodes of one session, by job and attempt. Dropping them ends their processes.
#[derive(Default)]
pub(crate) struct ScriptNodes(BTreeMap<(String, FencingToken), GangAttempt>);

struct GangAttempt {
    job: String,
    host: Arc<PythonHost>,
    /// The commands for the agent of each node.
    commands: BTreeMap<u32, mpsc::UnboundedSender<Bytes>>,
    stopped: CancellationToken,
}

impl Drop for GangAttempt {
    fn drop(&mut self) {
        self.stopped.cancel();
        self.host.cancel_job(&self.job);
    }
}

impl ScriptNodes {
    /// Starts executing a command. Returns an error if it is malformed.
    pub(crate) fn dispatch(
        &mut self,
        message: v1::NodeMessage,
        resources: &WorkerResources,
        reports: &mpsc::Sender<v1::JoinClusterRequest>,
    ) -> anyhow::Result<()> {
        let DecodedToken(token) = message.token.try_into()?;
        let key = (message.job.clone(), token);
        match serde_json::from_slice(&message.body)? {
            NodeCommand::Start(start) => {
                let host = Arc::clone(&resources.python.host);
                let attempt = self.0.entry(key).or_insert_with(|| GangAttempt {
                    job: message.job.clone(),
                    host: Arc::clone(&host),
                    commands: BTreeMap::new(),
                    stopped: CancellationToken::new(),
                });
                let (sender, commands) = mpsc::unbounded_channel();
                attempt.commands.insert(message.node, sender);

                let stores = resources.execution.stores.clone();
                let node = ScriptNode { address: message, start, stores, commands, reports: reports.clone() };
                resources.io_runtime.spawn(Box::pin(node.run(host, attempt.stopped.clone())));
            }
            NodeCommand::Stop => drop(self.0.remove(&key)),
            NodeCommand::Begin(_) | NodeCommand::Committed(_) => {
                if let Some(sender) = self.0.get(&key).and_then(|attempt| attempt.commands.get(&message.node)) {
                    // A node that has ended has reported why.
                    let _ = sender.send(message.body);
                }
            }
        }
        Ok(())
    }
}

/// A message of an agent, with its payloads and the channel for the answer.
type PendingRequest = (AgentRequest, Vec<Vec<u8>>, oneshot::Sender<Vec<Vec<u8>>>);

/// Passes an agent's messages from the thread of its call to the task of its node.
#[derive(Debug)]
struct AgentCallback(mpsc::Sender<PendingRequest>);

impl UserCodeCallback for AgentCallback {
    fn answer(&self, message: &RawValue, payloads: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, UserCodeError> {
        let request = serde_json::from_str(message.get())
            .map_err(|error| UserCodeError::Failed(format!("invalid message from the script's launcher: {error}")))?;
        let stopped = || UserCodeError::Unavailable("the script was stopped".to_owned());
        let (reply, answer) = oneshot::channel();
        self.0.blocking_send((request, payloads, reply)).map_err(|_| stopped())?;
        answer.blocking_recv().map_err(|_| stopped())
    }
}

struct ScriptNode {
    /// The command that started the node, whose job, token and number its reports repeat.
    address: v1::NodeMessage,
    start: NodeStart,
    stores: StoreRegistry,
    commands: mpsc::UnboundedReceiver<Bytes>,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
}

impl ScriptNode {
    /// Runs the node until its processes have ended, and reports the outcome.
    async fn run(mut self, host: Arc<PythonHost>, stopped: CancellationToken) {
        let outcome = stopped.run_until_cancelled(self.run_agent(host)).await;
        let report = outcome.filter(|_| !stopped.is_cancelled()).map_or(NodeReport::Stopped, NodeReport::Ended);
        if let Err(error) = self.report(&report).await {
            tracing::debug!(%error, job = self.address.job, "the end of a script's node was not reported");
        }
    }

    async fn run_agent(&mut self, host: Arc<PythonHost>) -> Result<FolderChanges, ExecutionError> {
        let missing = |file: &str| retryable(&format!("{file} is missing from the store"));
        let store = JsonStore { stores: self.stores.clone(), base: self.start.scope.store.clone() };
        let plan: ScriptPlan = store.read(&self.start.plan_file).await?.ok_or_else(|| missing(&self.start.plan_file))?;
        let checkpoints = JsonStore { base: self.start.checkpoint_directory.clone(), ..store };
        let checkpoint: StoredCheckpoint = match &self.start.checkpoint_file {
            Some(file) => checkpoints.read(file).await?.ok_or_else(|| missing(file))?,
            None => StoredCheckpoint::default(),
        };

        let (requests, mut inbox) = mpsc::channel(1);
        let call = self.start_call(host, &plan, &checkpoint, AgentCallback(requests))?;
        // The inbox closes when the call ends.
        while let Some((request, payloads, reply)) = inbox.recv().await {
            // The call waits for the answer, so sending cannot fail.
            let _ = reply.send(self.answer(&plan, request, payloads).await?);
        }
        let reply = call.await.map_err(|_| retryable("the thread of the script's launcher panicked"))??;
        serde_json::from_str(reply.result.get())
            .map_err(|error| ExecutionError::internal(format!("read the script's output: {error}")))
    }

    /// Calls the agent on a thread of its own.
    fn start_call(
        &self,
        host: Arc<PythonHost>,
        plan: &ScriptPlan,
        checkpoint: &StoredCheckpoint,
        callback: AgentCallback,
    ) -> Result<oneshot::Receiver<Result<UserCodeReply, UserCodeError>>, ExecutionError> {
        let arguments =
            serde_json::json!({"plan": plan, "start": self.start, "node": self.address.node, "checkpoint": checkpoint});
        let arguments = serde_json::value::to_raw_value(&arguments).map_err(ExecutionError::internal)?;
        let ScriptPlan { script, environment, .. } = plan.clone();
        let gpu_count = if environment.device == ComputeDevice::Cuda { script.processes / self.start.nodes.max(1) } else { 0 };

        let scope = self.start.scope.clone();
        let (sender, outcome) = oneshot::channel();
        let call = move || {
            let request = UserCodeRequest {
                environment: &environment,
                handler: "script_agent.run_node",
                label: &script.file,
                arguments: &arguments,
                bundles: script.files.as_slice(),
                payloads: &[],
                callback: Some(&callback),
                is_memoized: false,
            };
            // A stopped node no longer waits for the outcome.
            let _ = sender.send(host.call_exclusively(&scope, request, gpu_count as usize));
        };
        let thread = std::thread::Builder::new().name("script-node".to_owned()).spawn(call);
        thread.map(|_| outcome).map_err(|error| retryable(&format!("start a thread: {error}")))
    }

    async fn answer(
        &mut self,
        plan: &ScriptPlan,
        request: AgentRequest,
        payloads: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>, ExecutionError> {
        let stores = &self.stores;
        let store = &self.start.scope.store;
        let checkpoint_parts = &DocumentStore::new(stores.clone(), &self.start.checkpoint_directory);
        match request {
            AgentRequest::Poll => Ok(std::iter::from_fn(|| self.commands.try_recv().ok()).map(Vec::from).collect()),
            AgentRequest::Report(report) => self.report(&report).await.map(|()| Vec::new()),
            AgentRequest::ReadBlocks(table, blocks) => {
                let read = |(shard, block)| async move {
                    let located = plan.tables.get(table).and_then(|table| table.locate(store, shard, block));
                    let (file, range) =
                        located.ok_or_else(|| ExecutionError::internal("the script asked for an unknown block"))?;
                    Ok(Vec::from(stores.get_range(&file, range).await?.0))
                };
                stream::iter(blocks).map(read).buffered(CONCURRENT_REQUESTS).boxed().try_collect().await
            }
            AgentRequest::ReadCheckpoint(hashes) => {
                let read = |hash: String| async move { checkpoint_parts.get_bytes(&hash).await.map(Vec::from) };
                stream::iter(hashes).map(read).buffered(CONCURRENT_REQUESTS).boxed().try_collect().await
            }
            AgentRequest::WriteCheckpoint => write_parts(checkpoint_parts, payloads).await,
            AgentRequest::WriteOutput => write_parts(&DocumentStore::new(stores.clone(), store), payloads).await,
        }
    }

    async fn report(&self, report: &NodeReport) -> Result<(), ExecutionError> {
        let body = serde_json::to_vec(report).map_err(ExecutionError::internal)?.into();
        let report = Report::NodeReport(v1::NodeMessage { body, ..self.address.clone() });
        self.reports.send(wrap_report(report)).await.map_err(|_| retryable("the worker has lost its coordinator"))
    }
}

/// Stores parts of files, and returns their hashes.
async fn write_parts(documents: &DocumentStore, parts: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, ExecutionError> {
    let write = |part: Vec<u8>| async move {
        let hash = hash_bytes(&part);
        documents.put_bytes(&hash, part.into()).await.map(|()| hash.into_bytes())
    };
    stream::iter(parts).map(write).buffered(CONCURRENT_REQUESTS).boxed().try_collect().await
}
