//! Per-column profile state: the distinct values of a column's training rows, and the values of the sampled rows.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::distinct::{Distinct, Valued, of_numbers};
use super::summary::{Summary, frequent, runs_of, total};
use super::{ColumnProfile, NumberProfile, Runs, Value};
use crate::algorithm::Merge;
use crate::drift::Spread;
use crate::kernels::Number;
use crate::kernels::level::{Kernel, Level, Vector};
use crate::shard::Column;
use crate::statistics::moments::{ColumnMoments, Moments};
use crate::statistics::order::value;
use crate::statistics::vocabulary::VocabularyValue;
use crate::statistics::{merge_runs, runs_of_sorted};

/// The maximum length in bytes of a string that is stored in full.
const LONGEST: usize = 64;
/// The number of leading bytes that are retained of a longer string.
const BEGINNING: usize = 44;

/// The partial profile of one column.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Part {
    /// A numeric column. Its missing and infinite counts come from its moments.
    Numbers { zeros: u64, values: Values<u64> },
    /// A string column.
    Texts { rows: u64, nulls: u64, values: Values<Vec<u8>> },
}

/// The distinct values of all rows, and the value counts of the sampled rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Values<V> {
    distinct: Distinct<V>,
    drawn: Runs<V, u64>,
}

impl<V: Valued> Merge for Values<V> {
    fn merge(&mut self, right: Self) {
        self.distinct.merge(right.distinct);
        merge_runs(&mut self.drawn, right.drawn);
    }
}

impl Merge for Part {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Part::Numbers { zeros, values }, Part::Numbers { zeros: more, values: right }) => {
                *zeros += more;
                values.merge(right);
            }
            (Part::Texts { rows, nulls, values }, Part::Texts { rows: more, nulls: missing, values: right }) => {
                *rows += more;
                *nulls += missing;
                values.merge(right);
            }
            // Unreachable in practice: a column has the same type in every shard.
            _ => {}
        }
    }
}

/// A SIMD kernel that counts zeros.
struct Zeros<'a, T>(&'a [T]);

impl<T: Number> Kernel for Zeros<'_, T> {
    type Output = u64;

    #[inline(always)]
    fn run<V: Vector>(self) -> u64 {
        crate::kernels::survey::count(self.0, |value| value == 0.0)
    }
}

impl Part {
    /// Summarizes the given rows of a column, of which `sampled` lists the sampled ones. Returns `None` if the column
    /// is neither numeric nor a string column.
    pub(super) fn of(column: &Column, rows: Range<usize>, drawn: &[usize]) -> Option<Self> {
        match column {
            Column::F32(values) => Some(Self::numbers(values, rows, drawn)),
            Column::F64(values) => Some(Self::numbers(values, rows, drawn)),
            Column::Bytes { codes, values } => Some(Self::texts(codes, values, rows, drawn)),
            Column::Code(_) | Column::Sparse { .. } | Column::Packed { .. } => None,
        }
    }

    fn numbers<T: Number>(values: &[T], rows: Range<usize>, drawn: &[usize]) -> Self {
        let picked = drawn.iter().map(|row| values[*row].number());
        let all = &values[rows];
        let zeros = Level::detect().run(Zeros(all));
        Part::Numbers { zeros, values: Values { distinct: of_numbers(all), drawn: runs_of(picked) } }
    }

    fn texts(codes: &[u32], texts: &[Box<[u8]>], rows: Range<usize>, drawn: &[usize]) -> Self {
        let all = counted(codes[rows.clone()].iter(), texts);
        let nulls = rows.len() as u64 - all.iter().map(|(_, count)| count).sum::<u64>();
        // With many distinct strings, build the sketch from their hashes without copying or sorting them.
        let bits = all.iter().map(|&(text, _)| if is_long(text) { shortened(text).bits() } else { xxh3_64(text) });
        let distinct = Distinct::of_many(bits).unwrap_or_else(|| Distinct::of_runs(sorted(&all)));
        let drawn = sorted(&counted(drawn.iter().map(|row| &codes[*row]), texts));
        Part::Texts { rows: rows.len() as u64, nulls, values: Values { distinct, drawn } }
    }
}

/// Returns each string that occurs, with its count. Nulls are skipped.
fn counted<'a>(codes: impl Iterator<Item = &'a u32>, texts: &'a [Box<[u8]>]) -> Vec<(&'a [u8], u64)> {
    let mut counts = vec![0_u64; texts.len()];
    for code in codes {
        if let Some(count) = counts.get_mut(*code as usize) {
            *count += 1;
        }
    }
    texts.iter().map(|text| &text[..]).zip(counts).filter(|(_, count)| *count > 0).collect()
}

