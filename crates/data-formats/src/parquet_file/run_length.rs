//! Parquet's RLE/bit-packing hybrid encoding, which stores dictionary indices and definition levels.

use bytes::Bytes;

/// Decodes indices, and looks them up in a table of bytes. Its methods return `None` for corrupt or truncated data.
#[derive(Default)]
pub(super) struct RunDecoder {
    data: Bytes,
    /// The number of bits per index.
    width: usize,
    /// The position of the next index in bits, which a repeated run does not advance.
    position: usize,
    /// The offset of the next run in bytes.
    next_run: usize,
    is_repeated: bool,
    /// The number of indices that are left in the current run.
    remaining: usize,
}

impl RunDecoder {
    pub(super) fn new(data: Bytes, width: u8) -> Option<Self> {
        (width <= 32).then(|| Self { data, width: width.into(), ..Self::default() })
    }

    /// Skips `count` indices if a single run repeats `index` for all of them, and returns whether it did.
    pub(super) fn skip_repeats(&mut self, index: u64, count: usize) -> Option<bool> {
        self.start_run()?;
        let is_constant = self.is_repeated && self.remaining >= count && (self.peek(1)? & self.mask()) == index;
        self.remaining -= if is_constant { count } else { 0 };
        Some(is_constant)
    }

    /// Fills `out` with the table's entries for the next indices.
    pub(super) fn read(&mut self, table: &[u8], out: &mut [u8]) -> Option<()> {
        let (width, mask) = (self.width, self.mask());
        let indices_per_word = 56 / width.max(1);
        let mut start = 0;
        while start < out.len() {
            if let (1, 0, &[zero, one]) = (width, self.remaining, table) {
                start += self.read_short_runs([zero, one], &mut out[start..]);
            }
            self.start_run()?;
            let count = self.remaining.min(out.len() - start);
            let run = &mut out[start..start + count];
            if self.is_repeated {
                run.fill(*table.get((self.peek(1)? & mask) as usize)?);
            } else {
                for values in run.chunks_mut(indices_per_word) {
                    let mut bits = self.peek(values.len())?;
                    self.position += values.len() * width;
                    for value in values {
                        *value = *table.get((bits & mask) as usize)?;
                        bits >>= width;
                    }
                }
            }
            self.remaining -= count;
            start += count;
        }
        Some(())
    }

    /// Decodes whole runs of one-bit indices, up to a long one or nearly the end of `out`, and returns the number of values.
    ///
    /// A rare indicator has two runs for each 1. Writes of a fixed size, whose excess the next run overwrites, avoid
    /// branches on their lengths.
    fn read_short_runs(&mut self, table: [u8; 2], out: &mut [u8]) -> usize {
        const BYTE_ONES: u64 = 0x0101_0101_0101_0101;
        let (data, mut offset, mut start) = (&self.data[..], self.next_run, 0);
        while let (Some(&[header, first, second, third]), Some(run)) =
            (data.get(offset..offset + 4), out.get_mut(start..start + 128))
        {
            let length = usize::from(header / 2);
            if header % 2 == 0 && (header < 0x80) | (first == 1) {
                // A header of two bytes that ends in 1 has the value of its first byte.
                let index = if header < 0x80 { first } else { second };
                run.fill(table[usize::from(index % 2)]);
                (offset, start) = (offset + 2 + usize::from(header / 0x80), start + length);
            } else if length <= 3 {
                for (group, bits) in run.as_chunks_mut().0.iter_mut().zip([first, second, third]) {
                    // Keep bit `k` in byte `k`, and carry it to the top of that byte.
                    let flags = ((((u64::from(bits) * BYTE_ONES) & 0x8040_2010_0804_0201) + 0x7f * BYTE_ONES) >> 7) & BYTE_ONES;
                    *group = ((flags * u64::from(table[0] ^ table[1])) ^ (BYTE_ONES * u64::from(table[0]))).to_le_bytes();
                }
                (offset, start) = (offset + 1 + length, start + 8 * length);
            } else {
                break;
            }
        }
        self.next_run = offset;
        start
    }

    fn mask(&self) -> u64 {
        (1u64 << self.width) - 1
    }

    /// Returns a word that starts with the next `count` indices, which must fit into 56 bits.
    #[inline(always)]
    fn peek(&self, count: usize) -> Option<u64> {
        let bytes = self.data.get(self.position / 8..)?;
        let word = match bytes.first_chunk::<8>() {
            Some(word) => u64::from_le_bytes(*word),
            None if self.position + count * self.width > 8 * self.data.len() => return None,
            None => bytes.iter().rfold(0u64, |word, byte| (word << 8) | u64::from(*byte)),
        };
        Some(word >> (self.position % 8))
    }

    /// Reads the header of the next run, unless the current one has indices left.
    #[inline(always)]
    fn start_run(&mut self) -> Option<()> {
        while self.remaining == 0 {
            let header = self.read_varint()?;
            let length = header / 2;
            self.is_repeated = header.is_multiple_of(2);
            self.position = 8 * self.next_run;
            // A bit-packed run is measured in groups of eight.
            self.remaining = if self.is_repeated { length } else { 8 * length };
            self.next_run += if self.is_repeated { self.width.div_ceil(8) } else { length * self.width };
        }
        Some(())
    }

    #[inline(always)]
    fn read_varint(&mut self) -> Option<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = *self.data.get(self.next_run)?;
            self.next_run += 1;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bit_runs_of_every_length_are_decoded() {
        let (mut data, mut expected) = (Vec::new(), Vec::new());
        for length in 1..300usize {
            let header = 2 * length;
            data.extend(if header < 0x80 { vec![header as u8] } else { vec![header as u8 | 0x80, (header >> 7) as u8] });
            data.push(length as u8 % 2);
            expected.extend(vec![b"ny"[length % 2]; length]);
            let groups = 1 + length % 5;
            data.push(2 * groups as u8 + 1);
            for bits in (0..groups).map(|group| (length * 7 + group * 83) as u8) {
                data.push(bits);
                expected.extend((0..8).map(|bit| b"ny"[usize::from(bits >> bit & 1)]));
            }
        }
        for batch in [1, 127, 128, 129, 1_000, expected.len()] {
            let mut decoder = RunDecoder::new(data.clone().into(), 1).expect("the width is valid");
            let mut out = vec![0; expected.len()];
            assert_eq!(out.chunks_mut(batch).try_for_each(|part| decoder.read(b"ny", part)), Some(()));
            assert!(out == expected, "batches of {batch}");
            assert_eq!(decoder.read(b"ny", &mut [0; 200]), None);
        }
    }

    #[test]
    fn runs_are_decoded_and_bad_indices_are_rejected() {
        // The numbers 0 to 7 in three bits each, and then three times 5.
        let read = |length: usize, table: &[u8], count: usize| {
            let data = Bytes::from_static(&[3, 0b1000_1000, 0b1100_0110, 0b1111_1010, 6, 5]).slice(..length);
            let mut decoder = RunDecoder::new(data, 3)?;
            let mut out = vec![0u8; count];
            out.chunks_mut(3).try_for_each(|part| decoder.read(table, part))?;
            String::from_utf8(out).ok()
        };
        assert_eq!(read(6, b"abcdefgh", 11).as_deref(), Some("abcdefghfff"));
        assert_eq!(read(3, b"abcdefgh", 5).as_deref(), Some("abcde"));
        assert_eq!(read(3, b"abcdefgh", 6), None);
        assert_eq!(read(6, b"abcdefgh", 12), None);
        assert_eq!(read(6, b"abcdefg", 8), None);
    }
}
