//! Tests of the splits of text files.
#![expect(clippy::unwrap_used, reason = "tests")]

use futures::TryStreamExt;
use object_store::memory::InMemory;

use super::*;

#[tokio::test]
async fn two_splits_have_whole_lines_at_each_boundary() {
    let text = "x,s\r\n1.5,é日本\n\n  \n-2e3,a\rb\nlast";
    let store = InMemory::new();
    store.put(&"rows".into(), text.into()).await.unwrap();
    let file = PartitionedFile::new_from_meta(store.head(&"rows".into()).await.unwrap());
    let read = async |start: usize, end: usize| match stream_lines(
        &store,
        &file.clone().with_range(start as i64, end as i64),
        Count::new(),
    )
    .await
    .unwrap()
    {
        Some(chunks) => chunks.try_collect::<Vec<Bytes>>().await.unwrap().concat(),
        None => Vec::new(),
    };
    for cut in 0..=text.len() {
        let first = read(0, cut).await;
        let rest = read(cut, text.len()).await;
        assert!(first.is_empty() || rest.is_empty() || first.ends_with(b"\n"), "cut at {cut}");
        assert_eq!([first, rest].concat(), text.as_bytes(), "cut at {cut}");
    }
}
