//! Canonical, compact wire format for the gradient histograms that tree training sends over the network.
//!
//! A *cell* holds the gradient and Hessian sums of one bin of one feature. In memory it is either *packed* into one
//! `u64`, or *wide* (two `i64`s) if the node has too many rows for that.
//!
//! After a header comes a bitmap of the non-empty cells, then the gradient and Hessian of each such cell, using the
//! smallest byte widths that fit all of them. A node with very few rows is serialized as its rows instead.

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::cell_buffer::CellBuffer;
use super::cell_layout::{CELL_ALIGNMENT, CellLayout};
use super::small_node_rows::SmallNodeRows;
use crate::histogram::Histogram;
use crate::loss::gradient_pair::{GradientPair, MAX_PACKED_ROWS, pack_sums, unpack};

/// The number of cells per 64-bit word of the bitmap.
const CELLS_PER_WORD: usize = CELL_ALIGNMENT;
/// The maximum size of an encoded cell.
const MAX_CELL_BYTES: usize = 16;
const CORRUPT_HISTOGRAM: &str = "truncated or corrupt histogram";

impl PartialEq for Histogram {
    fn eq(&self, other: &Self) -> bool {
        if let (Some(a), Some(b)) = (self.as_small_rows(), other.as_small_rows()) {
            return a == b;
        }
        let (a, b) = (self.to_expanded(), other.to_expanded());
        let cells = 0..a.layout().cell_count();
        a.rows() == b.rows() && a.layout() == b.layout() && a.unpack_cells(cells.clone()) == b.unpack_cells(cells)
    }
}

impl Serialize for Histogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&encode_histogram(self))
    }
}

/// Serializes a histogram in the wire format.
fn encode_histogram(histogram: &Histogram) -> Vec<u8> {
    if let Some(small_rows) = histogram.as_small_rows() {
        let mut out = encode_header(histogram, [0; 2]);
        small_rows.write(&mut out);
        return out;
    }
    let normalized = histogram.normalized();
    match normalized.packed_cells() {
        Some(packed_cells) => encode_cells(&normalized, packed_cells),
        None => encode_cells(&normalized, &normalized.unpack_cells(0..normalized.layout().cell_count())),
    }
}

/// Encodes and decodes a list of histograms in parallel. The bytes are those of a sequence of single histograms.
pub(crate) mod list {
    use sheaf_learn_core::parallel::map_in_pool;

    use super::{
        CORRUPT_HISTOGRAM, Deserialize, Deserializer, Error as _, Histogram, Serialize, Serializer, decode_histogram,
        encode_histogram,
    };
    use crate::histogram::is_worth_threads;

    /// The encoded size from which decoding is spread over threads.
    const MIN_BYTES: usize = 64 << 10;

    struct EncodedHistogram(Vec<u8>);

    impl Serialize for EncodedHistogram {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(&self.0)
        }
    }

    pub fn serialize<S: Serializer>(histograms: &[Histogram], serializer: S) -> Result<S::Ok, S::Error> {
        let encode = |histogram| EncodedHistogram(encode_histogram(histogram));
        map_in_pool(histograms.iter().collect(), is_worth_threads(histograms), encode).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Histogram>, D::Error> {
        let encoded = Vec::<&'de [u8]>::deserialize(deserializer)?;
        let is_large = encoded.iter().map(|bytes| bytes.len()).sum::<usize>() >= MIN_BYTES;
        map_in_pool(encoded, is_large, decode_histogram)
            .into_iter()
            .collect::<Option<_>>()
            .ok_or_else(|| D::Error::custom(CORRUPT_HISTOGRAM))
    }
}

impl<'de> Deserialize<'de> for Histogram {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct HistogramVisitor;
        impl Visitor<'_> for HistogramVisitor {
            type Value = Histogram;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("the bytes of a histogram")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Histogram, E> {
                decode_histogram(bytes).ok_or_else(|| E::custom(CORRUPT_HISTOGRAM))
            }
        }
        deserializer.deserialize_bytes(HistogramVisitor)
    }
}

/// A histogram cell in packed or wide form.
trait Cell: Copy {
    fn to_pair(self) -> GradientPair;
    fn from_pair(pair: GradientPair) -> Self;
}

