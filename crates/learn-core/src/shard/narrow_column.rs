//! Narrow columns: small integers in frame-of-reference encoding, with one byte or one bit per row.
//!
//! A row stores a *code*, which is its value minus the column's base. There are at most 256 codes, so counting and
//! binning work on a table of their values instead of on a float per row.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::shared_slice::SharedSlice;

/// The number of byte codes.
const CODES: usize = 256;
/// The code of a missing value, in a column that has any.
const MISSING_CODE: u8 = u8::MAX;
/// The number of floats that are tested for a lossless conversion without an early exit.
const TEST_CHUNK_ROWS: usize = 256;
/// A word whose eight bytes are all 1.
const BYTE_ONES: u64 = 0x0101_0101_0101_0101;

/// Everything that describes a [`NarrowColumn`], apart from its codes.
#[derive(Debug, Clone)]
pub struct NarrowLayout {
    /// The value of code 0. Its 16 bits keep the sum of a column exact in an `f64`.
    base: i16,
    /// Whether the codes are bits, least significant first, instead of bytes.
    is_bits: bool,
    /// Whether [`MISSING_CODE`] stands for NaN.
    has_missing: bool,
    /// The column's rows among the stored codes.
    rows: Range<usize>,
}

impl NarrowLayout {
    #[inline(always)]
    fn decode(&self, code: u8) -> f32 {
        if self.has_missing & (code == MISSING_CODE) { f32::NAN } else { (i32::from(self.base) + i32::from(code)) as f32 }
    }
}

#[derive(Debug)]
struct NarrowStorage {
    codes: Vec<u8>,
    /// The values of all stored codes, once a reader has asked for a slice of floats.
    floats: OnceLock<SharedSlice<f32>>,
}

/// A column of at most 256 consecutive integers, or of 255 and NaN. Clones and slices share the storage.
#[derive(Debug, Clone)]
pub struct NarrowColumn {
    layout: NarrowLayout,
    storage: Arc<NarrowStorage>,
}

impl NarrowColumn {
    /// Creates the column of the values `base + code`, with bit codes if they suffice.
    pub(super) fn from_codes(base: i16, codes: Vec<u8>) -> Self {
        let layout = NarrowLayout { base, is_bits: false, has_missing: false, rows: 0..codes.len() };
        let (min, max) = codes.iter().fold((u8::MAX, 0), |(min, max), code| (min.min(*code), max.max(*code)));
        match base.checked_add(i16::from(min)).filter(|_| max.saturating_sub(min) <= 1) {
            Some(base) => Self::from_parts(NarrowLayout { base, is_bits: true, ..layout }, pack_bits(&codes, min)),
            None => Self::from_parts(layout, codes),
        }
    }

    /// Converts floats, or returns `None` if that would change a bit of any value.
    pub(super) fn from_floats(values: &[f32]) -> Option<Self> {
        let (mut min, mut max, mut has_missing) = (i32::MAX, i32::MIN, false);
        for chunk in values.chunks(TEST_CHUNK_ROWS) {
            let mut is_lossless = true;
            for value in chunk {
                let integer = to_integer(*value);
                let is_missing = value.to_bits() == f32::NAN.to_bits();
                is_lossless &= is_missing | ((integer as f32).to_bits() == value.to_bits());
                has_missing |= is_missing;
                min = min.min(if is_missing { i32::MAX } else { integer });
                max = max.max(if is_missing { i32::MIN } else { integer });
            }
            if !is_lossless || max.saturating_sub(min) > i32::from(u8::MAX - u8::from(has_missing)) {
                return None;
            }
        }
        let base = i16::try_from(min).ok()?;
        let encode = |value: &f32| if value.is_nan() { MISSING_CODE } else { to_integer(*value).wrapping_sub(min) as u8 };
        let codes = values.iter().map(encode).collect();
        Some(match has_missing {
            true => Self::from_parts(NarrowLayout { base, is_bits: false, has_missing, rows: 0..values.len() }, codes),
            false => Self::from_codes(base, codes),
        })
    }

    /// Restores a column from [`Self::parts`]. It shares no storage with the original.
    pub fn from_parts(layout: NarrowLayout, codes: Vec<u8>) -> Self {
        Self { layout, storage: Arc::new(NarrowStorage { codes, floats: OnceLock::new() }) }
    }

    /// Returns the layout and the stored codes.
    pub fn parts(&self) -> (NarrowLayout, &[u8]) {
        (self.layout.clone(), &self.storage.codes)
    }

    /// Returns the floats, if a reader of this column or of a clone has widened it.
    pub fn widened(&self) -> Option<SharedSlice<f32>> {
        self.storage.floats.get().map(|floats| floats.slice(self.layout.rows.clone()))
    }

