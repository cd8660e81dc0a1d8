//! The mergeable partial profile of one column, and its conversion to a [`ColumnProfile`]. It holds the distinct values
//! of the column's training rows, and the value counts of the sampled rows.

use std::ops::Range;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_learn_core::bit_packing::PackedIntegers;
use sheaf_learn_core::kernels::ColumnFloat;
use sheaf_learn_core::shard::{EncodedColumn, F32Column, NarrowColumn};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};
use xxhash_rust::xxh3::xxh3_64;

use super::distinct::{DistinctKey, DistinctValues, distinct_numbers};
use super::summary::{NumberCounts, count_finite_numbers, most_frequent_values, total_count};
use super::{ColumnProfile, NumberProfile, ProfileValue, SortedRuns};
use crate::histogram::ColumnDistribution;
use crate::moments::{ColumnMoments, NumericMoments};
use crate::runs_from_sorted;
use crate::sort_key::{from_sort_key, to_sort_key};
use crate::vocabulary::VocabularyValue;

/// The maximum length in bytes of a string that is stored in full.
const MAX_STRING_BYTES: usize = 64;
/// The number of leading bytes that are retained of a longer string.
const ABBREVIATED_PREFIX_BYTES: usize = 44;

/// The partial profile of one column.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ColumnProfilePartial {
    /// A numeric column. Its missing and infinite counts come from its moments.
    Numbers {
        zeros: u64,
        #[serde(serialize_with = "pack_numbers", deserialize_with = "unpack_numbers")]
        values: ColumnValues<u64>,
    },
    /// A string column.
    #[serde(rename = "Texts")]
    Strings { rows: u64, nulls: u64, values: ColumnValues<Vec<u8>> },
}

/// The distinct values of all rows, and the value counts of the sampled rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ColumnValues<V> {
    distinct: DistinctValues<V>,
    #[serde(rename = "drawn")]
    sample_counts: SortedRuns<V, u64>,
}

/// Serializes a numeric column with a bit-packed sample, which is most of a profile's traffic.
fn pack_numbers<S: Serializer>(values: &ColumnValues<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    let (keys, counts): (Vec<u64>, Vec<u64>) = values.sample_counts.iter().copied().unzip();
    (&values.distinct, PackedIntegers::from_sorted(keys), PackedIntegers(counts)).serialize(serializer)
}

fn unpack_numbers<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ColumnValues<u64>, D::Error> {
    let (distinct, keys, counts) = <(DistinctValues<u64>, PackedIntegers, PackedIntegers)>::deserialize(deserializer)?;
    Ok(ColumnValues { distinct, sample_counts: keys.into_sorted().into_iter().zip(counts.0).collect() })
}

impl<V: DistinctKey> MergeablePartial for ColumnValues<V> {
    fn merge(&mut self, right: Self) {
        self.distinct.merge(right.distinct);
        V::merge_counts(&mut self.sample_counts, right.sample_counts);
    }
}

impl MergeablePartial for ColumnProfilePartial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (
                ColumnProfilePartial::Numbers { zeros, values },
                ColumnProfilePartial::Numbers { zeros: right_count, values: right },
            ) => {
                *zeros += right_count;
                values.merge(right);
            }
            (
                ColumnProfilePartial::Strings { rows, nulls, values },
                ColumnProfilePartial::Strings { rows: right_count, nulls: right_nulls, values: right },
            ) => {
                *rows += right_count;
                *nulls += right_nulls;
                values.merge(right);
            }
            // Unreachable in practice: a column has the same type in every shard.
            _ => {}
        }
    }
}

/// A SIMD kernel that counts zeros.
struct CountZerosKernel<'a, T>(&'a [T]);

impl<T: ColumnFloat> SimdKernel for CountZerosKernel<'_, T> {
    type Output = u64;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> u64 {
        sheaf_learn_core::kernels::statistics::count_where(self.0, |value| value == 0.0)
    }
}

