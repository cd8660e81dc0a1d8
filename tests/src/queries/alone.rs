//! In-process query runner with Sheaf's planner and optimizer rules, as `sheaf data head --after prepare` uses them.
//!
//! It is tested separately from the cluster because a preview must show the same rows that a job trains on.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use arrow::array::RecordBatch;
use sheaf_dataflow::local::Local;
use sheaf_dataflow::stores::{StoreOptions, Stores};
use tokio::runtime::Runtime;

use super::answer::Answer;
use super::asked::{Answers, NoAnswer, refusal};
use super::plain;

/// Runs queries in this process. The session for the most recently used table directory is cached.
pub struct Alone {
    runtime: Runtime,
    latest: Mutex<Option<(PathBuf, Arc<Local>)>>,
}

impl Default for Alone {
    fn default() -> Self {
        // Planning needs a larger stack in unoptimized builds.
        let threads = tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_stack_size(16 << 20).build();
        Self { runtime: threads.unwrap(), latest: Mutex::new(None) }
    }
}

impl Alone {
    fn session(&self, folder: &Path) -> Arc<Local> {
        let mut latest = self.latest.lock().unwrap();
        if let Some((_, local)) = latest.as_ref().filter(|(of, _)| of == folder) {
            return Arc::clone(local);
        }
        let options = StoreOptions { local_roots: vec![folder.to_owned()], ..StoreOptions::default() };
        let mut local = Local::new(&Stores::new(options).unwrap(), 1, 8192, 0);
        for name in plain::names(folder) {
            let files = files(&folder.join(&name));
            self.runtime.block_on(local.table(&name, &files)).unwrap();
        }
        let local = Arc::new(local);
        *latest = Some((folder.to_owned(), Arc::clone(&local)));
        local
    }
}

impl Answers for Alone {
    fn answer(&self, folder: &Path, sql: &str) -> Result<Answer, NoAnswer> {
        let local = self.session(folder);
        let answer = self.runtime.block_on(local.run(sql)).map_err(|e| refusal(&e.to_string()))?;
        let empty = RecordBatch::new_empty(answer.schema);
        Ok(Answer::of(&[vec![empty], answer.batches].concat()))
    }
}

/// Returns the files of a table, sorted by name.
fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<String> = entries.map(|entry| entry.unwrap().path().display().to_string()).collect();
    files.sort();
    files
}
