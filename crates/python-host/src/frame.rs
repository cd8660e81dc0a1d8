//! Message framing: the number of parts and the length of each as little-endian 64-bit integers, then the parts.
//!
//! The first part is JSON, and the others are payloads. `frames.py` in the runner package is the other side.

use std::io::{self, Read, Write};

const MAX_PARTS: u64 = 1 << 20;
/// The limit for a frame that is read, which keeps a subprocess from making its parent allocate without bound.
const MAX_FRAME_BYTES: u64 = 2 << 30;

/// Writes and flushes a frame.
pub(crate) fn write_frame(mut writer: impl Write, json: &[u8], payloads: &[&[u8]]) -> io::Result<()> {
    for number in [payloads.len() + 1, json.len()].into_iter().chain(payloads.iter().map(|payload| payload.len())) {
        writer.write_all(&(number as u64).to_le_bytes())?;
    }
    writer.write_all(json)?;
    for payload in payloads {
        writer.write_all(payload)?;
    }
    writer.flush()
}

/// Reads a frame, and returns its JSON and its payloads.
pub(crate) fn read_frame(mut reader: impl Read) -> io::Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let count = read_number(&mut reader)?;
    if !(1..=MAX_PARTS).contains(&count) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("it has {count} parts")));
    }
    let lengths = (0..count).map(|_| read_number(&mut reader)).collect::<io::Result<Vec<u64>>>()?;
    if lengths.iter().copied().fold(0, u64::saturating_add) > MAX_FRAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is larger than 2 GiB; return less data per call"));
    }
    let mut parts: Vec<Vec<u8>> = lengths.iter().map(|length| vec![0; *length as usize]).collect();
    for part in &mut parts {
        reader.read_exact(part)?;
    }
    Ok((parts.remove(0), parts))
}

fn read_number(reader: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    reader.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
