//! Golden files for the tests of terminal output. `SHEAF_BLESS=1 cargo test -p sheaf-client` rewrites them.

use std::path::Path;

/// Asserts that `text` equals the content of a golden file, whose path is relative to the crate's `src` directory.
pub(crate) fn assert_golden(text: &str, file: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(file);
    if std::env::var_os("SHEAF_BLESS").is_some() {
        std::fs::write(&path, text).expect("the golden file is writable");
    }
    let expected = std::fs::read_to_string(&path).expect("the golden file exists");
    assert_eq!(text, expected, "{file} differs; if the change is intended, rerun with SHEAF_BLESS=1\n{text}");
}
