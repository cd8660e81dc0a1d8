//! Commits output file by file, for object stores, which cannot rename a directory, and for appends.
//!
//! Workers write to `_temporary/RUN/` under the destination, which readers ignore. When every file is staged, the run
//! writes a commit plan. From then on the commit will complete: if the run is killed, the next run finishes it. A run
//! always uses the same file names, so replaying a plan is idempotent.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::stores::Stores;
use sheaf_job::Mode;

use super::{MARKER, Marker, Target, is_marker, not_replaced, refused};
use crate::fault::Fault;
use crate::retry;
use crate::shelf::join;

/// The name of the staging directory, as in Spark and Hadoop.
const TEMPORARY: &str = "_temporary";

/// The file name of the commit plan.
const NOTE: &str = "commit.json";

/// Maximum number of files that are copied concurrently.
const AT_ONCE: usize = 8;

/// The steps of a commit, recorded before any of them is taken.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Note {
    /// The file name of the commit marker.
    marker: String,
    /// The content of the commit marker.
    written: Marker,
    /// Pairs of a staged file name and its final name.
    moves: Vec<(String, String)>,
    /// The existing files that the commit deletes.
    replaced: Vec<String>,
}

/// An output that is committed file by file.
#[derive(Debug)]
pub struct Objects {
    stores: Stores,
    place: String,
    target: Target,
}

pub(super) async fn check(stores: &Stores, target: &Target) -> Result<(), Fault> {
    let place = stores.canonical(&target.to).map_err(refused)?;
    if target.mode == Mode::Append {
        return Ok(());
    }
    before(stores, &place, &target.writer).await.map(drop)
}

pub(super) async fn written(stores: &Stores, target: &Target) -> Result<Option<(String, u64)>, Fault> {
    let place = stores.canonical(&target.to).map_err(refused)?;
    finish_all(stores, &place).await?;
    let marker: Option<Marker> = read(stores, &join(&place, &marker_name(target))).await?;
    let marker = marker.filter(|marker| marker.writer == target.writer && marker.token == target.token);
    Ok(marker.map(|marker| (place, marker.rows)))
}

impl Objects {
    pub(super) async fn open(stores: &Stores, target: &Target) -> Result<Self, Fault> {
        check(stores, target).await?;
        let place = stores.canonical(&target.to).map_err(refused)?;
        Ok(Self { stores: stores.clone(), place, target: target.clone() })
    }

    pub(super) fn staging(&self) -> String {
        format!("{}/{TEMPORARY}/{}", self.place, self.target.token)
    }

    pub(super) async fn commit(self, rows: u64, files: Vec<String>) -> Result<String, Fault> {
        finish_all(&self.stores, &self.place).await?;
        let named = |file: &String| match self.target.mode {
            // Add the run's token, so that names do not collide with those of other runs.
            Mode::Append => file.replacen("part-", &format!("part-{}-", self.target.token), 1),
            _ => file.clone(),
        };
        let moves: Vec<_> = files.iter().map(|file| (file.clone(), named(file))).collect();
        let files: Vec<String> = moves.iter().map(|(_, name)| name.clone()).collect();
        let replaced = match self.target.mode {
            Mode::Append => Vec::new(),
            _ => before(&self.stores, &self.place, &self.target.writer).await?,
        };
        let replaced = replaced.into_iter().filter(|old| !files.contains(old)).collect();
        let written = Marker { writer: self.target.writer.clone(), token: self.target.token.clone(), rows, files };
        let note = Note { marker: marker_name(&self.target), written, moves, replaced };
        write(&self.stores, &format!("{}/{NOTE}", self.staging()), &note).await?;
        finish(&self.stores, &self.place, &self.target.token, &note).await?;
        Ok(self.place)
    }

    pub(super) async fn discard(self) {
        let staging = self.staging();
        if let Err(error) = self.stores.delete_folder(&staging).await {
            tracing::warn!(folder = staging, %error, "failed to remove the staging directory");
        }
        remove_folders(&self.stores, &staging);
    }
}

fn marker_name(target: &Target) -> String {
    match target.mode {
        Mode::Append => format!("_sheaf-{}.json", target.token),
        _ => MARKER.to_owned(),
    }
}

