//! Format detection by magic bytes, for files without an extension.

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_table_spec::TableFormat;

const MAGIC_BYTES: [(&[u8], TableFormat); 4] = [
    (b"ORC", TableFormat::Orc),
    (b"PAR1", TableFormat::Parquet),
    (b"Obj\x01", TableFormat::Avro),
    (b"ARROW1", TableFormat::Arrow),
];
/// The number of files that are tried. Some can be empty, as those of Hive's empty buckets are, or can be documentation.
const MAX_FILES: usize = 16;

/// Returns the format of the first file that has known magic bytes.
pub(super) async fn detect_by_content(stores: &StoreRegistry, locations: &[&String]) -> Result<Option<TableFormat>, DataError> {
    for location in locations.iter().take(MAX_FILES) {
        if stores.size(location).await?.is_some_and(|size| size > 0) {
            let (head, _) = stores.get_range(location, 0..8).await?;
            if let Some((_, format)) = MAGIC_BYTES.iter().find(|(magic, _)| head.starts_with(magic)) {
                return Ok(Some(*format));
            }
        }
    }
    Ok(None)
}
