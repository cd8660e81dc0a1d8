//! Narrowing of a store registry: a handle that allows only some of the registry's locations.
//!
//! A narrowed registry wraps the clients of the original in a second sandbox, so it can never allow more than the
//! original does. It keeps the write fence, the schema workers and the metadata caches. Sharing the caches is safe,
//! because a key can be computed only from the version of a file that the handle was allowed to look up.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::path::Path;

use super::{RegistryState, RemoteBucket, StoreRegistry, is_remote, location};
use crate::sandbox::SandboxedStore;

impl StoreRegistry {
    /// Returns a handle that allows only `locations`, which must be in canonical form and do not have to exist.
    /// `remedy` replaces the instructions in the error for a rejected location.
    ///
    /// A location that this registry does not allow grants nothing. Neither does a directory that has been replaced by
    /// a symlink, because access is checked after symlinks are resolved.
    #[must_use]
    pub fn narrow_to(&self, locations: &[String], remedy: String) -> Self {
        let (mut roots, mut prefixes_by_bucket) = (Vec::new(), BTreeMap::<String, Vec<Path>>::new());
        for location in locations {
            if !is_remote(location) {
                let root = PathBuf::from(location);
                roots.extend(self.inner.roots.iter().any(|allowed| root.starts_with(allowed)).then_some(root));
            } else if let Ok(remote) = location::parse(location)
                && self.resolve(location).is_ok()
            {
                prefixes_by_bucket.entry(remote.root).or_default().push(remote.path);
            }
        }
        let narrow_bucket = |(root, prefixes): (String, Vec<Path>)| {
            let bucket = self.inner.remotes.get(&root)?;
            let store = Arc::new(SandboxedStore::bucket(Arc::clone(&bucket.store), prefixes.clone()));
            Some((root, RemoteBucket { store, prefixes, client: bucket.client.clone() }))
        };
        let state = RegistryState {
            local: Arc::new(SandboxedStore::local(roots.clone())),
            roots,
            remedy,
            remotes: prefixes_by_bucket.into_iter().filter_map(narrow_bucket).collect(),
            footer_cache: Arc::clone(&self.inner.footer_cache),
            summary_cache: Arc::clone(&self.inner.summary_cache),
            input_cache: Arc::clone(&self.inner.input_cache),
            is_narrowed: true,
        };
        Self { inner: Arc::new(state), ..self.clone() }
    }

    /// Returns the allowed directories and object store prefixes, in the form that [`Self::narrow_to`] takes.
    pub fn list_allowed_locations(&self) -> Vec<String> {
        let directories = self.inner.roots.iter().map(|root| root.to_string_lossy().into_owned());
        let buckets = self.inner.remotes.iter();
        let prefixes =
            buckets.flat_map(|(root, bucket)| bucket.prefixes.iter().map(|path| location::canonical_location(root, path)));
        directories.chain(prefixes).collect()
    }

    /// Returns whether this handle allows less than its process may access. Every location that it passes on to
    /// another process must then be checked here first.
    pub fn is_narrowed(&self) -> bool {
        self.inner.is_narrowed
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::os::unix::fs::symlink;

    use object_store::ObjectStoreExt as _;

    use super::*;
    use crate::error::DataError;
    use crate::stores::{RemoteStoreConfig, StoreOptions, StoreSettings};

    #[tokio::test]
    async fn a_narrowed_registry_reaches_no_other_directory() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let at = |name: &str| root.join(name).to_str().unwrap().to_owned();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        for file in ["a/own", "ab/secret"] {
            stores.put_atomic(&at(file), "rows".into()).await.unwrap();
        }
        symlink(at("ab"), at("a/link")).unwrap();
        symlink(at("ab"), at("replaced")).unwrap();
        let narrowed = stores.narrow_to(&[at("a"), at("new"), at("replaced"), "/".to_owned()], "ask".to_owned());
        assert!(narrowed.is_narrowed() && !stores.is_narrowed());

        assert_eq!(narrowed.get(&at("a/own")).await.unwrap(), "rows");
        narrowed.put_atomic(&at("new/file"), "rows".into()).await.unwrap();
        for file in ["ab/secret", "a/link/secret", "a/../ab/secret", "replaced/secret"] {
            assert!(matches!(narrowed.get(&at(file)).await, Err(DataError::Denied { .. })), "{file}");
        }
        assert!(narrowed.delete(&at("ab/secret")).await.unwrap_err().to_string().ends_with("; ask"));
        let listing = narrowed.list_table_files(&at("a")).await.unwrap();
        assert_eq!((listing.files, listing.escaping_links), (vec![at("a/own")], vec![(at("a/link"), true)]));
        // The store that an allowed location resolves to is confined too.
        let (store, _) = narrowed.resolve(&at("a")).unwrap();
        let secret = stores.resolve(&at("ab/secret")).unwrap().1;
        assert!(matches!(store.head(&secret).await, Err(object_store::Error::PermissionDenied { .. })));
    }

    #[tokio::test]
    async fn a_narrowed_registry_resolves_only_its_own_prefixes() {
        let remote = |prefix: &str| RemoteStoreConfig { prefix: prefix.to_owned(), settings: StoreSettings::default() };
        let options = StoreOptions { remotes: vec![remote("s3://lake/teams"), remote("s3://other")], ..StoreOptions::default() };
        let locations = ["s3://lake/teams/a", "s3://lake/private", "s3://unknown/a"].map(str::to_owned);
        let narrowed = StoreRegistry::new(options).unwrap().narrow_to(&locations, String::new());
        assert_eq!(narrowed.list_allowed_locations(), ["s3://lake/teams/a"]);
        assert_eq!(narrowed.canonical("s3a://lake/teams/a/x").unwrap(), "s3://lake/teams/a/x");
        for location in ["s3://lake/teams/ab", "s3://lake/teams", "s3://lake/private", "s3://other/a", "s3://unknown/a"] {
            assert!(matches!(narrowed.canonical(location), Err(DataError::Denied { .. })), "{location}");
        }
    }
}
