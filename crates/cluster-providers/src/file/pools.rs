//! Worker pools: a cluster file is split into one file per pool, so that providers and revisions know only one.

use super::{ClusterFile, ProviderKind, WorkerPool};
use crate::error::ProviderError;

/// Makes an error about the section `workers` of a split file name the keys of its pool.
pub(crate) fn locate_in_pool(pool: &str, error: ProviderError) -> ProviderError {
    match error {
        ProviderError::Invalid(message) if !pool.is_empty() => {
            let prefix = format!("`pools.{pool}.");
            // The spending limit belongs to the whole cluster.
            let limit = format!("{prefix}monthly_spending_limit");
            ProviderError::Invalid(message.replace("`workers.", &prefix).replace(&limit, "`workers.monthly_spending_limit"))
        }
        other => other,
    }
}

impl ClusterFile {
    /// Returns the name of each pool, with a file that has it as `workers`. The default pool is first, and its name is empty.
    pub fn split_pools(&self) -> Vec<(String, ClusterFile)> {
        let named = self.pools.iter().map(|(name, pool)| (name.clone(), self.select_pool(name, pool)));
        std::iter::once((String::new(), self.select_pool("", &self.workers))).chain(named).collect()
    }

    fn select_pool(&self, name: &str, pool: &WorkerPool) -> ClusterFile {
        let mut file = self.clone();
        file.pools.clear();
        file.workers = pool.clone();
        file.workers.monthly_spending_limit = self.workers.monthly_spending_limit;
        if !name.is_empty() {
            file.workers.arguments.push(format!("--pool={name}"));
        }

        // Other providers keep these keys, so that validation rejects them.
        if self.provider == ProviderKind::Aws {
            file.aws.image = file.workers.image.take().or(file.aws.image);
            file.aws.disk_gib = file.workers.disk_gib.take().or(file.aws.disk_gib);
        } else if self.provider == ProviderKind::Kubernetes {
            file.kubernetes.image = file.workers.image.take().unwrap_or(file.kubernetes.image);
        }
        file
    }

    /// Returns the default pool, followed by the others.
    pub(crate) fn all_pools(&self) -> impl Iterator<Item = &WorkerPool> {
        std::iter::once(&self.workers).chain(self.pools.values())
    }

    pub(crate) fn all_pools_mut(&mut self) -> impl Iterator<Item = &mut WorkerPool> {
        std::iter::once(&mut self.workers).chain(self.pools.values_mut())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    const AWS: &str = "provider: aws\naws: {region: us-east-1, image: ami-1}\nworkers: {max: 2, types: [small]}\n";

    fn split(pools: &str) -> Vec<(String, ClusterFile)> {
        ClusterFile::parse(&format!("{AWS}{pools}")).unwrap().split_pools()
    }

    #[test]
    fn a_pool_has_its_own_machines_and_leaves_the_default_pool_unchanged() {
        let pools = split("pools: {gpu: {max: 1, types: [large], image: ami-2, disk_gib: 300, gpus: 2, python: {}}}");
        assert_eq!(pools[0], split("")[0]);
        let (name, file) = &pools[1];
        assert_eq!((name.as_str(), file.aws.image.as_deref(), file.aws.disk_gib), ("gpu", Some("ami-2"), Some(300)));
        assert_eq!(file.workers.extend_arguments(&[]), ["--pool=gpu", "--allow-python", "--gpus=0,1"]);
        assert!(file.workers.has_gpus() && file.workers.allows_python("red") && !pools[0].1.workers.allows_python("red"));
    }

    #[test]
    fn a_file_without_pools_is_serialized_without_their_keys() {
        let file = serde_json::to_value(ClusterFile::parse(AWS).unwrap()).unwrap();
        assert!(file.get("pools").is_none());
        assert!(["gpus", "image", "disk_gib", "pod"].into_iter().all(|key| file["workers"].get(key).is_none()));
    }

    #[test]
    fn errors_name_the_keys_of_the_pool() {
        for (pools, message) in [
            ("{gpu: {types: [a]}}", "set `pools.gpu.max`"),
            ("{gpu: {max: 1}}", "set `pools.gpu.types`"),
            ("{gpu: {max: 1, types: [a], gpus: 1}}", "requires `pools.gpu.python`"),
            ("{gpu: {max: 1, types: [a], pod: {a: b}}}", "`pools.gpu.pod` applies only to"),
            ("{gpu: {max: 1, types: [a], price_per_hour: 1}}", "in every pool"),
            ("{gpu: {max: 1, types: [a], monthly_spending_limit: 1}}", "covers all pools"),
            ("{gpu: {max: 1, types: [a], arguments: [--pool=b]}}", "must not contain --pool"),
            ("{default: {max: 1, types: [a]}}", "is the default pool"),
            ("{GPU: {max: 1, types: [a]}}", "lowercase"),
        ] {
            let error = ClusterFile::parse(&format!("{AWS}pools: {pools}")).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
