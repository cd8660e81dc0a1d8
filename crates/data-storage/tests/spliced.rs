//! Spliced files, on a server that verifies the signatures of requests and the sizes of parts.
#![expect(clippy::unwrap_used, reason = "tests")]

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{SplicedRanges, StoreOptions, StoreRegistry, StoredRange};

use crate::s3_server::start_s3_server;

const MIB: usize = 1 << 20;
const SOURCE: &str = "s3://bucket/area/source";
const TARGET: &str = "s3://bucket/area/day=1 2/target";

#[tokio::test]
async fn large_ranges_are_copied_by_the_store_and_small_ones_are_verified() {
    let directory = tempfile::tempdir().unwrap();
    let remotes = vec![start_s3_server(directory.path()).await];
    let stores = StoreRegistry::new(StoreOptions { remotes, ..StoreOptions::default() }).unwrap();
    let source: Vec<u8> = (0..=250).cycle().take(7 * MIB).collect();
    stores.put_atomic(SOURCE, source.clone().into()).await.unwrap();
    assert!(stores.can_copy_parts(SOURCE, TARGET));

    // Two adjacent ranges make a part. The third one follows a few local bytes, so it cannot be copied.
    let ranges = [(0, 1..3 * MIB), (3 * MIB - 1, 3 * MIB..6 * MIB), (6 * MIB + 9, 5..MIB)];
    let file = directory.path().join("file");
    let mut expected = vec![7; 8 * MIB];
    std::fs::write(&file, &expected).unwrap();
    let create_splices = |wrong_checksum: Option<usize>| {
        let mut splices = SplicedRanges::default();
        for (index, (offset, range)) in ranges.iter().enumerate() {
            let crc32 = crc32fast::hash(&source[range.clone()]) ^ u32::from(wrong_checksum == Some(index));
            splices.push(
                *offset as u64,
                StoredRange { location: SOURCE.into(), bytes: range.start as u64..range.end as u64, crc32 },
            );
        }
        splices
    };
    for (offset, range) in &ranges {
        expected[*offset..offset + range.len()].copy_from_slice(&source[range.clone()]);
    }

    let id = stores.start_upload(TARGET).await.unwrap();
    let upload = stores.upload_spliced_file(TARGET, &id, &file, &create_splices(None)).await.unwrap();
    stores.complete_upload(TARGET, &upload).await.unwrap();
    assert!(stores.get(TARGET).await.unwrap() == expected);
    assert!(stores.has_content(TARGET, &upload).await.unwrap());

    // Only a range that is downloaded has its checksum compared.
    stores.put_spliced_file(TARGET, &file, &create_splices(Some(0))).await.unwrap();
    let error = stores.put_spliced_file(TARGET, &file, &create_splices(Some(2))).await.unwrap_err();
    assert!(matches!(error, DataError::Corrupt { .. }), "{error}");
}
