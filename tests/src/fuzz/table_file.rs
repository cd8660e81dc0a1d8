//! Shared driver of the file format fuzz targets. It writes an input to a file and reads that file as a table.

use sheaf_data_shards::inspect;
use sheaf_table_spec::TableSpec;

use super::{InputParser, ScratchStore};

/// Scanning costs far more than type inference, so only inputs whose length is a multiple of this are scanned.
const SCAN_EVERY: usize = 3;

/// Returns a parser of files with this extension. A file whose types can be inferred must also be readable to its end.
pub(super) fn open(extension: &'static str) -> InputParser {
    let (scratch, mut number) = (ScratchStore::new(), 0_u64);
    Box::new(move |input| {
        // Use a new name, so that the file metadata cache cannot return the entry of an earlier input.
        number += 1;
        let path = scratch.write(&format!("{number}.{extension}"), input);
        let outcome =
            scratch.block_on(read_table(&scratch, &TableSpec::from_path("t", &path), input.len().is_multiple_of(SCAN_EVERY)));
        std::fs::remove_file(path).unwrap();
        // The reader reports a panic of its decoding thread as this error.
        assert!(!outcome.as_ref().is_err_and(|message| message.ends_with("decoding failed")), "the decoder panicked");
        outcome
    })
}

async fn read_table(scratch: &ScratchStore, table: &TableSpec, scan: bool) -> Result<(), String> {
    let info = inspect::inspect_table(&scratch.stores, table).await.map_err(|error| error.to_string())?;
    if scan {
        let mut head =
            inspect::preview_table(&scratch.stores, table, usize::MAX >> 2).await.expect("an accepted file should be scannable");
        let mut rows = 0;
        while let Some(batch) = head.rows.next().await.expect("every value should fit the inferred type") {
            rows += batch.num_rows() as u64;
        }
        assert_eq!(rows, info.rows, "the scan should return as many rows as schema inference counted");
    }
    Ok(())
}
