//! Pool selection: the workers on which a job or an ad-hoc query runs.
//!
//! | The work | Its pool |
//! |---|---|
//! | names a pool | that one, except in an embedded cluster, which has no pools |
//! | runs no Python | the default pool |
//! | runs Python, with a cluster file | the first that can run it, preferably one without GPUs, or else the default pool |
//! | runs Python, without a cluster file | any |

use std::collections::BTreeMap;

use sheaf_cluster_providers::WorkerPool;
use sheaf_cluster_scheduler::capabilities::{format_pool, parse_pool};
use sheaf_cluster_scheduler::{PythonRequirement, WorkerRequirement};
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_model_spec::user_code::ComputeDevice;

use crate::context::CoordinatorContext;

/// Returns the workers that a job may use. `device` is that of its Python code, if it runs any.
pub(crate) fn choose_workers(
    context: &CoordinatorContext,
    namespace: &str,
    job: &Job,
    device: Option<ComputeDevice>,
) -> Result<WorkerRequirement, ExecutionError> {
    let python =
        device.map(|device| PythonRequirement { namespace: namespace.to_owned(), needs_gpu: device == ComputeDevice::Cuda });
    let pools = &context.fleet.pools;
    let pool = match job.pool.as_deref().filter(|_| context.is_durable) {
        Some(name) => Some(resolve_pool(pools, name)?),
        None => find_capable_pool(pools, python.as_ref()),
    };
    Ok(WorkerRequirement { pool, python })
}

/// Fails for an unknown pool if the cluster file has `pools`. Otherwise an operator may start workers with any name.
fn resolve_pool(pools: &BTreeMap<String, WorkerPool>, name: &str) -> Result<String, ExecutionError> {
    let pool = parse_pool(name).map_err(|message| ExecutionError::from(JobError::at("pool", message)))?;
    if pools.len() <= 1 || pools.contains_key(&pool) {
        return Ok(pool);
    }
    let names: Vec<&str> = pools.keys().map(String::as_str).map(format_pool).collect();
    Err(JobError::at("pool", format!("unknown pool `{name}`")).hint(format!("the cluster's pools: {}", names.join(", "))).into())
}

fn find_capable_pool(pools: &BTreeMap<String, WorkerPool>, python: Option<&PythonRequirement>) -> Option<String> {
    let Some(python) = python else { return Some(String::new()) };
    if pools.is_empty() {
        return None;
    }
    let capable =
        pools.iter().filter(|(_, pool)| pool.allows_python(&python.namespace) && (pool.has_gpus() || !python.needs_gpu));
    let best = capable.min_by_key(|(_, pool)| pool.has_gpus());
    Some(best.map(|(name, _)| name.clone()).unwrap_or_default())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;

    use super::*;

    fn create_pools() -> BTreeMap<String, WorkerPool> {
        let pools = json!({"": {}, "gpu": {"python": {}, "gpus": 1}, "py": {"arguments": ["--allow-python=red,green"]}});
        serde_json::from_value(pools).unwrap()
    }

    #[test]
    fn work_gets_a_capable_pool_and_gpus_only_if_it_must() {
        let mut pools = create_pools();
        let python = |namespace: &str, needs_gpu| PythonRequirement { namespace: namespace.to_owned(), needs_gpu };
        assert_eq!(find_capable_pool(&pools, None).unwrap(), "");
        for (namespace, needs_gpu, expected) in [("red", false, "py"), ("red", true, "gpu"), ("blue", false, "gpu")] {
            assert_eq!(find_capable_pool(&pools, Some(&python(namespace, needs_gpu))).unwrap(), expected);
        }
        pools.remove("gpu");
        assert_eq!(find_capable_pool(&pools, Some(&python("red", true))).unwrap(), "");
        assert_eq!(find_capable_pool(&BTreeMap::new(), Some(&python("red", true))), None);
    }

    #[test]
    fn only_a_file_with_pools_rejects_an_unknown_one() {
        let pools = create_pools();
        assert_eq!(["default", "gpu"].map(|name| resolve_pool(&pools, name).unwrap()), ["", "gpu"]);
        assert!(resolve_pool(&pools, "tpu").is_err());
        assert_eq!(resolve_pool(&BTreeMap::new(), "tpu").unwrap(), "tpu");
    }
}
