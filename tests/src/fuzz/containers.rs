//! Fuzz targets: the checks of ORC files and Excel workbooks. They have no reliable checksums, so a file whose schema can be
//! read may still fail to scan.

use sheaf_data_shards::inspect;
use sheaf_table_spec::TableSpec;

use super::{FuzzTarget, InputParser, ScratchStore, list_repository_files};

pub(super) const ORC: FuzzTarget =
    FuzzTarget { name: "orc", seeds: || read_seeds(&["orc"]), tokens: TOKENS, open: || open("orc") };
pub(super) const EXCEL: FuzzTarget =
    FuzzTarget { name: "excel", seeds: || read_seeds(&["xlsx", "xls"]), tokens: TOKENS, open: || open("xlsx") };

const TOKENS: &[&str] = &["\0", "\0\0\0\0", "\x7f", "\x7f\x7f\x7f\x7f", "ORC", "PK\x01\x02", "PK\x03\x04", "PK\x05\x06"];

/// Returns the files that `tests/data/containers/generate.py` has written.
fn read_seeds(extensions: &[&str]) -> Vec<Vec<u8>> {
    let files = list_repository_files("tests/data/containers").into_iter();
    let files = files.filter(|path| extensions.iter().any(|extension| path.extension() == Some(extension.as_ref())));
    files.map(|path| std::fs::read(path).unwrap()).collect()
}

fn open(extension: &'static str) -> InputParser {
    let (scratch, mut number) = (ScratchStore::new(), 0_u64);
    Box::new(move |input| {
        // Use a new name, so that the file metadata cache cannot return the entry of an earlier input.
        number += 1;
        let path = scratch.write(&format!("{number}.{extension}"), input);
        let outcome = scratch.block_on(async {
            let table = TableSpec::from_path("t", &path);
            let mut head = inspect::preview_table(&scratch.stores, &table, 1000).await.map_err(|error| error.to_string())?;
            while head.rows.next().await.map_err(|error| error.to_string())?.is_some() {}
            Ok(())
        });
        std::fs::remove_file(path).unwrap();
        outcome
    })
}
