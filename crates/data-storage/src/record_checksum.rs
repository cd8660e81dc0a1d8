//! Checksums inside the JSON files of registry entries, alias changes and monitoring observations.
//!
//! The checksum is one line of the indented file, under a key that older releases ignore. It is the CRC-32 of the file
//! with zeros in place of its own digits. A file without that line was written by an older release, and is accepted.

use crate::checksum::compute_checksum;

/// The value that a record is serialized with, before [`fill_in`] replaces it.
pub const PLACEHOLDER: &str = "00000000";

/// The end of the line's indentation, the key, and the start of the value.
const LINE_START: &[u8] = b"  \"file_crc32\": \"";

/// Returns the position of the checksum's digits.
fn find_digits(file: &[u8]) -> Option<std::ops::Range<usize>> {
    let start = file.windows(LINE_START.len()).position(|window| window == LINE_START)? + LINE_START.len();
    Some(start..start + PLACEHOLDER.len()).filter(|digits| digits.end <= file.len())
}

/// Writes the checksum into a file that has the line for it.
pub(crate) fn fill_in(file: &mut [u8]) {
    let Some(digits) = find_digits(file) else { return };
    file[digits.clone()].copy_from_slice(PLACEHOLDER.as_bytes());
    let checksum = format!("{:08x}", compute_checksum("", file));
    file[digits].copy_from_slice(checksum.as_bytes());
}

/// Returns `false` if a file has a checksum that does not match its content.
pub fn is_intact(file: &[u8]) -> bool {
    let mut expected = file.to_vec();
    fill_in(&mut expected);
    expected == file
}