    /// Returns the values as floats, which the first call computes and adds to the shared storage.
    pub(super) fn widen(&self) -> &[f32] {
        let stored_rows = self.storage.codes.len() * if self.layout.is_bits { 8 } else { 1 };
        &self.storage.floats.get_or_init(|| self.decode_stored(0..stored_rows).into())[self.layout.rows.clone()]
    }

    #[inline]
    pub(super) fn rows(&self) -> usize {
        self.layout.rows.len()
    }

    /// Returns the size of the codes in bytes.
    pub(super) fn bytes(&self) -> usize {
        if self.layout.is_bits { self.rows().div_ceil(8) } else { self.rows() }
    }

    pub(super) fn slice(&self, rows: Range<usize>) -> Self {
        Self { layout: NarrowLayout { rows: self.locate(rows), ..self.layout.clone() }, storage: Arc::clone(&self.storage) }
    }

    #[inline]
    pub(super) fn value(&self, row: usize) -> f32 {
        self.layout.decode(self.code(row))
    }

    /// Returns a copy of some rows as floats.
    pub fn decode(&self, rows: Range<usize>) -> Vec<f32> {
        self.decode_stored(self.locate(rows))
    }

    /// If the codes are bits, returns those of some rows, least significant first. Later bits are unspecified.
    pub fn bit_words(&self, rows: Range<usize>) -> Option<Vec<u64>> {
        self.layout.is_bits.then(|| read_words(&self.storage.codes, self.locate(rows)))
    }

    /// Maps the rows from `first_row` onward to one byte each. `fill_table` is called once, with the value of every
    /// code, and writes the byte for each.
    pub fn map_to_bytes(&self, first_row: usize, out: &mut [u8], fill_table: impl FnOnce(&[f32], &mut [u8])) {
        let stored = self.locate(first_row..first_row + out.len());
        let code_count = if self.layout.is_bits { 2 } else { CODES };
        let values: Vec<f32> = (0..code_count).map(|code| self.layout.decode(code as u8)).collect();
        let mut table = [0; CODES];
        fill_table(&values, &mut table[..code_count]);
        if self.layout.is_bits {
            return unpack_bits(&self.storage.codes, stored.start, [table[0], table[1]], out);
        }
        out.iter_mut().zip(&self.storage.codes[stored]).for_each(|(out, code)| *out = table[usize::from(*code)]);
    }

    /// Returns the values that occur in a range of rows, with their counts, in ascending order and with NaN last.
    pub fn count_values(&self, rows: Range<usize>) -> Vec<(f32, u64)> {
        let stored = self.locate(rows);
        let codes = &self.storage.codes;
        if !self.layout.is_bits {
            return self.count_bytes(codes[stored].iter().copied());
        }
        let [head, body, tail] = split_at_multiples(stored.clone(), 64);
        let words = codes[body.start / 8..body.end / 8].as_chunks::<8>().0;
        let body_ones: u64 = words.iter().map(|word| u64::from(u64::from_le_bytes(*word).count_ones())).sum();
        let ones = body_ones + head.chain(tail).map(|position| u64::from(read_bit(codes, position))).sum::<u64>();
        self.list_counts([stored.len() as u64 - ones, ones])
    }

    /// Like [`Self::count_values`], for a list of rows.
    pub fn count_values_at(&self, rows: impl ExactSizeIterator<Item = usize>) -> Vec<(f32, u64)> {
        let row_count = rows.len() as u64;
        let codes = rows.map(|row| self.code(row));
        if !self.layout.is_bits {
            return self.count_bytes(codes);
        }
        let ones: u64 = codes.map(u64::from).sum();
        self.list_counts([row_count - ones, ones])
    }

    /// Like [`Self::count_values_at`], for the rows whose bits are set in `mask`. It is faster if they are many.
    pub fn count_masked_values(&self, mask: &[u8]) -> Vec<(f32, u64)> {
        let first = self.layout.rows.start;
        if !self.layout.is_bits {
            let mut counts = [0; CODES];
            let codes = (0..8 * mask.len()).zip(&self.storage.codes[first..]);
            codes.for_each(|(row, code)| counts[usize::from(*code)] += u64::from(read_bit(mask, row)));
            return self.list_counts(counts);
        }
        let (mask, codes) = (read_words(mask, 0..8 * mask.len()), read_words(&self.storage.codes, self.layout.rows.clone()));
        let rows: u64 = mask.iter().map(|selected| u64::from(selected.count_ones())).sum();
        let ones: u64 = mask.iter().zip(codes).map(|(selected, codes)| u64::from((selected & codes).count_ones())).sum();
        self.list_counts([rows - ones, ones])
    }

