//! Gang routing: connects the driver of a training script with the scheduler, and with the nodes of the current attempt.

use bytes::Bytes;
use sheaf_cluster_scheduler::GangCommand;
use sheaf_cluster_scheduler::id::{FencingToken, JobId, WorkerId};
use sheaf_data_features::script::messages::NodeCommand;
use sheaf_proto::v1::{self, join_cluster_response::Command as WireCommand};
use tokio::sync::mpsc;

use super::EventLoop;
use super::inputs::GangUpdate;

/// The gang of a job.
pub(super) struct GangEntry {
    updates: mpsc::UnboundedSender<GangUpdate>,
    token: FencingToken,
    /// The worker of each node of the current attempt.
    pub(super) nodes: Vec<WorkerId>,
}

impl GangEntry {
    pub(super) fn new(updates: mpsc::UnboundedSender<GangUpdate>) -> Self {
        Self { updates, token: FencingToken::default(), nodes: Vec::new() }
    }

    fn notify(&self, update: GangUpdate) {
        // A stopped driver no longer listens.
        let _ = self.updates.send(update);
    }
}

impl EventLoop {
    pub(super) fn execute_gang_command(&mut self, job: &JobId, command: GangCommand) {
        let Some(token) = self.gangs.get(job).map(|gang| gang.token) else { return };
        let (token, nodes, update) = match command {
            GangCommand::Start { token, nodes } => {
                let members = nodes.iter().map(|worker| (*worker, self.find_host(*worker))).collect();
                (token, nodes, GangUpdate::Started { token, nodes: members })
            }
            GangCommand::Stop { interruption } => {
                self.send_node_command(job, token, &NodeCommand::Stop);
                (token, Vec::new(), GangUpdate::Stopped(interruption))
            }
        };
        if let Some(gang) = self.gangs.get_mut(job) {
            // A gang that ends between two samples of the load has still used its workers.
            gang.nodes.iter().for_each(|worker| self.load.record_work(job, *worker));
            gang.token = token;
            gang.nodes = nodes;
            gang.notify(update);
        }
    }

    /// Returns the host under which other workers reach a worker. One in the coordinator's process has no address.
    fn find_host(&self, worker: WorkerId) -> String {
        let address = self.workers.get(&worker).and_then(|entry| entry.peer_address.rsplit_once(':'));
        address.map_or("127.0.0.1", |(host, _)| host.trim_matches(['[', ']'])).to_owned()
    }

    /// Sends a command to every node of an attempt, unless that has ended.
    pub(super) fn send_node_command(&self, job: &JobId, token: FencingToken, command: &NodeCommand) {
        let Some(gang) = self.gangs.get(job).filter(|gang| gang.token == token) else { return };
        let body = Bytes::from(serde_json::to_vec(command).expect("a command has only string keys"));
        for (worker, node) in gang.nodes.iter().zip(0..) {
            let message = v1::NodeMessage { job: job.0.clone(), token: Some(token.into()), node, body: body.clone() };
            self.send_to_worker(*worker, WireCommand::NodeCommand(message));
        }
    }

    /// Passes a report to the driver, if it belongs to the current attempt.
    pub(super) fn forward_node_report(&self, worker: WorkerId, report: v1::NodeMessage) {
        let v1::NodeMessage { job, token, node, body } = report;
        let Some(gang) = self.gangs.get(&JobId(job)) else { return };
        if token == Some(gang.token.into()) && gang.nodes.get(node as usize) == Some(&worker) {
            gang.notify(GangUpdate::Report { node, body });
        }
    }
}
