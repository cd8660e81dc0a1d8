//! A temporary directory for tests. The tests of `data-shards` and `data-features` include this file too.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::PathBuf;

use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

/// A temporary directory, and stores that are confined to it.
pub struct TestDirectory {
    pub dir: tempfile::TempDir,
    pub stores: StoreRegistry,
}

impl TestDirectory {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![dir.path().to_owned()], ..StoreOptions::default() };
        Self { stores: StoreRegistry::new(options).unwrap(), dir }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn location(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}
