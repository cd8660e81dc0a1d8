//! Writes deletion vectors, by which a statement removes rows from a data file without rewriting it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use delta_kernel::KernelResult;
use delta_kernel::actions::deletion_vector_writer::{KernelDeletionVector, StreamingDeletionVectorWriter};
use futures::{StreamExt as _, TryStreamExt as _};
use roaring::RoaringTreemap;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::stores::StoreRegistry;

use super::commit::format_uuid;
use super::log::DeltaDataFile;
use super::log_listing::CONCURRENT_READS;
use super::snapshot_access::list_files;
use super::versions::load_vector;
use super::{open_table, url_to_location};
use crate::lake::write_scope::WrittenVector;
use crate::parquet_file::ParquetFile;

/// The size at which a file of vectors ends. A reader fetches the whole file for each vector in it.
const FILE_BYTES: usize = 64 << 10;

/// Stores the vectors that also delete the given rows of a version's files, by their locations. Returns the vectors of the files
/// that still have rows. The names of the stored files depend only on `run` and their contents, so this can be repeated.
pub async fn write_vectors(
    stores: &StoreRegistry,
    table_dir: &str,
    version: u64,
    run: &str,
    deleted_rows: BTreeMap<String, RoaringTreemap>,
) -> Result<BTreeMap<String, WrittenVector>, DataError> {
    if deleted_rows.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut files = HashMap::new();
    for file in list_files(stores, table_dir, version).await? {
        files.insert(url_to_location(&file.url)?, file);
    }
    let files = Arc::new(files);
    let merge = |(location, rows): (String, RoaringTreemap)| {
        let files = Arc::clone(&files);
        async move {
            let file = files.get(&location).ok_or_else(|| DataError::internal(&location, "not a file of the table"))?;
            let (rows, stored_rows) = add_earlier_rows(stores, table_dir, &location, file, rows).await?;
            Ok::<_, DataError>((location, rows, stored_rows))
        }
    };
    let mut merged = futures::stream::iter(deleted_rows).map(merge).buffered(CONCURRENT_READS).boxed();

    let mut groups: Vec<Vec<(String, RoaringTreemap, u64)>> = Vec::new();
    let mut group_bytes = FILE_BYTES;
    while let Some((location, rows, stored_rows)) = merged.try_next().await? {
        if rows.len() == stored_rows {
            continue;
        }
        if group_bytes >= FILE_BYTES {
            groups.push(Vec::new());
            group_bytes = 0;
        }
        group_bytes += rows.serialized_size();
        groups.last_mut().expect("a group was added").push((location, rows, stored_rows));
    }
    let stored = futures::stream::iter(groups).map(|group| store_group(stores, table_dir, run, group)).buffered(CONCURRENT_READS);
    Ok(stored.boxed().try_concat().await?.into_iter().collect())
}

/// Returns all deleted rows of a file, and the number of rows that it stores.
async fn add_earlier_rows(
    stores: &StoreRegistry,
    table_dir: &str,
    location: &str,
    file: &DeltaDataFile,
    mut rows: RoaringTreemap,
) -> Result<(RoaringTreemap, u64), DataError> {
    if let Some(descriptor) = file.vector_descriptor() {
        let (engine, table) = open_table(stores, table_dir)?;
        let earlier = load_vector(engine, table, &descriptor.to_string(), location).await?;
        if !earlier.is_disjoint(&rows) {
            return Err(DataError::internal(location, "a statement has found a row that was deleted before"));
        }
        rows |= earlier;
    }
    let stored_rows = match file.count_stored_rows() {
        Some(count) => count,
        None => ParquetFile::open(stores, &PinnedFile::pin(stores, location, String::new()).await?).await?.row_group_rows().sum(),
    };
    if rows.max() >= Some(stored_rows) {
        return Err(DataError::input(
            location,
            format!("the file has more than the {stored_rows} rows that the Delta log states"),
        ));
    }
    Ok((rows, stored_rows))
}

async fn store_group(
    stores: &StoreRegistry,
    table_dir: &str,
    run: &str,
    group: Vec<(String, RoaringTreemap, u64)>,
) -> Result<Vec<(String, WrittenVector)>, DataError> {
    let mut content = Vec::new();
    let mut encode = || -> KernelResult<Vec<_>> {
        let mut writer = StreamingDeletionVectorWriter::new(&mut content);
        let mut positions = Vec::new();
        for (_, rows, _) in &group {
            let mut vector = KernelDeletionVector::new();
            vector.add_deleted_row_indexes(rows.iter());
            positions.push(writer.write_deletion_vector(vector)?);
        }
        writer.finalize().map(|()| positions)
    };
    let positions = encode().map_err(|error| DataError::internal(table_dir, error))?;

    let digest = Sha256::new().chain_update(run).chain_update(&content).finalize();
    let id: [u8; 16] = std::array::from_fn(|index| digest[index]);
    stores.put_atomic(&join(table_dir, &format!("deletion_vector_{}.bin", format_uuid(id))), content.into()).await?;

    let vectors = group.into_iter().zip(positions).map(|((location, _, stored_rows), position)| {
        let descriptor = json!({
            "storageType": "u",
            "pathOrInlineDv": z85::encode(id),
            "offset": position.offset,
            "sizeInBytes": position.size_in_bytes,
            "cardinality": position.cardinality,
        });
        (location, WrittenVector { descriptor, stored_rows })
    });
    Ok(vectors.collect())
}

impl WrittenVector {
    /// Gives the vector to the `add` action of its file, whose bounds may now be wider than its rows.
    pub(super) fn attach(&self, add: &mut Value) -> serde_json::Result<()> {
        // Parsing the bounds would round them.
        let statistics = add["stats"].as_str().and_then(|text| serde_json::from_str(text).ok());
        let mut statistics: BTreeMap<String, Box<RawValue>> = statistics.unwrap_or_default();
        statistics.insert("numRecords".to_owned(), serde_json::value::to_raw_value(&self.stored_rows)?);
        statistics.insert("tightBounds".to_owned(), serde_json::value::to_raw_value(&false)?);
        add["stats"] = json!(serde_json::to_string(&statistics)?);
        add["deletionVector"] = self.descriptor.clone();
        Ok(())
    }
}
