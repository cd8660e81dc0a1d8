//! Binned fixed-point summation (Demmel and Nguyen, "Parallel reproducible summation", 2015) for long vectors, such as
//! gradients. The sums are integers, so they do not depend on the order or the grouping of the terms.
//!
//! A float is written in base 2^42, at digit positions (*bins*) that are the same for all numbers. A sum keeps two
//! bins: the highest one in which any of its terms has a digit, and the one below. The digits of a bin are added
//! without carries, so dropping a bin early or late gives the same result.
//!
//! Each element thus finds its own scale, and no bound on the terms is needed. A term is rounded by at most 2^-42 of
//! the element's largest term, or by 2^-62 if that is between 2^-20 and 2^22. Terms below 2^-986 count as zero.

use std::ops::Range;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

/// The size of one sum in memory.
pub(crate) const BYTES_PER_SUM: usize = 17;

const DIGIT_BITS: u16 = 42;
const RADIX: f64 = (1_u64 << DIGIT_BITS) as f64;
/// A digit is at most 2^41 in magnitude, so the sum of this many fits in an `i64`.
const MAX_TERMS: u64 = (1 << (64 - DIGIT_BITS)) - 1;
/// Shifts the bins relative to the biased exponent, so that one of them covers the magnitudes from 2^-20 to 2^22.
const EXPONENT_OFFSET: u16 = 5;
/// The bin of a sum whose terms all count as zero. It is two below `LOWEST_BIN`, so such terms never have a digit.
const EMPTY: u8 = 0;
const LOWEST_BIN: u8 = 2;
/// The bin of a sum with an infinite or NaN term. It is far above the others, so their digits are dropped.
const NON_FINITE: u8 = 63;
/// Adding this number rounds a float below 2^51 to an integer, which is then in the low bits of the result.
const ROUNDER: f64 = (3_u64 << 51) as f64;

/// The number of elements that are added or encoded together.
const CHUNK: usize = u64::BITS as usize;
/// The flag of a record's header that a bin follows. The low bits are a 3-bit size code for each digit, which stands
/// for 0 or for 2 to 8 bytes.
const HAS_NEW_BIN: u8 = 1 << 6;
/// The size of a header, a bin and two full digits.
const MAX_RECORD_BYTES: usize = 18;

/// Elementwise sums of vectors. Missing elements count as zero.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct BinnedSums {
    /// The number of vectors that were added.
    terms: u64,
    /// The fields of each element's [`BinnedSum`].
    bins: Vec<u8>,
    upper: Vec<i64>,
    lower: Vec<i64>,
}

/// The upper bin of a sum, and the sums of the digits in its two bins.
#[derive(Clone, Copy)]
struct BinnedSum {
    bin: u8,
    upper: i64,
    lower: i64,
}

#[inline(always)]
fn biased_exponent(value: f64) -> u16 {
    (value.to_bits() >> 52) as u16 & 0x7ff
}

/// Returns the bin of the leading digit of a float with this biased exponent.
#[inline(always)]
fn find_bin(exponent: u16) -> u8 {
    let bin = (exponent.wrapping_add(EXPONENT_OFFSET) / DIGIT_BITS) as u8;
    if exponent == 0x7ff { NON_FINITE } else { bin + u8::from(bin == LOWEST_BIN - 1) }
}

/// Returns the exponent of the power of two that a digit in a finite bin is multiplied by.
#[inline(always)]
fn unit_exponent(bin: u8) -> i64 {
    i64::from(u16::from(bin.max(LOWEST_BIN)).wrapping_mul(DIGIT_BITS)) - i64::from(EXPONENT_OFFSET) - 1022
}

#[inline(always)]
fn power_of_two(exponent: i64) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}

impl BinnedSum {
    /// Returns the digits of a finite float in a bin that is not below its own, and in the bin below that.
    #[inline(always)]
    fn from_finite(value: f64, bin: u8) -> Self {
        let scaled = value * power_of_two(-unit_exponent(bin));
        let upper = scaled + ROUNDER;
        let lower = (scaled - (upper - ROUNDER)) * RADIX + ROUNDER;
        let to_integer = |rounded: f64| rounded.to_bits().wrapping_sub(ROUNDER.to_bits()) as i64;
        Self { bin, upper: to_integer(upper), lower: to_integer(lower) }
    }

    #[inline(always)]
    fn from_float(value: f64) -> Self {
        match find_bin(biased_exponent(value)) {
            NON_FINITE => Self { bin: NON_FINITE, upper: 0, lower: 0 },
            bin => Self::from_finite(value, bin),
        }
    }

    fn to_float(self) -> f64 {
        let value = (self.upper as f64 + self.lower as f64 / RADIX) * power_of_two(unit_exponent(self.bin));
        if value.is_finite() && self.bin != NON_FINITE { value } else { f64::INFINITY }
    }

