//! Data access: the same operations on a local store and on a cluster.

mod registry;
mod store;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_cluster_runtime::connect::ClusterChannel;
use sheaf_job_spec::Job;
use sheaf_model_registry::job_history::{JobActivity, JobPage, JobSearch};
use sheaf_model_registry::job_result::JobResult;
use sheaf_proto::v1::job_service_client::JobServiceClient;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};

pub use self::registry::RegistryView;
pub use self::store::LocalStore;
use crate::error::{ApiError, ApiResult};

/// The source of one user's data.
#[derive(Clone)]
pub enum DataBackend {
    Store(Arc<LocalStore>),
    /// A connection with the user's credentials.
    Cluster(ClusterChannel),
}

/// The activity and the documents of a job.
pub struct JobDetails {
    pub activity: JobActivity,
    pub settings: Job,
    pub result: Option<JobResult>,
}

/// A line of a job's log, with the keys of the stored log.
#[derive(Serialize, Deserialize)]
pub struct JobLogLine {
    pub time_ms: u64,
    pub level: String,
    #[serde(default)]
    pub phase: String,
    pub worker: Option<u64>,
    pub text: String,
    #[serde(default)]
    pub printed: bool,
}

impl DataBackend {
    /// Returns the connection for an operation that only a cluster has.
    pub fn channel(&self) -> ApiResult<ClusterChannel> {
        match self {
            Self::Cluster(channel) => Ok(channel.clone()),
            Self::Store(_) => {
                Err(ApiError::conflict("this needs a cluster, but the UI shows a local store; run `sheaf ui --remote`"))
            }
        }
    }

    pub fn job_client(&self) -> ApiResult<JobServiceClient<ClusterChannel>> {
        Ok(JobServiceClient::new(self.channel()?).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }

    pub async fn search_jobs(&self, search: &JobSearch) -> ApiResult<JobPage> {
        search.validate().map_err(ApiError::invalid)?;
        if let Self::Store(store) = self {
            return store.search_jobs(search).await;
        }
        let request = v1::SearchJobsRequest { search: serde_json::to_string(search)? };
        Ok(serde_json::from_slice(self.job_client()?.search_jobs(request).await?.into_inner().page.as_bytes())?)
    }

    pub async fn read_job(&self, job: &str) -> ApiResult<JobDetails> {
        if let Self::Store(store) = self {
            return store.read_job(job).await;
        }
        let response = self.job_client()?.get_job_activity(v1::GetJobActivityRequest { job: job.to_owned() }).await?.into_inner();
        Ok(JobDetails {
            activity: serde_json::from_slice(response.activity.as_bytes())?,
            settings: serde_json::from_slice(response.settings.as_bytes())?,
            result: serde_json::from_slice(response.result.as_bytes())?,
        })
    }

    pub async fn read_log(&self, job: &str) -> ApiResult<Vec<JobLogLine>> {
        if let Self::Store(store) = self {
            return store.read_log(job).await;
        }
        let request = v1::GetJobLogRequest { job: job.to_owned(), ..Default::default() };
        let (mut responses, mut lines) = (self.job_client()?.get_job_log(request).await?.into_inner(), Vec::new());
        while let Some(response) = responses.message().await? {
            let v1::LogLine { time_ms, level, phase, worker, text, printed, .. } = response.line.unwrap_or_default();
            lines.push(JobLogLine { time_ms, level, phase, worker, text, printed });
        }
        Ok(lines)
    }
}