impl ColumnProfilePartial {
    /// Summarizes the given rows of a column, of which `sampled_rows` lists the sampled ones. Returns `None` if the
    /// column is neither numeric nor a string column.
    pub(super) fn from_column(column: &EncodedColumn, rows: Range<usize>, sampled_rows: &[usize]) -> Option<Self> {
        match column {
            EncodedColumn::F32(F32Column::Narrow(column)) => Some(Self::from_narrow(column, rows, sampled_rows)),
            EncodedColumn::F32(values) => Some(Self::from_numbers(values, rows, sampled_rows)),
            EncodedColumn::F64(values) => Some(Self::from_numbers(values, rows, sampled_rows)),
            EncodedColumn::Bytes { codes, values } => Some(Self::from_strings(codes, values, rows, sampled_rows)),
            EncodedColumn::Code(_) | EncodedColumn::Sparse { .. } | EncodedColumn::Packed { .. } => None,
        }
    }

    fn from_numbers<T: ColumnFloat>(values: &[T], rows: Range<usize>, sampled_rows: &[usize]) -> Self {
        let sampled_values = sampled_rows.iter().map(|row| values[*row].as_f64());
        let all_values = &values[rows];
        let zeros = SimdLevel::detect().run(CountZerosKernel(all_values));
        ColumnProfilePartial::Numbers {
            zeros,
            values: ColumnValues { distinct: distinct_numbers(all_values), sample_counts: count_finite_numbers(sampled_values) },
        }
    }

    fn from_narrow(column: &NarrowColumn, rows: Range<usize>, sampled_rows: &[usize]) -> Self {
        let to_runs = |counts: Vec<(f32, u64)>| -> SortedRuns<u64, u64> {
            let numbers = counts.into_iter().filter(|(value, _)| !value.is_nan());
            numbers.map(|(value, count)| (to_sort_key(value.into()), count)).collect()
        };
        let counts = column.count_values(rows);
        let zeros = counts.iter().find(|(value, _)| *value == 0.0).map_or(0, |(_, count)| *count);
        let sample_counts = to_runs(column.count_values_at(sampled_rows.iter().copied()));
        ColumnProfilePartial::Numbers {
            zeros,
            values: ColumnValues { distinct: DistinctValues::from_runs(to_runs(counts)), sample_counts },
        }
    }

    fn from_strings(codes: &[u32], dictionary: &[Box<[u8]>], rows: Range<usize>, sampled: &[usize]) -> Self {
        let value_counts = count_strings(codes[rows.clone()].iter(), dictionary);
        let nulls = rows.len() as u64 - value_counts.iter().map(|(_, count)| count).sum::<u64>();
        // With many distinct strings, build the sketch from their hashes without copying or sorting them.
        let hashes = value_counts
            .iter()
            .map(|&(text, _)| if needs_abbreviation(text) { abbreviate(text).hash_bits() } else { xxh3_64(text) });
        let distinct =
            DistinctValues::sketch_if_many(hashes).unwrap_or_else(|| DistinctValues::from_runs(to_sorted_runs(&value_counts)));
        let sampled = to_sorted_runs(&count_strings(sampled.iter().map(|row| &codes[*row]), dictionary));
        ColumnProfilePartial::Strings {
            rows: rows.len() as u64,
            nulls,
            values: ColumnValues { distinct, sample_counts: sampled },
        }
    }
}

/// Returns each string that occurs, with its count. Nulls are skipped.
fn count_strings<'a>(codes: impl Iterator<Item = &'a u32>, dictionary: &'a [Box<[u8]>]) -> Vec<(&'a [u8], u64)> {
    let mut counts = vec![0_u64; dictionary.len()];
    for code in codes {
        if let Some(count) = counts.get_mut(*code as usize) {
            *count += 1;
        }
    }
    dictionary.iter().map(|text| &text[..]).zip(counts).filter(|(_, count)| *count > 0).collect()
}