    /// Adds another sum. The digits wrap after too many terms, which [`BinnedSums::to_floats`] reports.
    #[inline(always)]
    fn plus(self, other: Self) -> Self {
        let bin = self.bin.max(other.bin);
        let align = |sum: Self| {
            let distance = bin.wrapping_sub(sum.bin);
            let (is_same, is_next) = (-i64::from(distance == 0), -i64::from(distance == 1));
            (sum.upper & is_same, sum.lower & is_same | sum.upper & is_next)
        };
        let (left, right) = (align(self), align(other));
        Self { bin, upper: left.0.wrapping_add(right.0), lower: left.1.wrapping_add(right.1) }
    }

    /// Writes the sum's record: a header, the bin if it is new, and the digits without their leading zeros. Returns its
    /// length, which is typically ten bytes.
    fn write_record(self, last_bin: u8, record: &mut [u8]) -> usize {
        // The zigzag encoding moves the sign to the lowest bit.
        let zigzag = |digit: i64| (digit << 1 ^ digit >> 63) as u64;
        let size_code = |digit: i64| u8::from(digit != 0) * ((zigzag(digit) | 1 << 8).ilog2() as u8 / 8);
        let header = if self.bin == last_bin { 0 } else { HAS_NEW_BIN } | size_code(self.upper) << 3 | size_code(self.lower);
        let [upper_start, lower_start, end] = locate_digits(header);
        // Each field is written in full, and the next one overwrites its unused bytes.
        record[..2].copy_from_slice(&[header, self.bin]);
        record[upper_start..upper_start + 8].copy_from_slice(&zigzag(self.upper).to_le_bytes());
        record[lower_start..lower_start + 8].copy_from_slice(&zigzag(self.lower).to_le_bytes());
        end
    }

    /// Reads a record, and returns the sum and the record's length.
    fn read_record(last_bin: u8, record: &[u8; MAX_RECORD_BYTES]) -> (Self, usize) {
        let read_digit = |start: usize, end: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&record[start..start + 8]);
            let zigzag = u64::from_le_bytes(word) & u64::MAX.unbounded_shr(64 - 8 * (end - start) as u32);
            (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
        };
        let [upper_start, lower_start, end] = locate_digits(record[0]);
        let bin = if record[0] & HAS_NEW_BIN == 0 { last_bin } else { record[1] };
        (Self { bin, upper: read_digit(upper_start, lower_start), lower: read_digit(lower_start, end) }, end)
    }
}

/// Returns the offsets of the two digits in a record with this header, and the record's length.
fn locate_digits(header: u8) -> [usize; 3] {
    let size = |code: u8| usize::from(code) + usize::from(code > 0);
    let upper_start = 1 + usize::from(header & HAS_NEW_BIN != 0);
    let lower_start = upper_start + size(header >> 3 & 7);
    [upper_start, lower_start, lower_start + size(header & 7)]
}

/// Returns the positions of the set bits, in ascending order.
fn list_bits(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = (mask != 0).then_some(mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(position)
    })
}

