//! Finds the directory above a location that has a given subdirectory, such as the Delta table that contains it.
//!
//! This is the only access outside the allowed locations, because a job is often allowed just the directory that it
//! names. It reveals only whether the subdirectory has a file of a given kind.

use futures::future::try_join_all;
use futures::{FutureExt as _, StreamExt as _};
use object_store::path::Path;

use super::{StoreRegistry, canonical_location};
use crate::error::DataError;

/// The number of files in a subdirectory that are examined, which an object store lists in one response.
const MAX_EXAMINED_FILES: usize = 1_000;

impl StoreRegistry {
    /// Returns the nearest ancestor of an allowed location whose subdirectory `name` has a file whose name satisfies
    /// `is_marker`. An ancestor that cannot be listed has none.
    ///
    /// Local listings omit names that begin with a dot, so such a name is also looked for in a local location itself.
    pub async fn find_ancestor_with(
        &self,
        location: &str,
        name: &str,
        is_marker: fn(&str) -> bool,
    ) -> Result<Option<String>, DataError> {
        let (_, path) = self.resolve(location)?;
        let Some(bucket) = self.find_bucket(location) else {
            let has_marker = |ancestor: &&std::path::Path| {
                let Ok(entries) = ancestor.join(name).read_dir() else { return false };
                entries.take(MAX_EXAMINED_FILES).flatten().any(|entry| is_marker(&entry.file_name().to_string_lossy()))
            };
            let path = self.resolve_local_path(location)?;
            let ancestor = path.ancestors().skip(usize::from(!name.starts_with('.'))).find(has_marker);
            return Ok(ancestor.map(|ancestor| ancestor.to_string_lossy().into_owned()));
        };
        let probe = |depth: usize| {
            let ancestor: Path = path.parts().take(depth).collect();
            let subdirectory = ancestor.clone().join(name);
            let description = format!("marker in {}", canonical_location(location, &subdirectory));
            let search = async move {
                let mut objects = bucket.client.objects.list(Some(&subdirectory));
                for _ in 0..MAX_EXAMINED_FILES {
                    let file = objects.next().await?.ok()?.location;
                    if is_marker(file.prefix_match(&subdirectory)?.next().unwrap_or_default().as_ref()) {
                        return Some(canonical_location(location, &ancestor));
                    }
                }
                None
            };
            async move { self.read_once(&description, search.map(Ok::<_, DataError>)).await }
        };
        let probes = try_join_all((0..path.parts().count()).rev().map(probe));
        Ok(self.meter().scope(probes).await?.into_iter().flatten().next())
    }
}