/// Abbreviates and sorts counted strings, which is the form in which they are stored.
fn sorted(counted: &[(&[u8], u64)]) -> Runs<Vec<u8>, u64> {
    let mut seen: Vec<(Vec<u8>, u64)> = counted.iter().map(|&(text, count)| (shortened(text), count)).collect();
    seen.sort_unstable();
    runs_of_sorted(seen)
}

/// Returns true if [`abbreviate`] would change the string.
pub fn is_long(text: &[u8]) -> bool {
    text.len() > LONGEST
}

/// Returns a string as it is stored in a profile. A long string becomes its prefix, an ellipsis, and a hash that
/// distinguishes it from other strings with that prefix.
pub fn shortened(text: &[u8]) -> Vec<u8> {
    if !is_long(text) {
        return text.to_vec();
    }
    // Cut at a UTF-8 character boundary.
    let end = (0..=BEGINNING).rev().find(|end| text[*end] & 0xc0 != 0x80).unwrap_or(BEGINNING);
    [&text[..end], "…".as_bytes(), format!("{:016x}", xxh3_64(text)).as_bytes()].concat()
}

/// Builds the final profile of a column from its merged partial, with at most `max_top` frequent values and a histogram
/// with `edges` edges.
pub(super) fn described(name: &str, part: Part, moments: Option<&Moments>, most: usize, edges: Option<u64>) -> ColumnProfile {
    match part {
        Part::Texts { rows, nulls, values } => {
            let known = Known::of(values, rows - nulls);
            let spread = edges.map(|edges| Spread::of_texts(&known.runs, edges));
            ColumnProfile { spread, ..known.profile(name, [rows, nulls], most, |text| Value::Text(VocabularyValue(text)), None) }
        }
        Part::Numbers { zeros, values } => {
            let all = ColumnMoments::new(name, moments.unwrap_or(&Moments::of(&[])));
            let known = Known::of(values, all.rows - all.missing - all.infinite);
            let summary = Summary::new(&known.runs);
            let numbers = NumberProfile {
                zeros,
                min: all.min,
                max: all.max,
                mean: all.mean,
                variance: all.variance,
                ..summary.profile(all.infinite)
            };
            let column = known.profile(name, [all.rows, all.missing], most, |key| Value::Number(value(key)), Some(numbers));
            ColumnProfile { spread: summary.spread(edges), ..column }
        }
    }
}

/// The value counts that a profile is computed from: those of all rows or those of the sample.
struct Known<V> {
    runs: Runs<V, u64>,
    distinct: u64,
    exact: bool,
}

impl<V: Valued> Known<V> {
    /// Uses the counts of all rows if there are few distinct values, and otherwise those of the sample. A sample that
    /// contains all `rows` is exact too.
    fn of(values: Values<V>, rows: u64) -> Self {
        match values.distinct {
            Distinct::Few(runs) => Self { distinct: runs.len() as u64, runs, exact: true },
            Distinct::Many(_) if total(&values.drawn) == rows => {
                Self { distinct: values.drawn.len() as u64, runs: values.drawn, exact: true }
            }
            Distinct::Many(sketch) => Self { distinct: sketch.estimate(), runs: values.drawn, exact: false },
        }
    }

    fn profile(
        self,
        name: &str,
        [rows, missing]: [u64; 2],
        most: usize,
        value: impl Fn(V) -> Value,
        numbers: Option<NumberProfile>,
    ) -> ColumnProfile {
        let (distinct, exact, sampled) = (self.distinct, self.exact, total(&self.runs));
        let top = frequent(self.runs, most, value);
        let (name, data_type) = (name.to_owned(), String::new());
        ColumnProfile { name, data_type, rows, missing, distinct, exact, sampled, top, numbers, spread: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_letters_and_stay_apart() {
        let long = |end: &str| format!("{}{end}", "ü".repeat(40));
        let short = |text: &str| String::from_utf8(shortened(text.as_bytes())).expect("valid UTF-8");
        assert_eq!(short("Zürich"), "Zürich");
        let (a, b) = (short(&long("a")), short(&long("b")));
        assert!(a.starts_with(&"ü".repeat(22)) && a.len() <= LONGEST && a != b, "{a} {b}");
    }

    #[test]
    fn texts_that_are_not_sorted_give_the_same_sketch() {
        let codes: Vec<u32> = (0..1_000).collect();
        for different in [3_usize, 256, 257, 1_000] {
            let text = |i: usize| format!("{}{i}", "x".repeat(i % 90)).into_bytes().into_boxed_slice();
            let texts: Vec<Box<[u8]>> = (0..1_000_usize).map(|i| text(i % different)).collect();
            let Part::Texts { values, .. } = Part::texts(&codes, &texts, 0..1_000, &[]) else { panic!("expected a string column") };
            assert_eq!(values.distinct, Distinct::of_runs(sorted(&counted(codes.iter(), &texts))));
        }
    }
}