    fn count_bytes(&self, codes: impl Iterator<Item = u8>) -> Vec<(f32, u64)> {
        // Neighboring rows use different tables, so that the increments of a frequent code do not wait for each other.
        let mut tables = [[0_u64; CODES]; 4];
        codes.enumerate().for_each(|(index, code)| tables[index % 4][usize::from(code)] += 1);
        self.list_counts((0..CODES).map(|code| tables.iter().map(|table| table[code]).sum()))
    }

    /// Pairs the nonzero counts of the codes 0, 1, 2 and so on with their values.
    fn list_counts(&self, counts: impl IntoIterator<Item = u64>) -> Vec<(f32, u64)> {
        (0..=u8::MAX).zip(counts).filter(|(_, count)| *count > 0).map(|(code, count)| (self.layout.decode(code), count)).collect()
    }

    /// Returns the positions of some rows among the stored codes.
    fn locate(&self, rows: Range<usize>) -> Range<usize> {
        assert!(rows.start <= rows.end && rows.end <= self.rows(), "the range is out of bounds");
        self.layout.rows.start + rows.start..self.layout.rows.start + rows.end
    }

    #[inline(always)]
    fn code(&self, row: usize) -> u8 {
        assert!(row < self.rows(), "the row is out of bounds");
        let position = self.layout.rows.start + row;
        if self.layout.is_bits { read_bit(&self.storage.codes, position) } else { self.storage.codes[position] }
    }

    fn decode_stored(&self, stored: Range<usize>) -> Vec<f32> {
        let layout = self.layout.clone();
        if !layout.is_bits {
            return self.storage.codes[stored].iter().map(|code| layout.decode(*code)).collect();
        }
        let mut values = vec![0.0; stored.len()];
        unpack_bits(&self.storage.codes, stored.start, [layout.decode(0), layout.decode(1)], &mut values);
        values
    }
}

/// Converts an integer of magnitude below 2²² in a way that the compiler vectorizes. Other values give any result.
#[inline(always)]
fn to_integer(value: f32) -> i32 {
    /// Adding 1.5 · 2²³ leaves the integer in the low bits of the significand.
    const ROUNDING_BIAS: f32 = 12_582_912.0;
    (value + ROUNDING_BIAS).to_bits().wrapping_sub(ROUNDING_BIAS.to_bits()) as i32
}

#[inline(always)]
fn read_bit(bits: &[u8], position: usize) -> u8 {
    bits[position / 8] >> (position % 8) & 1
}

/// Returns the 64 bits from `position` on, with zeros past the end.
#[inline(always)]
fn read_word(bits: &[u8], position: usize) -> u64 {
    let bytes = bits.get(position / 8..).unwrap_or_default();
    let wide = match bytes.first_chunk() {
        Some(chunk) => u128::from_le_bytes(*chunk),
        None => bytes.iter().rfold(0u128, |wide, byte| (wide << 8) | u128::from(*byte)),
    };
    (wide >> (position % 8)) as u64
}

/// Returns the words that cover a range of bits, from its start on.
fn read_words(bits: &[u8], range: Range<usize>) -> Vec<u64> {
    let mut words = Vec::with_capacity(range.len().div_ceil(64));
    if range.start.is_multiple_of(8) {
        words.extend(bits[range.start / 8..range.end / 8].as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)));
    }
    words.extend(range.step_by(64).skip(words.len()).map(|position| read_word(bits, position)));
    words
}

/// Divides a range into three, of which the middle one consists of all whole, aligned blocks of `size`.
fn split_at_multiples(range: Range<usize>, size: usize) -> [Range<usize>; 3] {
    let start = range.start.next_multiple_of(size).min(range.end);
    let end = (range.end / size * size).max(start);
    [range.start..start, start..end, end..range.end]
}

/// Packs bytes that are `zero` or `zero + 1` into bits.
fn pack_bits(bytes: &[u8], zero: u8) -> Vec<u8> {
    // The two values differ in their lowest bit, and the product moves that of byte `k` to bit `56 + k`.
    let pack = |group: &[u8; 8]| {
        let bits = (u64::from_le_bytes(*group) ^ u64::from_le_bytes([zero; 8])) & BYTE_ONES;
        (bits.wrapping_mul(0x0102_0408_1020_4080) >> 56) as u8
    };
    let (groups, rest) = bytes.as_chunks::<8>();
    let last_group = (!rest.is_empty()).then(|| std::array::from_fn(|k| rest.get(k).copied().unwrap_or(zero)));
    let mut packed = Vec::with_capacity(bytes.len().div_ceil(8));
    packed.extend(groups.iter().map(pack));
    packed.extend(last_group.as_ref().map(pack));
    packed
}

