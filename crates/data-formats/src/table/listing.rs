//! Pins the files of a table, which means recording the size, modification time and ETag that every later read must
//! match.
//!
//! An object store's listing already has these values, which saves a HEAD request per file. Reads compare a pin with
//! the response's headers, and a model's data fingerprint hashes it, so a pin from a listing must equal the one from a
//! HEAD request. Stores format listings differently, so the first and last files are checked both ways. If either
//! differs, every file is pinned by its own request.

use std::collections::HashMap;

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;

/// The metadata of listed objects, by canonical location.
pub type ListedObjects = HashMap<String, ObjectMeta>;

/// Pins files, each given as a location and a path below the table's root.
pub async fn pin_files(
    stores: &StoreRegistry,
    files: Vec<(String, String)>,
    listing: &ListedObjects,
) -> Result<Vec<PinnedFile>, DataError> {
    let from_listing: Vec<Option<PinnedFile>> =
        files.iter().map(|(location, path)| pin_from_listing(location, path, listing.get(location)?)).collect();
    let listed_pins: Vec<&PinnedFile> = from_listing.iter().flatten().collect();
    // With fewer than three files, checking the first and the last saves no requests.
    let [first, _, .., last] = listed_pins[..] else { return pin_by_request(stores, files).await };
    let spot_check_files = vec![(first.location.clone(), first.path.clone()), (last.location.clone(), last.path.clone())];
    let spot_check_pins = pin_by_request(stores, spot_check_files).await?;
    if spot_check_pins[0] != *first || spot_check_pins[1] != *last {
        return pin_by_request(stores, files).await;
    }
    // A Delta log can name files outside the directory, and files that were written after the listing.
    let unlisted = files.into_iter().zip(&from_listing).filter(|(_, pinned)| pinned.is_none()).map(|(file, _)| file).collect();
    let mut requested = pin_by_request(stores, unlisted).await?.into_iter();
    Ok(from_listing.into_iter().filter_map(|pinned| pinned.or_else(|| requested.next())).collect())
}

/// Pins each file with a HEAD request of its own.
async fn pin_by_request(stores: &StoreRegistry, files: Vec<(String, String)>) -> Result<Vec<PinnedFile>, DataError> {
    let pins = futures::stream::iter(files.into_iter().map(|(location, path)| {
        let stores = stores.clone();
        async move { PinnedFile::pin(&stores, &location, path).await }
    }));
    pins.buffered(MAX_CONCURRENT_OPENS).try_collect().await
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
