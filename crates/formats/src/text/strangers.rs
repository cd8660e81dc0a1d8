//! Files that are called text and are none, or stand for it: what their first bytes say they are, and what to do.

/// How files of a kind begin, and what is said of them.
const KNOWN: [(&[u8], &str); 9] = [
    (b"version https://git-lfs.github.com/spec/", "a pointer of Git LFS, not the data: fetch it by `git lfs pull`"),
    (b"PAR1", "a Parquet file: write `format: parquet` for the table, or name it .parquet"),
    (b"ARROW1", "an Arrow file: write `format: arrow` for the table, or name it .arrow"),
    (b"Obj\x01", "an Avro file: write `format: avro` for the table, or name it .avro"),
    (b"7z\xbc\xaf\x27\x1c", "packed by 7-Zip, which is not read: unpack it"),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "an old workbook of Excel: save its sheet as CSV"),
    (b"SQLite format 3\0", "a database of SQLite: write its table out as CSV or Parquet"),
    (b"%PDF-", "a PDF document"),
    (b"PK\x03\x04", "a ZIP archive: unpack it"),
];

/// What a file is that begins so, if that is no text with data.
pub(super) fn known(text: &[u8]) -> Option<String> {
    let is_workbook = text.starts_with(b"PK\x03\x04") && memchr::memmem::find(text, b"[Content_Types].xml").is_some();
    if is_workbook {
        return Some("a workbook of Excel: save its sheet as CSV".to_owned());
    }
    let text = text.trim_ascii_start();
    let begin = text[..text.len().min(16)].to_ascii_lowercase();
    if begin.starts_with(b"<!doctype html") || begin.starts_with(b"<html") {
        return Some("a web page, not the data: save the file that its link leads to".to_owned());
    }
    KNOWN.iter().find(|(first, _)| text.starts_with(first)).map(|(_, what)| (*what).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_other_kinds_are_known() {
        let told = |text: &[u8]| known(text).unwrap_or_default();
        assert!(told(b"version https://git-lfs.github.com/spec/v1\noid sha256:0\n").contains("git lfs pull"));
        assert!(told(b"\n<!DOCTYPE HTML>\n<html>").contains("web page"));
        assert!(told(b"PK\x03\x04\x14\0[Content_Types].xml").contains("Excel"));
        for text in [&b"version,x\n1,2\n"[..], b"", b"PARTS,x\n"] {
            assert_eq!(known(text), None);
        }
    }
}
