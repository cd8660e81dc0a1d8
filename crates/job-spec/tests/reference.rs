//! Checks that docs/reference/parameters.md matches the generated reference. `SHEAF_BLESS=1 cargo test -p sheaf-job-spec
//! reference::` regenerates it.

#[test]
fn reference_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/parameters.md");
    let page = sheaf_job_spec::reference::markdown_page();
    if std::env::var_os("SHEAF_BLESS").is_some() {
        std::fs::write(path, &page).expect("write the page");
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    let differs = committed.lines().zip(page.lines()).position(|(a, b)| a != b);
    assert!(
        committed == page,
        "docs/reference/parameters.md is out of date (line {differs:?}): regenerate it with SHEAF_BLESS=1"
    );
}
