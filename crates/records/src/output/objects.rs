//! Files that are put into a place one by one: into an object store, which moves no folders, or beside files that stay.
//!
//! Workers write into `_temporary/RUN/` below the place, which readers of such folders pass by. Once all is there, a note says
//! what becomes of it: from then on it will be done, by this run or, if that is killed, by whoever comes next. What a run writes
//! has the same names each time, so doing it twice is doing it once.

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

/// Folder of what is not there yet, as Spark and Hadoop call it.
const TEMPORARY: &str = "_temporary";

/// Name of the note.
const NOTE: &str = "commit.json";

/// Objects that are copied or removed at the same time.
const AT_ONCE: usize = 8;

/// What a run has decided to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Note {
    /// Name of the marker that tells of it afterwards.
    marker: String,
    /// What stands in it.
    written: Marker,
    /// Name in the folder of the run, name in the place.
    moves: Vec<(String, String)>,
    /// Files of the place that go.
    replaced: Vec<String>,
}

/// Objects being written.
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
            // Beside files of other runs.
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
            tracing::warn!(folder = staging, %error, "temporary results not removed");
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

/// Files of a place that `writer` may replace, all of them; refuses one that holds anything else.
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
    // A run that was killed while it put its files there has no marker yet.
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
    // Notes of other tools, such as `_SUCCESS`, are no rows.
    let is_foreign = |name: &&String| !own.contains(*name) && !name.starts_with(['_', '.']);
    match others.iter().find(is_foreign) {
        Some(_) => Err(not_replaced(place, "it holds files that no such job wrote")),
        None => Ok(own.into_iter().collect()),
    }
}

/// Does what runs have decided that were killed before it was done.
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
    // The note goes last: as long as it is there, all that it needs is.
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
        // Somebody else does the same, and is done with it.
        Err(DataError::NotFound { .. }) if stores.size(&to).await?.is_some() => Ok(()),
        moved => moved,
    }
}

/// Folders exist by themselves on this machine alone; those that hold something stay.
pub(super) fn remove_folders(stores: &Stores, staging: &str) {
    let Ok(folder) = stores.folder(staging) else { return };
    for folder in folder.ancestors().take(2) {
        // Somebody else may write below it, or have removed it.
        let _ = std::fs::remove_dir(folder);
    }
}

async fn read<T: serde::de::DeserializeOwned>(stores: &Stores, location: &str) -> Result<Option<T>, Fault> {
    match retry::store(|| stores.get(location)).await {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|e| Fault::internal(format!("read {location}: {e}"))),
        Err(DataError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn write<T: Serialize>(stores: &Stores, location: &str, value: &T) -> Result<(), Fault> {
    let bytes = bytes::Bytes::from(serde_json::to_vec_pretty(value).map_err(Fault::internal)?);
    Ok(retry::store(|| stores.put_atomic(location, bytes.clone())).await?)
}
