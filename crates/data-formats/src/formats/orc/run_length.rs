//! ORC's run-length encodings of unsigned integers, versions 1 and 2.
//!
//! orc-rust keeps its own decoder private. This one reads the lengths of lists, which must be checked before memory is
//! allocated for them, and the nanoseconds of timestamps. Arithmetic wraps, because some writers store negative values.

use std::io::{self, BufRead, BufReader, Read};

use orc_rust::compression::Decompressor;

use super::read_error;

/// The bit widths that the codes from 24 on stand for. A lower code stands for itself plus one.
const WIDE_WIDTHS: [u32; 8] = [26, 28, 30, 32, 40, 48, 56, 64];

/// Decodes one stream of integers.
pub(super) struct RunLengthDecoder {
    input: BufReader<Decompressor>,
    is_version_2: bool,
    run: std::vec::IntoIter<u64>,
}

impl RunLengthDecoder {
    pub(super) fn new(input: Decompressor, is_version_2: bool) -> Self {
        Self { input: BufReader::new(input), is_version_2, run: Vec::new().into_iter() }
    }

    /// Returns the next value, or `None` at the end of the stream.
    pub(super) fn next_value(&mut self) -> Result<Option<u64>, String> {
        if self.run.as_slice().is_empty() && !self.input.fill_buf().map_err(read_error)?.is_empty() {
            let run = if self.is_version_2 { self.read_run_v2() } else { self.read_run_v1() };
            self.run = run.map_err(|error| read_error(format!("a stream of integers is damaged: {error}")))?.into_iter();
        }
        Ok(self.run.next())
    }

    fn read_run_v1(&mut self) -> io::Result<Vec<u64>> {
        let header = self.read_byte()?;
        if header >= 128 {
            return (header..256).map(|_| self.read_varint()).collect();
        }
        let (step, first) = (self.read_byte()? as i8, self.read_varint()?);
        Ok((0..i64::from(header) + 3).map(|index| first.wrapping_add_signed(index * i64::from(step))).collect())
    }

    fn read_run_v2(&mut self) -> io::Result<Vec<u64>> {
        let header = self.read_byte()?;
        // The top two bits select a short repeat, direct values, a patched base or deltas.
        if header >> 6 == 0 {
            return Ok(self.read_packed(1, 8 * ((header >> 3) + 1))?.repeat((header & 7) as usize + 3));
        }
        let (width_code, count) = ((header >> 1) & 31, (header & 1) * 256 + self.read_byte()? + 1);
        match header >> 6 {
            1 => self.read_packed(count, decode_width(width_code)),
            2 => self.read_patched(count, decode_width(width_code)),
            _ => self.read_deltas(count, width_code),
        }
    }

    /// Reads offsets from a base value, followed by the high bits of the few offsets that exceed `width` bits.
    fn read_patched(&mut self, count: u32, width: u32) -> io::Result<Vec<u64>> {
        let invalid = || io::Error::other("invalid patch");
        let (third, fourth) = (self.read_byte()?, self.read_byte()?);
        let (base_width, patch_width, gap_width) = (8 * ((third >> 5) + 1), decode_width(third & 31), (fourth >> 5) + 1);
        let (base, sign) = (self.read_packed(1, base_width)?[0], 1_u64 << (base_width - 1));
        let base = if base & sign == 0 { base } else { (base ^ sign).wrapping_neg() };
        let mut values = self.read_packed(count, width)?;
        let entry_width = (0..32).map(decode_width).find(|width| *width >= patch_width + gap_width).ok_or_else(invalid)?;
        let mut position = 0;
        for entry in self.read_packed(fourth & 31, entry_width)? {
            position += (entry >> patch_width) as usize;
            let patch = entry & ((1_u64 << patch_width) - 1);
            *values.get_mut(position).ok_or_else(invalid)? |= patch.checked_shl(width).ok_or_else(invalid)?;
        }
        Ok(values.into_iter().map(|offset| offset.wrapping_add(base)).collect())
    }

    /// Reads a first value and a first step. Unless `width_code` is 0, the magnitudes of the other steps follow.
    fn read_deltas(&mut self, count: u32, width_code: u32) -> io::Result<Vec<u64>> {
        let (first, zigzag) = (self.read_varint()?, self.read_varint()?);
        let (step, is_descending) = ((zigzag >> 1) ^ (zigzag & 1).wrapping_neg(), zigzag & 1 == 1);
        if width_code == 0 {
            return Ok((0..u64::from(count)).map(|index| first.wrapping_add(index.wrapping_mul(step))).collect());
        }
        let mut last = first.wrapping_add(step);
        let mut values = vec![first, last];
        for magnitude in self.read_packed(count.saturating_sub(2), decode_width(width_code))? {
            last = if is_descending { last.wrapping_sub(magnitude) } else { last.wrapping_add(magnitude) };
            values.push(last);
        }
        Ok(values)
    }

    /// Reads big-endian values of `width` bits each, and the padding up to the next byte.
    fn read_packed(&mut self, count: u32, width: u32) -> io::Result<Vec<u64>> {
        let (mut values, mut buffer, mut bits) = (Vec::with_capacity(count as usize), 0_u128, 0);
        for _ in 0..count {
            while bits < width {
                buffer = (buffer << 8) | u128::from(self.read_byte()?);
                bits += 8;
            }
            bits -= width;
            values.push((buffer >> bits) as u64 & (u64::MAX >> (64 - width)));
        }
        Ok(values)
    }

    fn read_varint(&mut self) -> io::Result<u64> {
        let mut value = 0;
        for shift in (0..64_u32).step_by(7) {
            let byte = self.read_byte()?;
            value |= u64::from(byte & 127) << shift;
            if byte < 128 {
                return Ok(value);
            }
        }
        Err(io::Error::other("a value has more than 64 bits"))
    }

    fn read_byte(&mut self) -> io::Result<u32> {
        let mut byte = [0_u8];
        self.input.read_exact(&mut byte)?;
        Ok(byte[0].into())
    }
}

fn decode_width(code: u32) -> u32 {
    code.checked_sub(24).map_or(code + 1, |index| WIDE_WIDTHS[index as usize])
}
