//! File type detection by magic bytes: recognizes files that are read as text but are something else, and suggests a
//! fix.

/// The magic bytes of each file type, with a description and a fix that complete the sentence "the file is ...".
const SIGNATURES: [(&[u8], &str); 9] = [
    (b"version https://git-lfs.github.com/spec/", "a Git LFS pointer, not the data; fetch the data with `git lfs pull`"),
    (b"PAR1", "a Parquet file; set `format: parquet` for the table, or use the extension .parquet"),
    (b"ARROW1", "an Arrow file; set `format: arrow` for the table, or use the extension .arrow"),
    (b"Obj\x01", "an Avro file; set `format: avro` for the table, or use the extension .avro"),
    (b"7z\xbc\xaf\x27\x1c", "a 7-Zip archive, which is not supported; extract it first"),
    (
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1",
        "a legacy Excel workbook; set `format: excel` for the table, or use the extension .xls",
    ),
    (b"SQLite format 3\0", "a SQLite database; export the table as CSV or Parquet"),
    (b"%PDF-", "a PDF document"),
    (b"PK\x03\x04", "a ZIP archive; extract it first"),
];

/// Returns a description and a fix if the first bytes show that a file is not a text data file.
pub(super) fn describe_non_text_file(text: &[u8]) -> Option<String> {
    let text = text.trim_ascii_start();
    let prefix = text[..text.len().min(16)].to_ascii_lowercase();
    if prefix.starts_with(b"<!doctype html") || prefix.starts_with(b"<html") {
        return Some("an HTML web page, not the data; download the raw file that the page links to".to_owned());
    }
    SIGNATURES.iter().find(|(magic, _)| text.starts_with(magic)).map(|(_, description)| (*description).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_text_files_are_recognized() {
        let describe = |text: &[u8]| describe_non_text_file(text).unwrap_or_default();
        assert!(describe(b"version https://git-lfs.github.com/spec/v1\noid sha256:0\n").contains("git lfs pull"));
        assert!(describe(b"\n<!DOCTYPE HTML>\n<html>").contains("web page"));
        for text in [&b"version,x\n1,2\n"[..], b"", b"PARTS,x\n"] {
            assert_eq!(describe_non_text_file(text), None);
        }
    }
}
