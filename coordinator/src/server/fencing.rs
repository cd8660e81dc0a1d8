//! Fencing of the store: a coordinator changes it only while it holds the leader's lease.
//!
//! A process can be paused between the check and the change, so the fence alone cannot stop a deposed leader from
//! making the changes that were already under way. Three rules make those harmless:
//!
//! * An object that is overwritten or deleted while its job runs has the leader's epoch in its name.
//! * Any other object is content-addressed, is written with put-if-absent, or gets equivalent contents from every leader.
//! * A publication or an output commit is first decided in the Raft log, and the next leader completes it.

use std::sync::Arc;

use futures::future::BoxFuture;
use sheaf_cluster_consensus::Leadership;
use sheaf_data_storage::error::FenceError;
use sheaf_data_storage::fence::WriteFence;
use sheaf_data_storage::stores::StoreRegistry;

/// Returns stores that check the lease of a leadership term before every change.
pub fn fence_stores(stores: StoreRegistry, leadership: Leadership) -> StoreRegistry {
    stores.with_write_fence(Arc::new(LeaseFence(leadership)))
}

struct LeaseFence(Leadership);

impl std::fmt::Debug for LeaseFence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LeaseFence")
    }
}

impl WriteFence for LeaseFence {
    fn check(&self) -> BoxFuture<'_, Result<(), FenceError>> {
        Box::pin(async move { self.0.ensure_lease().await.map_err(|error| FenceError(error.to_string())) })
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_cluster_consensus::{ConsensusLog, ConsensusOptions};
    use sheaf_data_output::OutputTarget;
    use sheaf_data_storage::error::DataError;
    use sheaf_data_storage::stores::StoreOptions;
    use sheaf_errors::ExecutionErrorKind;
    use sheaf_table_spec::WriteMode;

    use super::*;
    use crate::replicated_state::ReplicatedJobs;

    #[tokio::test]
    async fn nothing_changes_after_the_term_has_ended() {
        let (state, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let at = |name: &str| store.path().join(name).to_str().unwrap().to_owned();
        let log: ConsensusLog<ReplicatedJobs> = ConsensusLog::open(ConsensusOptions::in_directory(state.path())).await.unwrap();
        let options = StoreOptions { local_roots: vec![store.path().to_owned()], ..StoreOptions::default() };
        let stores = fence_stores(StoreRegistry::new(options).unwrap(), log.leadership());
        stores.put_atomic(&at("object"), "content".into()).await.unwrap();
        let target = OutputTarget {
            location: at("out"),
            mode: WriteMode::Overwrite,
            format: None,
            writer: "w".into(),
            token: "t".into(),
            first_job: None,
            ..OutputTarget::default()
        };
        let output = target.open_attempt(&stores, 1).await.unwrap();
        let staging = output.staging_directory();

        log.shutdown().await.unwrap();
        assert!(matches!(stores.delete(&at("object")).await, Err(DataError::Fenced { .. })));
        assert_eq!(stores.get(&at("object")).await.unwrap(), "content");
        // A local directory is committed by direct file system calls.
        assert_eq!(output.commit(Vec::new()).await.unwrap_err().kind, ExecutionErrorKind::Internal);
        assert!(std::path::Path::new(&staging).exists() && !store.path().join("out").exists());
    }
}
