//! The engine as `sheaf data head --after prepare` has it: our planner and our rules, in this process alone. What a
//! preview shows has to be what a job trains on.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use arrow::array::RecordBatch;
use sheaf_dataflow::local::Local;
use sheaf_dataflow::stores::{StoreOptions, Stores};
use tokio::runtime::Runtime;

use super::answer::Answer;
use super::asked::{Answers, NoAnswer, refusal};
use super::plain;

/// Sessions over folders of tables, of which the latest is kept.
pub struct Alone {
    runtime: Runtime,
    latest: Mutex<Option<(PathBuf, Arc<Local>)>>,
}

impl Default for Alone {
    fn default() -> Self {
        // What is planned without optimisation by the compiler needs more stack.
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

/// The files of a table in their order.
fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<String> = entries.map(|entry| entry.unwrap().path().display().to_string()).collect();
    files.sort();
    files
}