/// Returns the existing files that `writer` owns and may replace. Fails if the location holds any other data.
async fn before(stores: &Stores, place: &str, writer: &str) -> Result<Vec<String>, Fault> {
    let there = retry::store(|| stores.list(place)).await?;
    let names = there.iter().filter_map(|file| file.strip_prefix(place)).map(|name| name.trim_start_matches('/').to_owned());
    let (unseen, names): (Vec<_>, Vec<_>) = names.partition(|name| name.starts_with(&format!("{TEMPORARY}/")));
    let (markers, others): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| is_marker(name));
    let (mut own, mut written) = (BTreeSet::new(), Vec::new());
    for name in markers {
        written.extend(read::<Marker>(stores, &join(place, &name)).await?);
        own.extend((name != MARKER).then_some(name));
    }
    // A run that was killed during its commit has a plan but no marker yet.
    for name in unseen.iter().filter(|name| name.ends_with(&format!("/{NOTE}"))) {
        let Some(note) = read::<Note>(stores, &join(place, name)).await? else { continue };
        own.extend(note.replaced);
        written.push(note.written);
    }
    for marker in written {
        if marker.writer != writer {
            return Err(not_replaced(place, &format!("it was written by `{}`", marker.writer)));
        }
        own.extend(marker.files);
    }
    // Hidden files of other tools, such as `_SUCCESS`, hold no rows and are ignored.
    let is_foreign = |name: &&String| !own.contains(*name) && !name.starts_with(['_', '.']);
    match others.iter().find(is_foreign) {
        Some(_) => Err(not_replaced(place, "it contains files that this job did not write")),
        None => Ok(own.into_iter().collect()),
    }
}

/// Completes the commits of runs that were killed after writing their plan.
async fn finish_all(stores: &Stores, place: &str) -> Result<(), Fault> {
    let temporary = format!("{place}/{TEMPORARY}");
    for file in retry::store(|| stores.list(&temporary)).await? {
        let token = file.strip_prefix(&temporary).and_then(|rest| rest.trim_start_matches('/').strip_suffix(&format!("/{NOTE}")));
        if let Some(token) = token
            && let Some(note) = read::<Note>(stores, &file).await?
        {
            finish(stores, place, token, &note).await?;
        }
    }
    Ok(())
}

async fn finish(stores: &Stores, place: &str, token: &str, note: &Note) -> Result<(), Fault> {
    let staging = format!("{place}/{TEMPORARY}/{token}");
    for some in note.moves.chunks(AT_ONCE) {
        try_join_all(some.iter().map(|(from, to)| put(stores, join(&staging, from), join(place, to)))).await?;
    }
    for old in &note.replaced {
        let old = join(place, old);
        retry::store(|| stores.delete(&old)).await?;
    }
    write(stores, &join(place, &note.marker), &note.written).await?;
    // Delete the plan last, so that an interrupted cleanup is resumed by the next run.
    let mut left = retry::store(|| stores.list(&staging)).await?;
    left.sort_by_key(|file| file.ends_with(&format!("/{NOTE}")));
    for file in &left {
        retry::store(|| stores.delete(file)).await?;
    }
    remove_folders(stores, &staging);
    Ok(())
}

async fn put(stores: &Stores, from: String, to: String) -> Result<(), DataError> {
    match retry::store(|| stores.copy(&from, &to)).await {
        // Another process is applying the same plan and has already moved this file.
        Err(DataError::NotFound { .. }) if stores.size(&to).await?.is_some() => Ok(()),
        moved => moved,
    }
}

/// Removes a local staging directory and its parent if they are empty. Object stores have no directories.
pub(super) fn remove_folders(stores: &Stores, staging: &str) {
    let Ok(folder) = stores.folder(staging) else { return };
    for folder in folder.ancestors().take(2) {
        // Ignore errors, because another run may be using the directory or may have removed it.
        let _ = std::fs::remove_dir(folder);
    }
}

async fn read<T: serde::de::DeserializeOwned>(stores: &Stores, location: &str) -> Result<Option<T>, Fault> {
    match retry::store(|| stores.get(location)).await {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|e| Fault::internal(format!("failed to parse {location}: {e}"))),
        Err(DataError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn write<T: Serialize>(stores: &Stores, location: &str, value: &T) -> Result<(), Fault> {
    let bytes = bytes::Bytes::from(serde_json::to_vec_pretty(value).map_err(Fault::internal)?);
    Ok(retry::store(|| stores.put_atomic(location, bytes.clone())).await?)
}
