//! The program's services to the web UI: HTML reports, and an embedded cluster for queries.

use futures::FutureExt as _;
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_cluster_ui::{ApiError, HostRequest, UiServer};
use sheaf_model_report::html::render_report;

use crate::command::models::render_card;
use crate::command::remote::RemoteCluster;
use crate::command::target::CommandTarget;
use crate::command::{print, print_warning};
use crate::embedded::{EmbeddedCluster, EmbeddedOptions};
use crate::error::CommandError;

/// Answers the UI's requests one at a time, which bounds the memory for model cards.
#[derive(Default)]
pub struct UiHost {
    /// Whether to print further sign-in links. A coordinator does not, because its output is often collected.
    pub(super) shows_links: bool,
    /// The local store, and the settings of the cluster for its queries.
    pub(super) local: Option<(CommandTarget, EmbeddedOptions)>,
    pub(super) embedded: Option<EmbeddedCluster>,
}

impl UiHost {
    /// Answers the requests of a server, if there is one. It never returns.
    pub async fn answer_requests(&mut self, server: Option<&mut UiServer>) {
        if let Some(server) = server {
            while let Some(request) = server.requests.recv().await {
                self.answer(request).boxed_local().await;
            }
        }
        std::future::pending::<()>().await;
    }

    async fn answer(&mut self, request: HostRequest) {
        let convert = |error: CommandError| ApiError::from_exit(error.exit, error.message);
        // A reply cannot be sent if the browser has left the page.
        match request {
            HostRequest::RenderReport(result, reply) => drop(reply.send(Ok(render_report(&result, &[])))),
            HostRequest::RenderModelCard { cluster, reference, reply } => {
                drop(reply.send(self.render_model_card(cluster, &reference).await.map_err(convert)));
            }
            HostRequest::ConnectEmbedded(reply) => drop(reply.send(self.connect_embedded().await.map_err(convert))),
            HostRequest::ShowLink(link) => {
                if self.shows_links
                    && let Err(error) = print(&format!("signed in; link for another browser: {link}"))
                {
                    print_warning(&error.message);
                }
            }
        }
    }

    fn require_local(&self) -> Result<&(CommandTarget, EmbeddedOptions), CommandError> {
        self.local.as_ref().ok_or_else(|| CommandError::usage("this UI has no local store; run `sheaf ui --local`"))
    }

    async fn render_model_card(
        &self,
        cluster: Option<(ClusterChannel, String)>,
        reference: &str,
    ) -> Result<String, CommandError> {
        let (_, page) = match cluster {
            Some((channel, namespace)) => {
                render_card(&CommandTarget::for_cluster(RemoteCluster::from_channel(channel, namespace), None)?, reference)
                    .await?
            }
            None => render_card(&self.require_local()?.0, reference).await?,
        };
        Ok(page)
    }

    async fn connect_embedded(&mut self) -> Result<ClusterChannel, CommandError> {
        if let Some(reason) = self.embedded.as_mut().and_then(|cluster| cluster.wait_for_failure().now_or_never()) {
            print_warning(&format!("restarting the embedded cluster: {reason}"));
            self.stop_embedded().await?;
        }
        let cluster = match self.embedded.take() {
            Some(cluster) => cluster,
            None => EmbeddedCluster::start(self.require_local()?.1.clone()).await?,
        };
        Ok(self.embedded.insert(cluster).channel().await?)
    }

    /// Stops the embedded cluster, if a query has started it.
    pub(super) async fn stop_embedded(&mut self) -> Result<(), CommandError> {
        if let Some(cluster) = self.embedded.take() {
            cluster.stop().await?;
        }
        Ok(())
    }
}
