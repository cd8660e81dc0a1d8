//! Stored folders: a script's checkpoints and its output, as files in content-addressed parts.
//!
//! Each node of a gang has its own copy of a folder, and reports what it has changed there. Applying the changes of all
//! nodes gives what a shared directory would contain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::Job;
use sheaf_job_spec::script::ScriptSpec;
use sheaf_numeric::canonical_json;

/// A file of a stored folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// The size.
    pub bytes: u64,
    /// The hashes of the documents whose concatenation is the content.
    pub parts: Vec<String>,
}

/// The files of a folder, by their paths within it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFolder(pub BTreeMap<String, StoredFile>);

/// The record of a committed checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCheckpoint {
    /// The checkpoints and the output so far, by their paths in the working directory.
    pub folder: StoredFolder,
    /// The modification time of each file in nanoseconds, by which many scripts find their newest checkpoint.
    pub modified: BTreeMap<String, i64>,
}

/// The changes to one node's copy of a folder.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FolderChanges {
    /// The new and the modified files.
    pub written: StoredFolder,
    /// Their modification times, in nanoseconds.
    pub modified: BTreeMap<String, i64>,
    /// The files and the directories that no longer exist.
    pub removed: BTreeSet<String>,
}

impl StoredFolder {
    /// Applies the changes of all nodes, in the order of their ranks. The first node wins if several wrote a file.
    pub fn apply(&mut self, changes: Vec<FolderChanges>) {
        let removed: BTreeSet<&Path> = changes.iter().flat_map(|node| &node.removed).map(Path::new).collect();
        self.0.retain(|name, _| !Path::new(name).ancestors().any(|path| removed.contains(path)));
        for node in changes.into_iter().rev() {
            self.0.extend(node.written.0);
        }
    }

    /// Returns the output of a script whose working directory this is.
    pub fn select_output(mut self, script: &ScriptSpec) -> Self {
        self.0.retain(|name, _| !Path::new(name).starts_with(&script.checkpoints));
        self.select(&script.output)
    }

    /// Returns the files of an inner folder. A single file keeps its name.
    pub fn select(self, folder: &str) -> Self {
        let select = |(name, file): (String, StoredFile)| {
            let path = Path::new(&name);
            let inner = path.strip_prefix(folder).ok()?;
            let inner = if inner.as_os_str().is_empty() { path.file_name()? } else { inner.as_os_str() };
            Some((inner.to_str()?.to_owned(), file))
        };
        Self(self.0.into_iter().filter_map(select).collect())
    }

    /// Returns the hashes of all parts.
    pub fn list_parts(&self) -> BTreeSet<&String> {
        self.0.values().flat_map(|file| &file.parts).collect()
    }

    /// Returns the size of all files.
    pub fn measure(&self) -> u64 {
        self.0.values().fold(0, |bytes, file| u64::saturating_add(bytes, file.bytes))
    }

    /// Fails if a name could lead out of the folder. Both a script and an imported file can contain any names.
    pub fn check_names(&self) -> Result<(), ExecutionError> {
        let is_inside =
            |name: &str| !name.is_empty() && Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        match self.0.keys().find(|name| !is_inside(name)) {
            Some(name) => {
                Err(ExecutionError::new(ExecutionErrorKind::Data, format!("`{name:.200}` is not a path within a folder")))
            }
            None => Ok(()),
        }
    }
}

/// The artifact of a model that a script has written. Sheaf stores it, but cannot score with it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FolderArtifact {
    /// The version of this document format, which is distinct from those of other models.
    pub format_version: u32,
    /// The files.
    pub folder: StoredFolder,
    /// The versions of Python and of the installed packages.
    pub packages: BTreeMap<String, String>,
}

impl FolderArtifact {
    /// The value of `format_version`.
    pub const FORMAT_VERSION: u32 = 3;

    /// Returns the error for an attempt to score rows with such a model.
    pub fn scoring_error() -> ExecutionError {
        ExecutionError::new(
            ExecutionErrorKind::Job,
            "the model is the output of a script, which only its own framework can load; write its files with `sheaf models \
             export MODEL --format folder --out DIR`, and name that folder as `pretrained` of a Python table",
        )
    }

    /// Returns the model hash, which covers only the names and the contents of the files.
    pub fn sha256(&self) -> Result<String, ExecutionError> {
        canonical_json::hash(&self.folder).map_err(|error| ExecutionError::internal(format!("failed to hash the model: {error}")))
    }

    /// Returns the hashes of the parts of the files, and of the documents that are needed to run `job` again.
    pub fn list_blobs(&self, job: &Job) -> Vec<String> {
        let of_models = job.sql_models.values().flat_map(|model| model.blobs.iter().chain([&model.artifact]));
        let hashes: BTreeSet<String> =
            self.folder.list_parts().into_iter().chain(of_models).cloned().chain(job.python_documents()).collect();
        hashes.into_iter().collect()
    }

    /// Loads the artifact stored as `document`, and verifies that its model hash is `sha256`.
    pub async fn load(documents: &DocumentStore, document: &str, sha256: &str) -> Result<Self, ExecutionError> {
        let artifact: Self = documents.get(document).await?;
        if artifact.sha256()? != sha256 {
            return Err(ExecutionError::internal(format!("the model is corrupt: its files do not have the hash {sha256}")));
        }
        artifact.folder.check_names()?;
        Ok(artifact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(written: &[(&str, &str)], removed: &[&str]) -> FolderChanges {
        let to_file =
            |(name, part): &(&str, &str)| ((*name).to_owned(), StoredFile { bytes: 1, parts: vec![(*part).to_owned()] });
        FolderChanges {
            written: StoredFolder(written.iter().map(to_file).collect()),
            removed: removed.iter().map(|name| (*name).to_owned()).collect(),
            modified: BTreeMap::new(),
        }
    }

    #[test]
    fn the_changes_of_nodes_combine_as_in_a_shared_directory() {
        let mut folder = StoredFolder::default();
        folder.apply(vec![
            change(&[("step-1/rank-0", "a"), ("step-10/rank-0", "b"), ("log", "first")], &[]),
            change(&[("step-1/rank-1", "c"), ("log", "second")], &[]),
        ]);
        folder.apply(vec![change(&[], &["step-1"]), change(&[("step-10/rank-1", "d")], &[])]);
        assert_eq!(folder, change(&[("log", "first"), ("step-10/rank-0", "b"), ("step-10/rank-1", "d")], &[]).written);
    }

    #[test]
    fn names_that_leave_the_folder_are_rejected() {
        for name in ["../a", "/a", "a/../../b", ""] {
            assert!(change(&[(name, "a")], &[]).written.check_names().is_err(), "{name}");
        }
        assert_eq!(change(&[("a/.b c", "a")], &[]).written.check_names(), Ok(()));
    }
}
