//! Script checkpoints: the numbered states of a script's checkpoint folder.
//!
//! Workers store the parts of the files. The driver then commits a checkpoint by creating the next numbered file, which
//! lists them. A job and its retries share these files, as long as their script, seed and data are the same.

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
}

impl ScriptCheckpoints {
    pub async fn open(driver: &JobDriver, plan: &ScriptPlan, data_fingerprint: &str) -> Result<Self, ExecutionError> {
        let identity = (&plan.script, &plan.environment, plan.seed, data_fingerprint);
        let identity = canonical_json::hash(&identity).map_err(ExecutionError::internal)?;
        let base = join(&user_code::locate_results(driver), &format!("script-{identity:.16}"));
        let store = JsonStore { base, ..driver.context.registry.json_store().clone() };

        let count = store.list_numbers(COMMITS_DIR, "").await?.last().copied().unwrap_or(0);
        let mut checkpoints = Self { store, count, folder: StoredFolder::default() };
        if let Some(file) = checkpoints.name_latest_file() {
            checkpoints.folder = checkpoints.store.read::<StoredCheckpoint>(&file).await?.ok_or_else(describe_conflict)?.folder;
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
        let mut folder = self.folder.clone();
        folder.apply(changes);
        folder.check_names()?;

        let file = name_file(self.count + 1);
        let record = StoredCheckpoint { folder };
        if !self.store.create(&file, &record).await? && self.store.read(&file).await?.as_ref() != Some(&record) {
            return Err(describe_conflict());
        }
        self.count += 1;
        let previous = std::mem::replace(&mut self.folder, record.folder);

        let kept = self.folder.list_parts();
        let mut unused = previous.list_parts();
        unused.extend(&uploaded);
        let parts = DocumentStore::new(self.store.stores.clone(), &self.store.base);
        let locations = unused.difference(&kept).map(|hash| parts.location(hash)).collect::<Result<_, _>>()?;
        Ok(self.store.stores.delete_all(locations).await?)
    }
}

fn name_file(number: u32) -> String {
    format!("{COMMITS_DIR}/{number:06}.json")
}

fn describe_conflict() -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Job, "another retry of this job is using its checkpoints; follow that one instead")
}