impl Cell for u64 {
    #[inline(always)]
    fn to_pair(self) -> GradientPair {
        unpack(self)
    }

    #[inline(always)]
    fn from_pair(pair: GradientPair) -> Self {
        pack_sums(pair)
    }
}

impl Cell for GradientPair {
    #[inline(always)]
    fn to_pair(self) -> GradientPair {
        self
    }

    #[inline(always)]
    fn from_pair(pair: GradientPair) -> Self {
        pair
    }
}

/// Builds the bitmap of non-empty cells, and returns the bitwise OR of the significant bits of all gradients and of all
/// Hessians.
struct OccupancyKernel<'a, C> {
    cells: &'a [C],
    bitmap: &'a mut Vec<u64>,
}

impl<C: Cell> SimdKernel for OccupancyKernel<'_, C> {
    type Output = [u64; 2];

    #[inline(always)]
    fn run<V: SimdVector>(self) -> [u64; 2] {
        let (mut gradient, mut hessian) = (0u64, 0u64);
        for group in self.cells.as_chunks::<CELLS_PER_WORD>().0 {
            let mut word = 0u64;
            for (i, cell) in group.iter().enumerate() {
                let [g, h] = cell.to_pair();
                // Flip the bits of a negative gradient, so that only its significant bits are set.
                gradient |= (g ^ (g >> 63)) as u64;
                hessian |= h as u64;
                word |= u64::from(g | h != 0) << i;
            }
            self.bitmap.push(word);
        }
        [gradient, hessian]
    }
}

/// Returns the byte widths, at least 1, that fit signed gradients and unsigned Hessians with these significant bits.
fn byte_widths([signed, unsigned]: [u64; 2]) -> [usize; 2] {
    let bits = |x: u64| (u64::BITS - x.leading_zeros()) as usize;
    [bits(signed) / 8 + 1, bits(unsigned).div_ceil(8).max(1)]
}

/// Returns the header: the row count, the two byte widths and the layout. Widths of 0 indicate that rows follow instead
/// of cells.
fn encode_header(histogram: &Histogram, widths: [usize; 2]) -> Vec<u8> {
    let mut header = Vec::with_capacity(64);
    header.extend(histogram.rows().to_le_bytes());
    header.extend(widths.map(|width| width as u8));
    histogram.layout().write(&mut header);
    header
}

/// Serializes the header, the bitmap and the non-empty `cells` of a histogram.
fn encode_cells<C: Cell>(histogram: &Histogram, cells: &[C]) -> Vec<u8> {
    let mut bitmap = Vec::with_capacity(cells.len() / CELLS_PER_WORD);
    let widths = byte_widths(SimdLevel::detect().run(OccupancyKernel { cells, bitmap: &mut bitmap }));
    let count: usize = bitmap.iter().map(|w| w.count_ones() as usize).sum();
    let mut out = encode_header(histogram, widths);
    let header_bytes = out.len();
    let start = header_bytes + bitmap.len() * 8;
    let end = start + count * (widths[0] + widths[1]);
    // Cells are written with fixed-size stores. The next cell overwrites the excess bytes, and those of the last cell
    // are truncated.
    out.resize(end + MAX_CELL_BYTES, 0);
    let (bitmap_bytes, cell_bytes) = out[header_bytes..].split_at_mut(bitmap.len() * 8);
    for (bitmap_bytes, word) in bitmap_bytes.as_chunks_mut::<8>().0.iter_mut().zip(&bitmap) {
        *bitmap_bytes = word.to_le_bytes();
    }
    // Specialize for the most common widths, and use 8-byte stores whenever a cell fits.
    if widths == [3, 3] {
        write_cells::<C, 8>(cells, &bitmap, [3, 3], cell_bytes)
    } else if widths[0] + widths[1] <= 8 {
        write_cells::<C, 8>(cells, &bitmap, widths, cell_bytes)
    } else {
        write_cells::<C, MAX_CELL_BYTES>(cells, &bitmap, widths, cell_bytes)
    }
    out.truncate(end);
    out
}

