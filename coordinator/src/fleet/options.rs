//! Fleet settings, and the command line and credentials with which a launched worker joins.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sheaf_cluster_providers::{ClusterFile, WorkerLaunch, WorkerProvider, WorkerRevision};
use sheaf_cluster_runtime::auth::PeerRole;
use sheaf_cluster_runtime::connect::ClusterCredentials;
use sheaf_cluster_runtime::pki::{CertificateAuthority, EnrollmentOptions, JOIN_TOKEN_VARIABLE, MAX_TTL, PkiError};
use sheaf_cluster_runtime::secret::{ClusterSecret, SECRET_VARIABLE};
use sheaf_cluster_scheduler::autoscale::{AutoscalePolicy, WorkerSize};
use sheaf_cluster_scheduler::id::Millis;

use super::provider_text::redact_join_tokens;

/// The settings for accounting and autoscaling.
#[derive(Debug, Clone, Default)]
pub struct FleetOptions {
    /// The price per hour of a worker that was not launched by the autoscaler.
    pub worker_price: Option<f64>,
    /// Whether a spent budget also stops the running work of its namespace.
    pub has_hard_budgets: bool,
    /// The autoscaler of each pool, beginning with the default pool. Without any, the cluster has a fixed size.
    pub autoscale: Vec<AutoscaleOptions>,
}

impl FleetOptions {
    pub(crate) fn has_price(&self) -> bool {
        self.worker_price.is_some() || self.autoscale.iter().any(|options| options.file.workers.price_per_hour.is_some())
    }
}

/// The settings of the autoscaler of one pool.
#[derive(Debug, Clone)]
pub struct AutoscaleOptions {
    /// The name of the pool, or empty for the default pool.
    pub pool: String,
    /// This pool's part of the `--autoscale` file. Without `join`, workers use the address on which the coordinator listens.
    pub file: ClusterFile,
    /// Starts and stops the machines.
    pub provider: Arc<dyn WorkerProvider>,
    /// The locations that the workers may read and write.
    pub allowed_locations: Vec<String>,
    /// The hashes of the workers' settings and version.
    pub revision: WorkerRevision,
}

impl AutoscaleOptions {
    pub(super) fn to_policy(&self) -> AutoscalePolicy {
        let pool = &self.file.workers;
        let to_millis = |duration: Duration| Millis(duration.as_millis() as u64);
        AutoscalePolicy {
            min: pool.min as usize,
            max: pool.max as usize,
            idle: to_millis(pool.idle),
            boot_time: to_millis(self.file.boot_time()),
            join_timeout: to_millis(pool.join_timeout),
            max_listing_delay: to_millis(self.provider.max_listing_delay()),
            size: pool.threads.zip(pool.memory).map(|(threads, memory_bytes)| WorkerSize { threads, memory_bytes }),
        }
    }
}

enum CredentialSource {
    Secret(ClusterSecret),
    Authority(Box<CertificateAuthority>),
}

/// Builds the requests to the provider.
pub(crate) struct LaunchTemplate {
    pub(super) options: AutoscaleOptions,
    join: String,
    credentials: CredentialSource,
}

impl LaunchTemplate {
    pub(crate) fn new(
        options: AutoscaleOptions,
        listen: SocketAddr,
        credentials: &ClusterCredentials,
        enrollment: Option<&EnrollmentOptions>,
    ) -> anyhow::Result<Self> {
        let credentials = match (credentials, enrollment) {
            (ClusterCredentials::Secret(secret), _) => CredentialSource::Secret(secret.for_role(PeerRole::Worker)),
            (_, Some(pki)) => CredentialSource::Authority(Box::new(CertificateAuthority::open(&pki.dir)?)),
            (_, None) => anyhow::bail!("an autoscaler with TLS needs the certificate authority"),
        };
        let join = options.file.join.clone().unwrap_or_else(|| listen.to_string());
        Ok(Self { options, join, credentials })
    }

    /// Hides a worker's credentials, which a script with `set -x` prints.
    pub(super) fn redact(&self, text: &str) -> String {
        match &self.credentials {
            CredentialSource::Secret(secret) => text.replace(secret.expose(), "[redacted]"),
            CredentialSource::Authority(_) => redact_join_tokens(text),
        }
    }

    /// Returns the request for one machine. With TLS, it has a join token that expires with the join timeout.
    pub(super) fn build(&self, id: &str) -> Result<WorkerLaunch, PkiError> {
        let mut arguments = vec!["worker", "--join", self.join.as_str(), "--launch", id];
        arguments.extend(self.options.allowed_locations.iter().flat_map(|location| ["--allow", location.as_str()]));
        let (variable, credential) = match &self.credentials {
            CredentialSource::Secret(secret) => (SECRET_VARIABLE, secret.expose().to_owned()),
            CredentialSource::Authority(authority) => {
                let lifetime = self.options.file.workers.join_timeout.clamp(Duration::from_secs(1), MAX_TTL);
                (JOIN_TOKEN_VARIABLE, authority.issue_token(PeerRole::Worker, lifetime)?.expose().to_owned())
            }
        };
        Ok(WorkerLaunch {
            id: id.to_owned(),
            arguments: arguments.into_iter().map(str::to_owned).collect(),
            environment: vec![(variable.to_owned(), credential)],
        })
    }
}