/// Abbreviates and sorts counted strings, which is the form in which they are stored.
fn to_sorted_runs(counts: &[(&[u8], u64)]) -> SortedRuns<Vec<u8>, u64> {
    let mut entries: Vec<(Vec<u8>, u64)> = counts.iter().map(|&(text, count)| (abbreviate(text), count)).collect();
    entries.sort_unstable();
    runs_from_sorted(entries)
}

/// Returns true if [`abbreviate`] would change the string.
pub fn needs_abbreviation(text: &[u8]) -> bool {
    text.len() > MAX_STRING_BYTES
}

/// Returns a string as it is stored in a profile. A long string becomes its prefix, an ellipsis, and a hash that
/// distinguishes it from other strings with that prefix.
pub fn abbreviate(text: &[u8]) -> Vec<u8> {
    if !needs_abbreviation(text) {
        return text.to_vec();
    }
    // Cut at a UTF-8 character boundary, that is, not before a continuation byte (`10xxxxxx`).
    let end = (0..=ABBREVIATED_PREFIX_BYTES).rev().find(|end| text[*end] & 0xc0 != 0x80).unwrap_or(ABBREVIATED_PREFIX_BYTES);
    [&text[..end], "…".as_bytes(), format!("{:016x}", xxh3_64(text)).as_bytes()].concat()
}

/// Returns whether a string has a letter or digit, apart from the hash that ends an abbreviated string.
fn contains_word(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    let abbreviation = text.rsplit_once('…').filter(|(_, hash)| hash.len() == 16);
    abbreviation.map_or(&*text, |(prefix, _)| prefix).contains(char::is_alphanumeric)
}

/// Builds the final profile of a column from its merged partial, with at most `max_top` frequent values and a histogram
/// with `edges` edges.
pub(super) fn build_column_profile(
    name: &str,
    partial: ColumnProfilePartial,
    moments: Option<&NumericMoments>,
    max_top: usize,
    edges: Option<u64>,
) -> ColumnProfile {
    match partial {
        ColumnProfilePartial::Strings { rows, nulls, values } => {
            let counts = ValueCounts::select(values, rows - nulls);
            let histogram = edges.map(|edges| ColumnDistribution::from_strings(&counts.runs, edges));
            // In a script without spaces, a character is about a word.
            let starts_word = |byte: &&u8| matches!(**byte, b' ' | 0xe0..=0xe9);
            let words: usize = counts.runs.iter().map(|(text, _)| 1 + text.trim_ascii().iter().filter(starts_word).count()).sum();
            let lacks_words = !counts.runs.is_empty() && !counts.runs.iter().any(|(text, _)| contains_word(text));
            ColumnProfile {
                histogram,
                lacks_words,
                mean_words: (!counts.runs.is_empty()).then(|| words as f64 / counts.runs.len() as f64),
                ..counts.profile(name, [rows, nulls], max_top, |text| ProfileValue::Text(VocabularyValue(text)), None)
            }
        }
        ColumnProfilePartial::Numbers { zeros, values } => {
            let column_moments = ColumnMoments::new(name, moments.unwrap_or(&NumericMoments::from_values(&[])));
            let counts = ValueCounts::select(values, column_moments.rows - column_moments.missing - column_moments.infinite);
            let summary = NumberCounts::new(&counts.runs);
            let numbers = NumberProfile {
                zeros,
                min: column_moments.min,
                max: column_moments.max,
                mean: column_moments.mean,
                variance: column_moments.variance,
                ..summary.profile(column_moments.infinite)
            };
            let column = counts.profile(
                name,
                [column_moments.rows, column_moments.missing],
                max_top,
                |key| ProfileValue::Number(from_sort_key(key)),
                Some(numbers),
            );
            ColumnProfile { histogram: summary.histogram(edges), ..column }
        }
    }
}

/// The value counts that a profile is computed from: those of all rows or those of the sample.
struct ValueCounts<V> {
    runs: SortedRuns<V, u64>,
    distinct: u64,
    exact: bool,
}

