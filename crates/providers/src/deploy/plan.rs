//! Deployment plan: a cluster file together with the cluster's identity.

use std::path::{Path, PathBuf};

use super::home::ClusterHome;
use crate::error::{ProviderError, ensure, require};
use crate::file::{ClusterFile, ProviderKind};

/// Resolves the symbolic links and `..` in the part of a path that exists.
pub(super) fn resolve_links(path: &Path) -> PathBuf {
    let resolve = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

pub(super) struct ClusterPlan {
    pub(super) id: String,
    pub(super) store: String,
    pub(super) file: ClusterFile,
    pub(super) home: ClusterHome,
}

impl ClusterPlan {
    pub(super) fn new(home: &ClusterHome, file: ClusterFile) -> Result<Self, ProviderError> {
        let store = require(&file.store, "store", "a location that all machines can reach, such as s3://lake/sheaf")?.clone();
        ensure(
            !resolve_links(Path::new(&store)).starts_with(resolve_links(&home.directory)),
            format!("the store {store} is in a directory that `down` deletes"),
        )?;
        let count = file.coordinators.count;
        ensure([1, 3, 5].contains(&count), format!("`coordinators.count` is {count}; use 1, 3 or 5"))?;
        let port = file.coordinators.port;
        ensure((1024..=65_530).contains(&port), format!("`coordinators.port` is {port}; use a port from 1024 to 65530"))?;
        Ok(Self { id: file.require_id()?.clone(), store, file, home: home.clone() })
    }

    /// Returns the allowed locations and the store.
    pub(super) fn locations(&self) -> Vec<String> {
        self.file.allow.iter().chain([&self.store]).cloned().collect()
    }

    /// Returns the flags of `sheaf coordinator` that the file determines.
    pub(super) fn coordinator_arguments(&self) -> Vec<String> {
        let mut arguments = vec![format!("--store={}", self.store)];
        arguments.extend(self.file.allow.iter().map(|location| format!("--allow={location}")));
        arguments.extend_from_slice(&self.file.coordinators.arguments);
        arguments
    }

    /// Returns the value of `--peers` for coordinators on these hosts.
    pub(super) fn format_peers(&self, hosts: &[String]) -> String {
        let port = self.file.coordinators.port;
        Vec::from_iter(hosts.iter().enumerate().map(|(index, host)| format!("{}={host}:{port}", index + 1))).join(",")
    }

    /// Describes the number of workers, each of which is one of `machines`.
    pub(super) fn describe_workers(&self, machines: &str) -> String {
        format!("workers: {} to {} {machines}", self.file.workers.min, self.file.workers.max)
    }

    pub(super) fn highest_hourly_cost(&self) -> Result<f64, Vec<&'static str>> {
        let ClusterFile { provider, workers, coordinators, .. } = &self.file;
        let mut missing_keys = Vec::new();
        let mut get_price = |key: &'static str, price: Option<f64>, is_needed: bool| {
            if is_needed && price.is_none() {
                missing_keys.push(key);
            }
            price.unwrap_or(0.0)
        };
        let mut worker = get_price("workers.price_per_hour", workers.price_per_hour, *provider != ProviderKind::Local);
        if workers.spot && workers.on_demand_fallback {
            worker = worker.max(get_price("workers.on_demand_price_per_hour", workers.on_demand_price_per_hour, true));
        }
        let is_rented = matches!(provider, ProviderKind::Aws | ProviderKind::Kubernetes);
        let coordinator = get_price("coordinators.price_per_hour", coordinators.price_per_hour, is_rented);
        let total = worker * f64::from(workers.max) + coordinator * coordinators.count as f64;
        if missing_keys.is_empty() { Ok(total) } else { Err(missing_keys) }
    }
}
