//! Finds the directory above a location that has a given subdirectory, such as the Delta table that contains it.
//!
//! This is the only access outside the allowed locations, because a job is often allowed just the directory that it
//! names. It reveals only whether the subdirectory exists.

use futures::StreamExt as _;
use futures::future::join_all;
use object_store::path::Path;

use super::{StoreRegistry, bucket_root, canonical_location};
use crate::error::DataError;

impl StoreRegistry {
    /// Returns the nearest ancestor of an allowed location that has a non-empty subdirectory `name`. An ancestor that
    /// cannot be listed has none.
    pub async fn find_ancestor_with(&self, location: &str, name: &str) -> Result<Option<String>, DataError> {
        let (_, path) = self.resolve(location)?;
        let Some(bucket) = bucket_root(location).and_then(|root| self.inner.remotes.get(&root)) else {
            let has_entries =
                |directory: std::path::PathBuf| directory.read_dir().is_ok_and(|mut entries| entries.next().is_some());
            let path = self.resolve_local_path(location)?;
            let ancestor = path.ancestors().skip(1).find(|ancestor| has_entries(ancestor.join(name)));
            return Ok(ancestor.map(|ancestor| ancestor.to_string_lossy().into_owned()));
        };
        let probe = |depth: usize| {
            let ancestor: Path = path.parts().take(depth).collect();
            let subdirectory = ancestor.clone().join(name);
            let mut objects = bucket.client.objects.list(Some(&subdirectory));
            async move {
                let first = objects.next().await?.ok()?;
                first.location.prefix_matches(&subdirectory).then(|| canonical_location(location, &ancestor))
            }
        };
        Ok(join_all((0..path.parts().count()).rev().map(probe)).await.into_iter().flatten().next())
    }
}
