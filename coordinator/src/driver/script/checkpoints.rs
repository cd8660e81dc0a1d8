//! Script checkpoints: the numbered states of a script's checkpoint folder.
//!
//! Workers store the parts of the files. The driver then commits a checkpoint by creating the next numbered file, which
//! lists them. A job and its retries share these files, as long as their script, seed and data are the same.

use std::collections::BTreeMap;

use sheaf_data_features::script::folder::{FolderChanges, StoredCheckpoint, StoredFolder};
use sheaf_data_features::script::messages::ScriptPlan;
use sheaf_data_storage::documents::{DocumentStore, join};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_numeric::canonical_json;

use crate::driver::{JobDriver, user_code};

const COMMITS_DIR: &str = "commits";

/// The latest checkpoint of a script.
pub(super) struct ScriptCheckpoints {
    pub store: JsonStore,
    /// The number of commits.
    pub count: u32,
    pub folder: StoredFolder,
    modified: BTreeMap<String, i64>,
}

impl ScriptCheckpoints {
    pub async fn open(driver: &JobDriver, plan: &ScriptPlan, data_fingerprint: &str) -> Result<Self, ExecutionError> {
        let identity = (&plan.script, &plan.environment, plan.seed, data_fingerprint);
        let identity = canonical_json::hash(&identity).map_err(ExecutionError::internal)?;
        let base = join(&user_code::locate_results(driver), &format!("script-{identity:.16}"));
        let store = JsonStore { base, ..driver.context.registry.json_store().clone() };

        let count = store.list_numbers(COMMITS_DIR, "").await?.last().copied().unwrap_or(0);
        let mut checkpoints = Self { store, count, folder: StoredFolder::default(), modified: BTreeMap::new() };
        if let Some(file) = checkpoints.name_latest_file() {
            let record: StoredCheckpoint = checkpoints.store.read(&file).await?.ok_or_else(describe_conflict)?;
            (checkpoints.folder, checkpoints.modified) = (record.folder, record.modified);
        }
        Ok(checkpoints)
    }

    pub fn name_latest_file(&self) -> Option<String> {
        (self.count > 0).then(|| name_file(self.count))
    }

    /// Commits the changes of all nodes. The nodes must wait meanwhile, since they could store a part that this deletes.
    pub async fn commit(&mut self, changes: Vec<FolderChanges>) -> Result<(), ExecutionError> {
        // Of a file that several nodes wrote, only one version is kept.
        let uploaded: Vec<String> = changes.iter().flat_map(|node| node.written.list_parts()).cloned().collect();
        let (mut folder, mut modified) = (self.folder.clone(), self.modified.clone());
        modified.extend(changes.iter().rev().flat_map(|node| node.modified.clone()));
        folder.apply(changes);
        modified.retain(|name, _| folder.0.contains_key(name));
        folder.check_names()?;

        let file = name_file(self.count + 1);
        let record = StoredCheckpoint { folder, modified };
        if !self.store.create(&file, &record).await? && self.store.read(&file).await?.as_ref() != Some(&record) {
            return Err(describe_conflict());
        }
        self.count += 1;
        self.modified = record.modified;
        let previous = std::mem::replace(&mut self.folder, record.folder);

        let kept = self.folder.list_parts();
        let mut unused = previous.list_parts();
        unused.extend(&uploaded);
        let parts = DocumentStore::new(self.store.stores.clone(), &self.store.base);
        let locations = unused.difference(&kept).map(|hash| parts.location(hash)).collect::<Result<_, _>>()?;
        Ok(self.store.stores.delete_all(locations).await?)
    }

    /// Copies the latest state of the checkpoint folder to the documents that outlive the job, and returns its files.
    pub async fn preserve(self, folder: &str, documents: &DocumentStore) -> Result<StoredFolder, ExecutionError> {
        let parts = DocumentStore::new(self.store.stores.clone(), &self.store.base);
        let files = self.folder.select(folder);
        for hash in files.list_parts() {
            documents.put_bytes(hash, parts.get_bytes(hash).await?).await?;
        }
        Ok(files)
    }
}

fn name_file(number: u32) -> String {
    format!("{COMMITS_DIR}/{number:06}.json")
}

fn describe_conflict() -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Job, "another retry of this job is using its checkpoints; follow that one instead")
}