/// Writes the non-empty cells consecutively, using stores of `WRITTEN` bytes. `widths` holds the byte widths of the
/// gradient and the Hessian.
#[inline(always)]
fn write_cells<C: Cell, const WRITTEN: usize>(cells: &[C], bitmap: &[u64], widths: [usize; 2], out: &mut [u8]) {
    let (size, shift) = (widths[0] + widths[1], 8 * widths[0] as u32);
    let mut offset = 0;
    let mut write_cell = |cell: C| {
        let [g, h] = cell.to_pair();
        let bytes: &mut [u8] = &mut out[offset..offset + WRITTEN];
        if WRITTEN == 8 {
            let low = g as u64 & ((1u64 << shift) - 1);
            bytes.copy_from_slice(&(low | (h as u64) << shift).to_le_bytes());
        } else {
            bytes[..8].copy_from_slice(&g.to_le_bytes());
            bytes[widths[0]..widths[0] + 8].copy_from_slice(&h.to_le_bytes());
        }
        offset += size;
    };
    for (group, &word) in cells.as_chunks::<CELLS_PER_WORD>().0.iter().zip(bitmap) {
        for_each_set_bit(word, |i| write_cell(group[i]));
    }
}

/// Calls `visit` with the position of each set bit, in ascending order.
#[inline(always)]
fn for_each_set_bit(mut word: u64, mut visit: impl FnMut(usize)) {
    while word != 0 {
        visit(word.trailing_zeros() as usize);
        // Clear the lowest set bit.
        word &= word - 1;
    }
}

/// Deserializes a histogram. Returns `None` if the bytes are truncated or corrupt.
fn decode_histogram(bytes: &[u8]) -> Option<Histogram> {
    let (rows, bytes) = bytes.split_first_chunk::<8>()?;
    let (widths, bytes) = bytes.split_first_chunk::<2>()?;
    let (rows, (layout, bytes)) = (u64::from_le_bytes(*rows), CellLayout::read(bytes)?);
    // Widths of 0 indicate that rows follow instead of cells.
    if widths == &[0; 2] {
        let small_rows = SmallNodeRows::read(&layout, usize::try_from(rows).ok()?, bytes)?;
        return Some(Histogram::from_rows(layout, small_rows));
    }
    let widths = widths.map(usize::from);
    let (bitmap_bytes, cells) = bytes.split_at_checked(layout.cell_count() / 8)?;
    let bitmap: Vec<u64> = bitmap_bytes.as_chunks::<8>().0.iter().map(|b| u64::from_le_bytes(*b)).collect();
    let count: usize = bitmap.iter().map(|w| w.count_ones() as usize).sum();
    // Packed cells have 32 bits for each sum, and wide cells have 64.
    let max_width = if rows <= MAX_PACKED_ROWS as u64 { 4 } else { 8 };
    let is_valid =
        widths.iter().all(|w| (1..=max_width).contains(w)) && Some(cells.len()) == count.checked_mul(widths[0] + widths[1]);
    if !is_valid {
        return None;
    }
    if rows > MAX_PACKED_ROWS as u64 {
        let mut pairs = vec![GradientPair::default(); bitmap.len() * CELLS_PER_WORD];
        read_cells(&bitmap, widths, cells, &mut pairs);
        return Some(Histogram::from_pairs(layout, rows, pairs));
    }
    let mut packed = CellBuffer::zeroed(bitmap.len() * CELLS_PER_WORD);
    match widths {
        // Specialize for the most common widths.
        [3, 3] => read_cells(&bitmap, [3, 3], cells, &mut packed),
        _ => read_cells(&bitmap, widths, cells, &mut packed),
    }
    Some(Histogram::from_packed(layout, rows, packed))
}

