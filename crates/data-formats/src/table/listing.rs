//! Pins the files of a table, which means recording the size, modification time and ETag that every later read must
//! match.
//!
//! An object store's listing already has these values, which saves a HEAD request per file. Reads compare a pin with
//! the response's headers, and a model's data fingerprint hashes it, so a pin from a listing must equal the one from a
//! HEAD request. Stores format listings differently, so the first and last files are checked both ways. If either
//! differs, every file is pinned by its own request.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use object_store::path::Path;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_LOOKUPS, PinnedFile};
use sheaf_data_storage::stores::metadata_cache::ContentKey;
use sheaf_data_storage::stores::{StoreRegistry, canonical_location, is_remote};

/// The metadata of listed objects, by canonical location.
pub type ListedObjects = HashMap<String, ObjectMeta>;

/// The number of listed objects that cost about as much as one HEAD request.
const ENTRIES_PER_REQUEST: usize = 16;
/// The number of files from which a listing is tried.
const MIN_LISTED_FILES: usize = 8;
/// The number of objects in one page of a listing.
const PAGE_ENTRIES: usize = 1_000;

/// Lists the part of a remote directory in which the `wanted` locations lie, until that costs more than a request for each.
pub async fn list_around(stores: &StoreRegistry, root: &str, wanted: &[&String]) -> Result<ListedObjects, DataError> {
    let prefix = format!("{}/", root.trim_end_matches('/'));
    let mut missing: BTreeSet<&String> = wanted.iter().copied().filter(|location| location.starts_with(&prefix)).collect();
    let mut objects = ListedObjects::new();
    let Some(first) = missing.first().filter(|_| is_remote(root) && missing.len() >= MIN_LISTED_FILES) else {
        return Ok(objects);
    };
    // A listing starts after its offset, so the offset is a prefix of the first name.
    let (store, directory) = stores.resolve(root)?;
    let first = stores.resolve(first)?.1;
    let offset = Path::parse(first.as_ref().strip_suffix(|_| true).unwrap_or_default()).unwrap_or(first);
    let mut listing =
        store.list_with_offset(Some(&directory), &offset).take(PAGE_ENTRIES.max(missing.len() * ENTRIES_PER_REQUEST));
    // The files may be readable although listing is forbidden. A request for each of them meets any other error again.
    while !missing.is_empty()
        && let Some(Ok(object)) = listing.next().await
    {
        let location = canonical_location(root, &object.location);
        if missing.remove(&location) {
            objects.insert(location, object);
        }
    }
    Ok(objects)
}

/// Pins files, each given as a location and a path below the table's root.
pub async fn pin_files(
    stores: &StoreRegistry,
    files: Vec<(String, String)>,
    listing: &ListedObjects,
) -> Result<Vec<PinnedFile>, DataError> {
    let from_listing: Vec<Option<PinnedFile>> =
        files.iter().map(|(location, path)| pin_from_listing(location, path, listing.get(location)?)).collect();
    let listed_pins: Vec<&PinnedFile> = from_listing.iter().flatten().collect();
    let spot_check = listed_pins.first().into_iter().chain(listed_pins.last().filter(|_| listed_pins.len() > 1));
    if try_join_all(spot_check.map(|pinned| is_confirmed(stores, pinned))).await?.contains(&false) {
        return pin_by_request(stores, files).await;
    }
    // A Delta log can name files outside the directory, and files that were written after the listing.
    let unlisted = files.into_iter().zip(&from_listing).filter(|(_, pinned)| pinned.is_none()).map(|(file, _)| file).collect();
    let mut requested = pin_by_request(stores, unlisted).await?.into_iter();
    Ok(from_listing.into_iter().filter_map(|pinned| pinned.or_else(|| requested.next())).collect())
}

/// Returns whether a pin from a listing equals that from a HEAD request, which is sent once for each version of a file.
async fn is_confirmed(stores: &StoreRegistry, listed: &PinnedFile) -> Result<bool, DataError> {
    stores.resolve(&listed.location)?;
    let key = ContentKey::for_description(&format!("confirmed {listed:?}"));
    if stores.summary_cache().get(key).is_some() {
        return Ok(true);
    }
    let is_equal = pin_by_request(stores, vec![(listed.location.clone(), listed.path.clone())]).await?[0] == *listed;
    if is_equal {
        stores.summary_cache().insert(key, Arc::new(()), 0);
    }
    Ok(is_equal)
}

/// Pins each file with a HEAD request of its own.
async fn pin_by_request(stores: &StoreRegistry, files: Vec<(String, String)>) -> Result<Vec<PinnedFile>, DataError> {
    let pins = futures::stream::iter(files.into_iter().map(|(location, path)| {
        let stores = stores.clone();
        async move {
            if !is_remote(&location) {
                return PinnedFile::pin(&stores, &location, path).await;
            }
            stores.resolve(&location)?;
            let pinned = stores.read_once(&location, PinnedFile::pin(&stores, &location, String::new())).await?;
            Ok(PinnedFile { path, ..pinned })
        }
    }));
    pins.buffered(MAX_CONCURRENT_LOOKUPS).try_collect().await
}

/// Returns the pin for a listing's entry, normalized to the form that HTTP headers have. Returns `None` if the entry
/// has no ETag.
fn pin_from_listing(location: &str, path: &str, meta: &ObjectMeta) -> Option<PinnedFile> {
    let etag = meta.e_tag.as_ref().filter(|etag| !etag.is_empty())?;
    Some(PinnedFile {
        path: path.to_owned(),
        location: location.to_owned(),
        size: meta.size,
        // Azure lists ETags without their quotes.
        etag: Some(if etag.ends_with('"') { etag.clone() } else { format!("\"{etag}\"") }),
        // The Last-Modified header has no fraction of a second.
        modified_ns: meta.last_modified.timestamp().checked_mul(1_000_000_000)?,
        decoding: None,
    })
}
