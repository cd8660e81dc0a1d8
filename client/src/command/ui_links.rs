//! Discovery of a running `sheaf ui`, so that other commands can print links to their jobs.
//!
//! Each UI writes its URL and the store or cluster that it shows to a file in the configuration directory. It locks the
//! file while it runs, so that of a killed process is ignored. The file holds no secret.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use sheaf_proto::v1;
use tempfile::NamedTempFile;

use crate::connect::env_var;
use crate::context::config_directory;
use crate::embedded::JobClient;

fn find_directory() -> Option<PathBuf> {
    config_directory(&env_var).map(|directory| directory.join("ui"))
}

/// Gives all spellings of a local directory the same name.
fn normalize(location: &str) -> String {
    std::fs::canonicalize(location).map_or_else(|_| location.trim_end_matches('/').to_owned(), |path| path.display().to_string())
}

/// Announces a UI until the returned file is dropped.
pub fn register(location: &str, url: &str) -> std::io::Result<NamedTempFile> {
    let directory = find_directory().ok_or_else(|| std::io::Error::other("neither SHEAF_CONFIG_DIR nor HOME is set"))?;
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    let file = NamedTempFile::new_in(directory)?;
    file.as_file().lock()?;
    serde_json::to_writer(file.as_file(), &(normalize(location), url))?;
    Ok(file)
}

/// Returns the URL of each running UI by its location.
fn list_running() -> BTreeMap<String, String> {
    let entries = find_directory().and_then(|directory| std::fs::read_dir(directory).ok()).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| File::open(entry.path()).ok());
    let locked = files.filter(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)));
    locked.filter_map(|file| serde_json::from_reader::<_, (String, String)>(file).ok()).collect()
}

/// Returns the URL of a UI that shows the cluster at `address`, or its store. A link is optional, so errors yield `None`.
pub async fn find_url(client: &mut JobClient, address: Option<&str>, namespace: &str) -> Option<String> {
    let mut running = list_running();
    let url = address.and_then(|address| running.remove(address));
    // Other namespaces may have stores of their own.
    if url.is_some() || running.is_empty() || namespace != "default" {
        return url;
    }
    running.remove(&normalize(&client.get_cluster(v1::GetClusterRequest {}).await.ok()?.into_inner().store))
}
