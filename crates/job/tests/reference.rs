//! Checks that docs/reference/parameters.md matches the generated reference. `SHEAF_BLESS=1 cargo test -p sheaf-job
//! reference::` regenerates it.

#[test]
fn the_page_is_what_the_tables_say() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/parameters.md");
    let page = sheaf_job::reference::page();
    if std::env::var_os("SHEAF_BLESS").is_some() {
        std::fs::write(path, &page).expect("write the page");
    }
    let there = std::fs::read_to_string(path).unwrap_or_default();
    let differs = there.lines().zip(page.lines()).position(|(a, b)| a != b);
    assert!(
        there == page,
        "docs/reference/parameters.md is out of date (line {differs:?}): regenerate it with SHEAF_BLESS=1"
    );
}