impl BinnedSums {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.bins.len()
    }

    /// Adds a vector. The arithmetic is exact, so any instruction set gives the same sums.
    pub fn add(&mut self, simd: SimdLevel, values: &[f64]) {
        self.make_room(1, values.len());
        simd.run(AddKernel { sums: self, values });
    }

    /// Returns a copy of some of the elements.
    pub fn slice(&self, range: Range<usize>) -> Self {
        let bins = self.bins[range.clone()].to_vec();
        Self { terms: self.terms, bins, upper: self.upper[range.clone()].to_vec(), lower: self.lower[range].to_vec() }
    }

    /// Returns the sums. One that is not finite is positive infinity.
    ///
    /// # Errors
    /// There are so many terms that the integers could have overflowed.
    pub fn to_floats(&self) -> Result<Vec<f64>, LearnError> {
        if self.terms > MAX_TERMS {
            return Err(LearnError::Data(format!(
                "a wide model can be trained on at most {MAX_TERMS} shards, but there are {}: increase `shard_rows`, or use \
                 larger files",
                self.terms
            )));
        }
        Ok(self.iter().map(BinnedSum::to_float).collect())
    }

    fn iter(&self) -> impl Iterator<Item = BinnedSum> {
        self.bins.iter().zip(&self.upper).zip(&self.lower).map(|((&bin, &upper), &lower)| BinnedSum { bin, upper, lower })
    }

    /// Counts further terms, and extends the sums to at least `length` elements.
    fn make_room(&mut self, terms: u64, length: usize) {
        let length = self.len().max(length);
        self.terms += terms;
        self.bins.resize(length, EMPTY);
        self.upper.resize(length, 0);
        self.lower.resize(length, 0);
    }

    /// Adds sums to the elements from `start` on.
    #[inline(always)]
    fn add_sums(&mut self, start: usize, others: impl Iterator<Item = BinnedSum>) {
        let elements = self.bins[start..].iter_mut().zip(&mut self.upper[start..]).zip(&mut self.lower[start..]);
        for (((bin, upper), lower), other) in elements.zip(others) {
            let sum = BinnedSum { bin: *bin, upper: *upper, lower: *lower }.plus(other);
            (*bin, *upper, *lower) = (sum.bin, sum.upper, sum.lower);
        }
    }

    /// Encodes each chunk as a bit mask of its sums that are not empty, followed by their records.
    fn encode_elements(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut records = [0; CHUNK * MAX_RECORD_BYTES];
        let mut last_bin = EMPTY;
        for ((bins, upper), lower) in self.bins.chunks(CHUNK).zip(self.upper.chunks(CHUNK)).zip(self.lower.chunks(CHUNK)) {
            let mask = bins.iter().rev().fold(0, |mask, bin| mask << 1 | u64::from(*bin != EMPTY));
            let mut end = 0;
            for position in list_bits(mask) {
                let sum = BinnedSum { bin: bins[position], upper: upper[position], lower: lower[position] };
                end += sum.write_record(last_bin, &mut records[end..end + MAX_RECORD_BYTES]);
                last_bin = sum.bin;
            }
            bytes.extend_from_slice(&mask.to_le_bytes());
            bytes.extend_from_slice(&records[..end]);
        }
        // The padding lets the decoder read every field in full.
        bytes.extend_from_slice(&[0; MAX_RECORD_BYTES]);
        bytes
    }

    /// Decodes the result of `encode_elements`, or returns `None` if it is malformed.
    fn decode_elements(terms: u64, length: usize, mut bytes: &[u8]) -> Option<Self> {
        // Every element has a bit in a mask, which bounds the allocation.
        if length / 8 > bytes.len() {
            return None;
        }
        let mut sums = Self::default();
        sums.make_room(terms, length);
        let mut last_bin = EMPTY;
        for start in (0..length).step_by(CHUNK) {
            let (mask, rest) = bytes.split_first_chunk()?;
            bytes = rest;
            for index in list_bits(u64::from_le_bytes(*mask)).map(|position| start + position) {
                let (sum, record_length) = BinnedSum::read_record(last_bin, bytes.first_chunk()?);
                *sums.bins.get_mut(index)? = sum.bin;
                (sums.upper[index], sums.lower[index]) = (sum.upper, sum.lower);
                (last_bin, bytes) = (sum.bin, &bytes[record_length..]);
            }
        }
        (bytes.len() == MAX_RECORD_BYTES).then_some(sums)
    }
}

/// The arguments of [`BinnedSums::add`].
struct AddKernel<'a> {
    sums: &'a mut BinnedSums,
    values: &'a [f64],
}

impl SimdKernel for AddKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let Self { sums, values } = self;
        let (chunks, tail) = values.as_chunks::<CHUNK>();
        for (start, values) in (0..).step_by(CHUNK).zip(chunks) {
            let range = start..start + CHUNK;
            // With the exponents apart, the next loop has only narrow integers, of which many fit in a register.
            let mut exponents = [0; CHUNK];
            for (exponent, &value) in exponents.iter_mut().zip(values) {
                *exponent = biased_exponent(value);
            }
            // The digits of a sum rarely move to another bin. If none do, the new ones can simply be added to them.
            let mut bins = [EMPTY; CHUNK];
            let mut has_moved = false;
            for ((bin, &old_bin), &exponent) in bins.iter_mut().zip(&sums.bins[range.clone()]).zip(&exponents) {
                *bin = old_bin.max(find_bin(exponent));
                has_moved |= (*bin != old_bin) & (old_bin != EMPTY) | (*bin == NON_FINITE);
            }
            if has_moved {
                sums.add_sums(start, values.iter().map(|value| BinnedSum::from_float(*value)));
                continue;
            }
            sums.bins[range.clone()].copy_from_slice(&bins);
            let digits = sums.upper[range.clone()].iter_mut().zip(&mut sums.lower[range]);
            for (((upper, lower), &bin), &value) in digits.zip(&bins).zip(values) {
                let term = BinnedSum::from_finite(value, bin);
                (*upper, *lower) = (upper.wrapping_add(term.upper), lower.wrapping_add(term.lower));
            }
        }
        sums.add_sums(values.len() - tail.len(), tail.iter().map(|value| BinnedSum::from_float(*value)));
    }
}

impl MergeablePartial for BinnedSums {
    fn merge(&mut self, right: Self) {
        self.make_room(right.terms, right.len());
        self.add_sums(0, right.iter());
    }
}

/// A byte string that is serialized with one copy instead of byte by byte.
struct RawBytes(Vec<u8>);