impl<V: DistinctKey> ValueCounts<V> {
    /// Uses the counts of all rows if there are few distinct values, and otherwise those of the sample. A sample that
    /// contains all `rows` is exact too.
    fn select(values: ColumnValues<V>, rows: u64) -> Self {
        match values.distinct {
            DistinctValues::Exact(runs) => Self { distinct: runs.len() as u64, runs, exact: true },
            DistinctValues::Approximate(_) if total_count(&values.sample_counts) == rows => {
                Self { distinct: values.sample_counts.len() as u64, runs: values.sample_counts, exact: true }
            }
            DistinctValues::Approximate(sketch) => Self { distinct: sketch.estimate(), runs: values.sample_counts, exact: false },
        }
    }

    /// Builds the column profile, without a histogram. `value` converts a counted key to its reported form.
    fn profile(
        self,
        name: &str,
        [rows, missing]: [u64; 2],
        max_top: usize,
        value: impl Fn(V) -> ProfileValue,
        numbers: Option<NumberProfile>,
    ) -> ColumnProfile {
        let (distinct, exact, sampled) = (self.distinct, self.exact, total_count(&self.runs));
        let top = most_frequent_values(self.runs, max_top, value);
        let (name, data_type) = (name.to_owned(), String::new());
        ColumnProfile {
            name,
            data_type,
            rows,
            missing,
            distinct,
            exact,
            sampled,
            top,
            lacks_words: false,
            mean_words: None,
            numbers,
            histogram: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_strings_are_cut_at_char_boundaries_and_stay_distinct() {
        let long = |end: &str| format!("{}{end}", "ü".repeat(40));
        let short = |text: &str| String::from_utf8(abbreviate(text.as_bytes())).expect("valid UTF-8");
        assert_eq!(short("Zürich"), "Zürich");
        let (a, b) = (short(&long("a")), short(&long("b")));
        assert!(a.starts_with(&"ü".repeat(22)) && a.len() <= MAX_STRING_BYTES && a != b, "{a} {b}");
    }

    #[test]
    fn unsorted_fast_path_gives_the_same_sketch() {
        let codes: Vec<u32> = (0..1_000).collect();
        for distinct_count in [3_usize, 256, 257, 1_000] {
            let text = |i: usize| format!("{}{i}", "x".repeat(i % 90)).into_bytes().into_boxed_slice();
            let strings: Vec<Box<[u8]>> = (0..1_000_usize).map(|i| text(i % distinct_count)).collect();
            let ColumnProfilePartial::Strings { values, .. } =
                ColumnProfilePartial::from_strings(&codes, &strings, 0..1_000, &[])
            else {
                panic!("expected a string column")
            };
            assert_eq!(values.distinct, DistinctValues::from_runs(to_sorted_runs(&count_strings(codes.iter(), &strings))));
        }
    }

    #[test]
    fn narrow_columns_have_the_partials_and_moments_of_their_floats() {
        let patterns: [fn(u16) -> f32; 5] = [
            |row| f32::from(row.is_multiple_of(47)),
            |row| f32::from(row * 7 % 256) - 100.0,
            |row| if row.is_multiple_of(3) { f32::NAN } else { f32::from(row % 29) + 2_000.0 },
            |row| if row < 990 { f32::NAN } else { -1.0 },
            |_| 0.0,
        ];
        for (pattern, rows) in patterns.iter().flat_map(|pattern| [0..1_000, 37..901].map(|rows| (pattern, rows))) {
            let values: Vec<f32> = (0..1_000).map(pattern).collect();
            let sampled_rows: Vec<usize> = rows.clone().step_by(11).collect();
            let narrow = F32Column::narrow(values.clone());
            assert!(matches!(narrow, F32Column::Narrow(_)));
            let [found, expected] = [narrow, values.into()].map(EncodedColumn::F32).map(|column| {
                let moments = NumericMoments::from_column(SimdLevel::detect(), &column, rows.clone());
                format!("{moments:?} {:?}", ColumnProfilePartial::from_column(&column, rows.clone(), &sampled_rows))
            });
            assert_eq!(found, expected);
        }
    }
}
