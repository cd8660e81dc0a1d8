//! Requests to the program that hosts the UI, for the features that it shares with the command line.

use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_model_registry::job_result::JobResult;
use tokio::sync::oneshot;

use crate::error::ApiError;

/// A request that the hosting program must answer.
pub enum HostRequest {
    /// Renders the HTML report of a job.
    RenderReport(Box<JobResult>, oneshot::Sender<Result<String, ApiError>>),
    /// Renders an HTML model card.
    RenderModelCard {
        /// The user's connection and the model's namespace, or `None` for the local store.
        cluster: Option<(ClusterChannel, String)>,
        /// The model, as `NAME@VERSION`.
        reference: String,
        /// Receives the page.
        reply: oneshot::Sender<Result<String, ApiError>>,
    },
    /// Connects to the embedded cluster that runs queries for a local store, and starts it if necessary.
    ConnectEmbedded(oneshot::Sender<Result<ClusterChannel, ApiError>>),
    /// Shows a new sign-in link, because the previous one has been used.
    ShowLink(String),
}