/// Decodes the cells that the bitmap marks as non-empty, and leaves the others as they are.
#[inline(always)]
fn read_cells<C: Cell>(bitmap: &[u64], widths: [usize; 2], bytes: &[u8], cells: &mut [C]) {
    let unused_bits = widths.map(|w| 64 - 8 * w as u32);
    let size = widths[0] + widths[1];
    let mut offset = 0;
    for (group, mut word) in cells.as_chunks_mut::<CELLS_PER_WORD>().0.iter_mut().zip(bitmap.iter().copied()) {
        while word != 0 {
            let g = read_u64_padded(bytes, offset);
            let h = if size <= 8 { g >> (8 * widths[0] as u32) } else { read_u64_padded(bytes, offset + widths[0]) };
            // Shift out the bytes of neighboring values, sign-extending the gradient and zero-extending the Hessian.
            group[word.trailing_zeros() as usize] =
                C::from_pair([(g << unused_bits[0]) as i64 >> unused_bits[0], (h << unused_bits[1] >> unused_bits[1]) as i64]);
            // Advance to the next cell, and clear the lowest set bit.
            (offset, word) = (offset + size, word & (word - 1));
        }
    }
}

/// Reads a little-endian `u64`, padding with zeros past the end.
#[inline(always)]
fn read_u64_padded(bytes: &[u8], offset: usize) -> u64 {
    if let Some(word) = bytes.get(offset..offset + 8) {
        return u64::from_le_bytes(word.try_into().expect("eight bytes"));
    }
    let mut padded = [0; 8];
    let rest = &bytes[offset..];
    padded[..rest.len()].copy_from_slice(rest);
    u64::from_le_bytes(padded)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_learn_core::program::{decode, encode};

    use super::*;
    use crate::CELLS_PER_FEATURE;

    #[test]
    fn byte_widths_are_minimal() {
        let widths_of = |g: i64, h: i64| byte_widths([(g ^ (g >> 63)) as u64, h as u64]);
        for (g, h, expected) in
            [(0, 0, [1, 1]), (-128, 255, [1, 1]), (-129, 256, [2, 2]), (128, 0xffff, [2, 2]), (-0x8001, 1, [3, 1])]
        {
            assert_eq!(widths_of(g, h), expected, "{g} {h}");
        }
        for size in 1..=8 {
            let max = i64::MAX >> (64 - 8 * size);
            assert_eq!((widths_of(max, max)[0], widths_of(!max, 1)[0]), (size, size));
        }
    }

    /// Returns a histogram of three features in which every `step`-th cell has sums of about `size`.
    fn test_histogram(rows: u64, size: i64, step: usize) -> Histogram {
        let mut pairs = vec![[0; 2]; 3 * CELLS_PER_FEATURE];
        for i in (0..pairs.len()).step_by(step) {
            pairs[i] = [size * (i as i64 % 5 - 2), size / 2 * (i as i64 % 3) + 1];
        }
        Histogram::from_pairs(CellLayout::uniform(3), rows, pairs)
    }

    #[test]
    fn histograms_round_trip_and_corruption_is_detected() {
        let packed_limit = MAX_PACKED_ROWS as u64;
        let sizes = [1i64, 100, 30_000, 1 << 20, 1 << 28, 1 << 40, 1 << 50, 1 << 60];
        for (rows, size) in sizes.iter().flat_map(|&size| [(packed_limit, size.min(1 << 28)), (packed_limit + 1, size)]) {
            for step in [1, 7] {
                let histogram = test_histogram(rows, size, step);
                let bytes = encode(&histogram);
                let decoded = decode::<Histogram>("partial", &bytes).unwrap();
                assert_eq!(decoded, histogram);
                assert_eq!(decoded.into_sums(), histogram.clone().into_sums(), "{rows} {size}");
                for cut in [1, 10, 40, bytes.len() / 2] {
                    let mut truncated = bytes.clone();
                    truncated.truncate(bytes.len() - cut);
                    assert!(decode::<Histogram>("partial", &truncated).is_err());
                }
                assert!(decode_histogram(&bytes[2..bytes.len() - 1]).is_none());
            }
        }
        // A row count within the packed limit is invalid with sums that do not fit a packed word.
        let mut bytes = encode(&test_histogram(packed_limit + 1, 1 << 40, 1));
        let row_count_offset = bytes.windows(8).position(|w| w == (packed_limit + 1).to_le_bytes()).unwrap();
        bytes[row_count_offset..row_count_offset + 8].copy_from_slice(&packed_limit.to_le_bytes());
        assert!(decode::<Histogram>("partial", &bytes).is_err());
    }
}
