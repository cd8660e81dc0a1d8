//! Workbook containers: a ZIP archive for `.xlsx` and `.xlsb`, or a compound file for `.xls`. They are identified by
//! their content, and checked for the damage that calamine would not notice or not survive.

use std::io::{self, Cursor, Read};

use bytes::Bytes;

use super::{MAX_FILE_BYTES, limit_error, read_error};

/// The largest total size of the files in a ZIP archive.
const MAX_UNCOMPRESSED_BYTES: u64 = 1 << 30;
/// The types of the `.xls` records that hold cells. They start with a row and a column of 16 bits each.
const CELL_RECORDS: [u16; 8] = [0x0006, 0x00bd, 0x00d6, 0x00fd, 0x0203, 0x0204, 0x0205, 0x027e];
/// The type of the `.xls` record after which the content is encrypted.
const PASSWORD_RECORD: u16 = 0x002f;
const PASSWORD_ERROR: &str = "the workbook is protected by a password, which is not supported; save a copy without one";

/// The file formats of Excel.
pub(super) enum WorkbookKind {
    Xlsx,
    Xlsb,
    Xls,
}

/// Checks a workbook's container, and returns its format and the bytes to decode.
pub(super) fn check_container(bytes: Bytes) -> Result<(WorkbookKind, Bytes), String> {
    if bytes.starts_with(b"PK") {
        let mut archive = Vec::from(bytes);
        align_modification_times(&mut archive);
        let bytes = Bytes::from(archive);
        Ok((check_archive(&bytes)?, bytes))
    } else if bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        Ok((check_compound_file(&bytes)?, bytes))
    } else {
        Err(read_error("the file is in another format; if it is delimited text, set `format: csv`, or else save it as .xlsx"))
    }
}

/// Copies each entry's modification time from the central directory to its local header. Some writers let them differ,
/// which the `zip` crate rejects. It stops at anything unexpected, which that crate then reports.
fn align_modification_times(archive: &mut [u8]) -> Option<()> {
    let read = |archive: &[u8], at: usize, width: usize| {
        Some(archive.get(at..at.checked_add(width)?)?.iter().rev().fold(0, |value, byte| value << 8 | usize::from(*byte)))
    };
    let mut entry = read(archive, memchr::memmem::rfind(archive, b"PK\x05\x06")? + 16, 4)?;
    while archive.get(entry..)?.starts_with(b"PK\x01\x02") {
        let local = read(archive, entry + 42, 4)?;
        if archive.get(local..local + 14)?.starts_with(b"PK\x03\x04") {
            archive.copy_within(entry + 12..entry + 16, local + 10);
        }
        // The fixed fields are followed by the name, the extra fields and the comment.
        entry += 46 + read(archive, entry + 28, 2)? + read(archive, entry + 30, 2)? + read(archive, entry + 32, 2)?;
    }
    Some(())
}

/// Verifies the size and the checksums of an archive. calamine stops reading a sheet before its checksum is compared.
fn check_archive(bytes: &Bytes) -> Result<WorkbookKind, String> {
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes.clone())).map_err(read_error)?;
    let mut remaining = MAX_UNCOMPRESSED_BYTES;
    for index in 0..archive.len() {
        let entry = archive.by_index(index).map_err(read_error)?;
        let size = entry.size();
        remaining =
            remaining.checked_sub(size).ok_or_else(|| limit_error("the uncompressed workbook", MAX_UNCOMPRESSED_BYTES))?;
        if io::copy(&mut entry.take(size + 1), &mut io::sink()).map_err(read_error)? != size {
            return Err(read_error("a part of the file does not have its declared size"));
        }
    }
    Ok(if archive.index_for_name("xl/workbook.bin").is_some() { WorkbookKind::Xlsb } else { WorkbookKind::Xlsx })
}

/// Checks that all cells are within the format's 256 columns. calamine would allocate gigabytes for a distant one.
fn check_compound_file(bytes: &Bytes) -> Result<WorkbookKind, String> {
    let mut file = cfb::CompoundFile::open(Cursor::new(bytes.clone())).map_err(read_error)?;
    if file.exists("EncryptedPackage") {
        return Err(PASSWORD_ERROR.to_owned());
    }
    let (name, mut stream) = (if file.exists("Workbook") { "Workbook" } else { "Book" }, Vec::new());
    file.open_stream(name).map_err(read_error)?.take(MAX_FILE_BYTES).read_to_end(&mut stream).map_err(read_error)?;
    let mut records = stream.as_slice();
    while let Some((header, rest)) = records.split_first_chunk::<4>() {
        let [kind, length] = [0, 2].map(|at| u16::from_le_bytes([header[at], header[at + 1]]));
        let (content, rest) = rest.split_at(rest.len().min(length.into()));
        if kind == PASSWORD_RECORD {
            return Err(PASSWORD_ERROR.to_owned());
        }
        if CELL_RECORDS.contains(&kind) && content.get(3) != Some(&0) {
            return Err(read_error("a cell is outside the sheet"));
        }
        records = rest;
    }
    Ok(WorkbookKind::Xls)
}