/// Fills `out` with `table[bit]` for the bits from `first` onward.
fn unpack_bits<T: Copy>(bits: &[u8], first: usize, table: [T; 2], out: &mut [T]) {
    let [head, body, tail] = split_at_multiples(first..first + out.len(), 8);
    head.chain(tail).for_each(|position| out[position - first] = table[usize::from(read_bit(bits, position))]);
    let groups = out[body.start - first..body.end - first].as_chunks_mut::<8>().0;
    let nibbles: [[T; 4]; 16] = std::array::from_fn(|nibble| std::array::from_fn(|bit| table[(nibble >> bit) & 1]));
    for (group, byte) in groups.iter_mut().zip(&bits[body.start / 8..]) {
        group[..4].copy_from_slice(&nibbles[usize::from(*byte & 15)]);
        group[4..].copy_from_slice(&nibbles[usize::from(*byte >> 4)]);
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const ROWS: usize = 333;

    /// Returns `ROWS` values that contain each of `distinct`, in an irregular order.
    fn repeat_irregularly(distinct: &[f32]) -> Vec<f32> {
        (0..ROWS).map(|row| distinct[if row < distinct.len() { row } else { row * row / 7 % distinct.len() }]).collect()
    }

    fn integers(range: Range<i16>) -> Vec<f32> {
        range.map(f32::from).collect()
    }

    fn count_naively(values: impl Iterator<Item = f32>) -> String {
        let mut sorted: Vec<f32> = values.collect();
        sorted.sort_by(f32::total_cmp);
        format!("{:?}", sorted.chunk_by(|a, b| a.to_bits() == b.to_bits()).map(|run| (run[0], run.len())).collect::<Vec<_>>())
    }

    #[test]
    fn every_accessor_matches_the_floats() {
        let bit_columns = [vec![0.0, 1.0], vec![-1.0, 0.0], vec![7.0], vec![32_767.0, 32_768.0]];
        let byte_columns =
            [integers(0..256), integers(-32_768..-32_765), vec![1.0, f32::NAN], [integers(-9..246), vec![f32::NAN]].concat()];
        let cases = bit_columns.map(|distinct| (distinct, ROWS.div_ceil(8))).into_iter();
        for (distinct, bytes) in cases.chain(byte_columns.map(|distinct| (distinct, ROWS))) {
            let all_values = repeat_irregularly(&distinct);
            let whole = NarrowColumn::from_floats(&all_values).unwrap();
            assert_eq!((whole.bytes(), whole.parts().1.len()), (bytes, bytes));
            for window in [0..ROWS, 5..ROWS - 2, 64..192] {
                let (column, values) = (whole.slice(window.clone()), &all_values[window]);
                for rows in [0..values.len(), 0..0, 1..2, 3..100, 59..128, 128..128] {
                    let expected = format!("{:?}", &values[rows.clone()]);
                    assert_eq!(format!("{:?}", column.decode(rows.clone())), expected);
                    assert_eq!(format!("{:?}", &column.widen()[rows.clone()]), expected);
                    assert_eq!(format!("{:?}", rows.clone().map(|row| column.value(row)).collect::<Vec<_>>()), expected);
                    let counts = column.count_values(rows.clone());
                    assert_eq!(format!("{counts:?}"), count_naively(values[rows.clone()].iter().copied()));
                    let sample = || rows.clone().step_by(3);
                    assert_eq!(format!("{:?}", column.count_values_at(sample())), count_naively(sample().map(|row| values[row])));
                    let mut mask = vec![0; rows.len().div_ceil(8)];
                    sample().map(|row| row - rows.start).for_each(|row| mask[row / 8] |= 1 << (row % 8));
                    let counts = column.slice(rows.clone()).count_masked_values(&mask);
                    assert_eq!(format!("{counts:?}"), count_naively(sample().map(|row| values[row])));
                    let hash = |value: &f32| (value.to_bits() % 251) as u8;
                    let mut out = vec![0; rows.len()];
                    column.map_to_bytes(rows.start, &mut out, |values, table| {
                        table.iter_mut().zip(values).for_each(|(byte, value)| *byte = hash(value));
                    });
                    assert_eq!(out, values[rows].iter().map(hash).collect::<Vec<_>>());
                }
            }
        }
    }

    #[test]
    fn floats_that_codes_cannot_represent_are_rejected() {
        for other in [-0.0, 0.5, 1e-42, 256.0, -255.0, 16_777_216.0, f32::INFINITY, f32::MIN, -f32::NAN] {
            let mut values = repeat_irregularly(&[0.0, 1.0]);
            values[ROWS - 1] = other;
            assert!(NarrowColumn::from_floats(&values).is_none(), "{other}");
        }
        for distinct in [vec![0.0, 255.0, f32::NAN], vec![f32::NAN], vec![40_000.0]] {
            assert!(NarrowColumn::from_floats(&repeat_irregularly(&distinct)).is_none(), "{distinct:?}");
        }
    }
}
