//! Delta Lake tables. The Delta kernel replays the log and writes checkpoints; Sheaf reads and writes the data files
//! and the commits.
//!
//! Reading: `log_listing` finds the log files of a version, `versions` describes a version as a snapshot, `log` lists its files,
//! and `skipping` has their statistics. `change_feed` describes a range of versions.
//!
//! Writing: [`write`] checks the table and commits, and `layout` converts the rows. A statement also needs [`statement_rows`],
//! [`deletion_vectors`] or [`compaction`]. [`maintenance`] and [`alteration`] commit without rows.

mod actions;
pub mod alteration;
mod cast;
mod change_feed;
mod checkpoint;
pub mod commit;
pub mod compaction;
mod conflicts;
pub mod constraints;
pub mod deletion_vectors;
mod engine;
mod evolution;
pub mod features;
pub mod history;
mod layout;
pub mod local_times;
mod log;
mod log_expiry;
mod log_listing;
pub mod maintenance;
pub mod properties;
mod protocol;
mod replay_cache;
mod skipping;
mod snapshot_access;
pub mod statement_rows;
mod statistics;
mod transactions;
pub mod vacuum;
mod versions;
pub mod write;

use delta_kernel::KernelError;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{StoreRegistry, bucket_root, canonical_location};
use url::{Position, Url};

pub(crate) use change_feed::read_table;
use engine::KernelEngine;
pub use layout::DeltaLayout;
pub(crate) use layout::format_partition_value;
pub use log::DeltaDataFile;
pub(crate) use log_listing::is_known_table;
pub(crate) use statistics::summarize_column;
pub use statistics::{FileDescription, NanColumns};
pub use versions::read_snapshot;
pub(crate) use versions::{read_deletion_vector, resolve_version, table_url};

/// Returns a Delta kernel engine for the table's store, and the URL of the table.
fn open_table(stores: &StoreRegistry, table_dir: &str) -> Result<(KernelEngine, Url), DataError> {
    let (store, path) = stores.resolve(table_dir)?;
    let root = bucket_root(table_dir).map_or_else(|| "file:///".to_owned(), |root| format!("{root}/"));
    let root = Url::parse(&root).map_err(|e| DataError::internal(table_dir, e))?;
    let table = engine::object_url(&root, &format!("{path}/")).map_err(|e| DataError::internal(table_dir, e))?;
    Ok((KernelEngine::new(store, root), table))
}

/// Converts the error of one of the kernel's entry points to the type that its other functions return.
fn flatten_error(error: delta_kernel::Error) -> KernelError {
    match error {
        delta_kernel::Error::Kernel(error) => error,
        // The message of the cause names the file or the field.
        delta_kernel::Error::Delta(error) => error.try_into_kernel_error().unwrap_or_else(KernelError::generic_err),
        other => KernelError::generic_err(other),
    }
}

/// Returns the store's error if that is the cause. Otherwise returns the input error "not `phrase` a Delta table", for a
/// phrase such as "readable as".
fn table_error(table_dir: &str, phrase: &str, error: KernelError) -> DataError {
    let message = format!("not {phrase} a Delta table: {}", error_text(&error));
    match error {
        KernelError::Backtraced { source, .. } => table_error(table_dir, phrase, *source),
        KernelError::GenericError { source } => match source.downcast::<object_store::Error>() {
            Ok(source) => DataError::store("read", table_dir, *source),
            Err(source) => source.downcast::<DataError>().map_or_else(|_| DataError::input(table_dir, message), |error| *error),
        },
        _ => DataError::input(table_dir, message),
    }
}

/// Returns the whole message of a kernel error on one line.
fn error_text(error: &KernelError) -> String {
    error.without_backtrace().to_string().lines().map(str::trim).collect::<Vec<_>>().join(" ")
}

/// Converts a URL from the Delta log to a location that [`StoreRegistry`] can resolve.
pub(crate) fn url_to_location(url: &Url) -> Result<String, DataError> {
    let path = object_store::path::Path::from_url_path(url.path()).map_err(|e| DataError::internal(url.as_str(), e))?;
    let origin = &url[..Position::BeforePath];
    match url.scheme() {
        "file" => Ok(canonical_location("/", &path)),
        _ if bucket_root(origin).is_some() => Ok(canonical_location(origin, &path)),
        scheme => Err(DataError::input(
            url.as_str(),
            format!("the Delta table refers to files with the unsupported URL scheme `{scheme}://`"),
        )),
    }
}