impl Serialize for RawBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl Serialize for BinnedSums {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.terms, self.len(), RawBytes(self.encode_elements())).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for BinnedSums {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (terms, length, bytes) = <(u64, usize, &[u8])>::deserialize(deserializer)?;
        Self::decode_elements(terms, length, bytes).ok_or_else(|| D::Error::custom("the encoded sums are malformed"))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_numeric::reproducible::ExactAccumulator;
    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::*;
    use crate::wire::{decode, encode};

    fn sum_vectors<'a>(simd: SimdLevel, vectors: impl IntoIterator<Item = &'a Vec<f64>>) -> BinnedSums {
        let mut sums = BinnedSums::default();
        vectors.into_iter().for_each(|vector| sums.add(simd, vector));
        sums
    }

    /// Returns vectors whose elements cover all exponents. The terms of one element differ by up to 2^127.
    fn generate_vectors() -> Vec<Vec<f64>> {
        let generate = |seed: u64, element: u64| {
            let bits = xxh3_64_with_seed(&element.to_le_bytes(), seed);
            let exponent = (80 + element).saturating_sub((bits >> 52) % (1 << (element % 8)));
            if bits.is_multiple_of(5) { 0.0 } else { f64::from_bits(bits & !(0x7ff << 52) | exponent << 52) }
        };
        (0..9).map(|seed| (0..1_960).map(|element| generate(seed, element)).collect()).collect()
    }

    #[test]
    fn sums_of_any_magnitude_are_within_the_error_bound_of_exact_sums() {
        let vectors = generate_vectors();
        for (element, sum) in sum_vectors(SimdLevel::detect(), &vectors).to_floats().unwrap().into_iter().enumerate() {
            let mut exact = ExactAccumulator::<2>::default();
            let mut largest = 0.0_f64;
            for vector in &vectors {
                exact.add(vector[element]);
                largest = largest.max(vector[element].abs());
            }
            let bound = vectors.len() as f64 * (largest / RADIX).max(2e-297);
            assert!((sum - exact.value()).abs() <= bound, "element {element}: {sum:e}, not {:e}", exact.value());
        }
    }

    #[test]
    fn order_grouping_encoding_and_instruction_set_do_not_change_the_sums() {
        let mut vectors = generate_vectors();
        (vectors[2][1_000], vectors[7][1_959]) = (f64::NAN, f64::NEG_INFINITY);
        let expected = sum_vectors(SimdLevel::detect(), &vectors);
        for (simd, group_size) in SimdLevel::available().into_iter().flat_map(|simd| [1, 2, 4].map(|size| (simd, size))) {
            let mut total = BinnedSums::default();
            for group in vectors.rchunks(group_size) {
                total.merge(decode("sums", &encode(&sum_vectors(simd, group.iter().rev()))).unwrap());
            }
            assert!(total == expected, "groups of {group_size} with {}", simd.name());
        }
    }

    #[test]
    fn non_finite_terms_and_overflowing_sums_give_infinity() {
        let terms =
            [vec![f64::NAN, 1.0, f64::INFINITY, -f64::MAX, f64::MAX, 0.1], vec![1.0, -f64::INFINITY, -f64::INFINITY, -f64::MAX]];
        let sums = sum_vectors(SimdLevel::detect(), &terms).to_floats().unwrap();
        assert_eq!(sums, [f64::INFINITY, f64::INFINITY, f64::INFINITY, f64::INFINITY, f64::MAX, 0.1]);
    }

    #[test]
    fn largest_digits_do_not_overflow_and_more_terms_are_rejected() {
        // The upper digit of the first term rounds to 2^41, and the lower digit of the second one is 2^41.
        let terms = [4_194_304.0_f64.next_down(), 1.0 / 1_048_576.0];
        let mut power = sum_vectors(SimdLevel::detect(), &[terms.to_vec()]);
        let mut total = BinnedSums::default();
        while total.terms < MAX_TERMS {
            total.merge(power.clone());
            power.merge(power.clone());
        }
        let sums = decode::<BinnedSums>("sums", &encode(&total)).unwrap().to_floats().unwrap();
        for (sum, term) in sums.iter().zip(terms) {
            assert!((sum / (term * 4_194_303.0) - 1.0).abs() < 1e-15, "{sum:e}");
        }
        total.add(SimdLevel::detect(), &terms);
        assert!(total.to_floats().unwrap_err().to_string().contains("at most 4194303 shards, but there are 4194304"));
    }

    #[test]
    fn truncated_sums_are_rejected() {
        let bytes = sum_vectors(SimdLevel::detect(), &[vec![0.1, 0.0, 1e100]]).encode_elements();
        for length in 0..bytes.len() {
            assert_eq!(BinnedSums::decode_elements(1, 3, &bytes[..length]), None, "{length} bytes");
        }
    }
}
