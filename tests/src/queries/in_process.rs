//! In-process query runner with Sheaf's planner and optimizer rules, as `sheaf data head --after prepare` uses them.
//!
//! It is tested separately from the cluster because a preview must show the same rows that a job trains on.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use arrow::array::RecordBatch;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_sql_planner::local::LocalSqlSession;
use tokio::runtime::Runtime;

use super::result_set::ResultSet;
use super::runner::{QueryFailure, QueryRunner, classify_error};
use super::stock_datafusion;

/// Runs queries in this process. The session for the most recently used table directory is cached.
pub struct InProcessRunner {
    runtime: Runtime,
    cached_session: Mutex<Option<(PathBuf, Arc<LocalSqlSession>)>>,
}

impl Default for InProcessRunner {
    fn default() -> Self {
        // Planning needs a larger stack in unoptimized builds.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_stack_size(16 << 20).build();
        Self { runtime: runtime.unwrap(), cached_session: Mutex::new(None) }
    }
}

impl InProcessRunner {
    fn session(&self, folder: &Path) -> Arc<LocalSqlSession> {
        let mut latest = self.cached_session.lock().unwrap();
        if let Some((_, local)) = latest.as_ref().filter(|(cached_folder, _)| cached_folder == folder) {
            return Arc::clone(local);
        }
        let options = StoreOptions { local_roots: vec![folder.to_owned()], ..StoreOptions::default() };
        let mut local = LocalSqlSession::new(&StoreRegistry::new(options).unwrap(), 1, 8192, 0);
        for name in stock_datafusion::list_tables(folder) {
            let files = list_table_files(&folder.join(&name));
            self.runtime.block_on(local.add_table(&name, &files)).unwrap();
        }
        let local = Arc::new(local);
        *latest = Some((folder.to_owned(), Arc::clone(&local)));
        local
    }
}

impl QueryRunner for InProcessRunner {
    fn run_query(&self, folder: &Path, sql: &str) -> Result<ResultSet, QueryFailure> {
        let local = self.session(folder);
        let answer = self.runtime.block_on(local.run(sql)).map_err(|e| classify_error(&e.to_string()))?;
        let empty = RecordBatch::new_empty(answer.schema);
        Ok(ResultSet::from_batches(&[vec![empty], answer.batches].concat()))
    }
}

/// Returns the files of a table, sorted by name.
fn list_table_files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<String> = entries.map(|entry| entry.unwrap().path().display().to_string()).collect();
    files.sort();
    files
}
