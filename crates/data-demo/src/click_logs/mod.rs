//! Click-through prediction dataset (`click-logs`), with the layout of public ad click logs.
//!
//! Each impression has 13 heavy-tailed counts with missing values (`i1` to `i13`), 26 hashed categorical features with
//! three to millions of values (`c1` to `c26`), and a click label. Every category value has its own random effect on
//! the label, so most of the signal is in rare values.
//!
//! Every value is a function of (seed, row index).

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, SchemaRef};
use sheaf_numeric::math;

use super::TableGenerator;
use super::arrays::{self, booleans, ints_or_null, longs};
use super::sampling::{RandomStreams, normal, zipf};

/// Table names.
pub const TABLES: &[&str] = &["impressions"];

/// Returns the table generator for `rows` impressions.
pub fn tables(rows: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    vec![Box::new(ImpressionTableGenerator { rows, sampler: ImpressionSampler::new(seed) })]
}

/// A log-normal count column: `exp(log_mean + log_std * z)`, where `z` is standard normal.
struct CountColumn {
    name: &'static str,
    log_mean: f64,
    log_std: f64,
    /// Coefficient of `z` in the log-odds of a click.
    coefficient: f64,
    /// Fraction of missing values.
    missing: f64,
}

/// A categorical column with hashed values.
struct CategoricalColumn {
    name: &'static str,
    /// Number of distinct values. Low ranks are the most frequent.
    cardinality: u64,
    /// Standard deviation of a value's effect on the log-odds of a click.
    effect_std: f64,
    /// Fraction of missing values.
    missing: f64,
}

const fn count(name: &'static str, log_mean: f64, log_std: f64, coefficient: f64, missing: f64) -> CountColumn {
    CountColumn { name, log_mean, log_std, coefficient, missing }
}

const fn category(name: &'static str, cardinality: u64, effect_std: f64, missing: f64) -> CategoricalColumn {
    CategoricalColumn { name, cardinality, effect_std, missing }
}

/// The count columns, each given as (name, log mean, log standard deviation, coefficient, missing fraction).
const COUNTS: [CountColumn; 13] = [
    count("i1", 0.4, 1.2, 0.28, 0.42),
    count("i2", 1.9, 2.0, 0.10, 0.0),
    count("i3", 2.1, 1.4, -0.06, 0.2),
    count("i4", 1.6, 1.0, 0.04, 0.2),
    count("i5", 7.0, 2.2, -0.22, 0.03),
    count("i6", 3.6, 1.5, -0.30, 0.2),
    count("i7", 1.2, 1.5, 0.24, 0.04),
    count("i8", 2.0, 1.2, 0.05, 0.0),
    count("i9", 3.9, 1.4, 0.0, 0.04),
    count("i10", -0.6, 0.7, 0.12, 0.42),
    count("i11", 0.5, 1.0, 0.20, 0.04),
    count("i12", -0.9, 1.3, 0.0, 0.75),
    count("i13", 1.7, 1.1, -0.08, 0.2),
];

/// The categorical columns, each given as (name, cardinality, effect standard deviation, missing fraction).
const CATEGORIES: [CategoricalColumn; 26] = [
    category("c1", 1_400, 0.20, 0.0),
    category("c2", 550, 0.30, 0.0),
    category("c3", 2_000_000, 0.45, 0.03),
    category("c4", 900_000, 0.40, 0.03),
    category("c5", 300, 0.10, 0.0),
    category("c6", 20, 0.15, 0.12),
    category("c7", 12_000, 0.35, 0.0),
    category("c8", 600, 0.10, 0.0),
    category("c9", 3, 0.25, 0.0),
    category("c10", 60_000, 0.35, 0.0),
    category("c11", 5_000, 0.30, 0.0),
    category("c12", 1_500_000, 0.35, 0.03),
    category("c13", 3_000, 0.25, 0.0),
    category("c14", 26, 0.20, 0.0),
    category("c15", 11_000, 0.30, 0.0),
    category("c16", 1_200_000, 0.40, 0.03),
    category("c17", 10, 0.35, 0.0),
    category("c18", 4_500, 0.30, 0.0),
    category("c19", 2_000, 0.15, 0.44),
    category("c20", 4, 0.10, 0.44),
    category("c21", 1_600_000, 0.35, 0.03),
    category("c22", 16, 0.10, 0.76),
    category("c23", 15, 0.20, 0.0),
    category("c24", 150_000, 0.30, 0.03),
    category("c25", 80, 0.15, 0.44),
    category("c26", 90_000, 0.20, 0.44),
];

/// Intercept of the log-odds of a click.
const INTERCEPT: f64 = -1.35;

/// Returns the factor that scales the effect of the value with this frequency rank. Frequent values have stronger
/// effects, as targeted ads do.
fn effect_scale(rank: u64) -> f64 {
    1.7 / (1.0 + 2.0 * math::ln(1.0 + rank as f64) / math::ln(1e6))
}

/// Generates impressions, with random streams for rows and for the effects of category values.
struct ImpressionSampler {
    rows: RandomStreams<40>,
    values: RandomStreams<26>,
}

/// One impression.
struct Impression {
    clicked: bool,
    counts: [Option<i32>; COUNTS.len()],
    /// The hashed value of each categorical column.
    codes: [Option<u32>; CATEGORIES.len()],
}

impl ImpressionSampler {
    fn new(seed: u64) -> Self {
        Self { rows: RandomStreams::new(seed, "click-logs rows"), values: RandomStreams::new(seed, "click-logs values") }
    }

    /// Generates the impression with the given row index.
    fn impression(&self, row: u64) -> Impression {
        let draws = self.rows.at(row);
        let mut log_odds = INTERCEPT;
        let counts = std::array::from_fn(|i| {
            let (count, (value_draw, missing_draw)) = (&COUNTS[i], draws.pair(i));
            if missing_draw < count.missing {
                return None;
            }
            let z = normal(value_draw);
            log_odds += count.coefficient * z;
            // The cap on the exponent keeps the count within `i32`.
            Some(math::exp((count.log_mean + count.log_std * z).min(20.0)) as i32)
        });
        let codes = std::array::from_fn(|i| {
            let (category, (value_draw, missing_draw)) = (&CATEGORIES[i], draws.pair(COUNTS.len() + i));
            if missing_draw < category.missing {
                return None;
            }
            // Squaring the uniform sample skews the distribution further toward low ranks.
            let rank = zipf(category.cardinality, value_draw * value_draw);
            let (effect, code) = self.values.at(rank).pair(i);
            log_odds += category.effect_std * effect_scale(rank) * normal(effect);
            // Scale the uniform sample by 2^32 to get a 32-bit code.
            Some((code * 4_294_967_296.0) as u32)
        });
        // Streams 0 to 38 belong to the feature columns, and stream 39 decides the label.
        Impression { clicked: draws.uniform(39) < math::sigmoid(log_odds), counts, codes }
    }
}

/// Builds a nullable string array of codes, each formatted as eight hexadecimal digits.
fn hex_code_array(values: impl Iterator<Item = Option<u32>>) -> ArrayRef {
    Arc::new(values.map(|code| code.map(|code| format!("{code:08x}"))).collect::<StringArray>())
}

/// Generator of the `impressions` table. Each index passed to `batch` yields one row.
struct ImpressionTableGenerator {
    rows: u64,
    sampler: ImpressionSampler,
}

impl TableGenerator for ImpressionTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[0]
    }

    fn schema(&self) -> SchemaRef {
        let fixed_columns = [("impression_id", DataType::Int64, false), ("clicked", DataType::Boolean, false)];
        let counts = COUNTS.iter().map(|c| (c.name, DataType::Int32, c.missing > 0.0));
        let categories = CATEGORIES.iter().map(|c| (c.name, DataType::Utf8, c.missing > 0.0));
        arrays::schema(&fixed_columns.into_iter().chain(counts).chain(categories).collect::<Vec<_>>())
    }

    fn units(&self) -> u64 {
        self.rows
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        let rows: Vec<Impression> = units.clone().map(|row| self.sampler.impression(row)).collect();
        let mut columns = vec![longs(units.map(|row| row as i64 + 1)), booleans(rows.iter().map(|row| row.clicked))];
        columns.extend((0..COUNTS.len()).map(|i| ints_or_null(rows.iter().map(|row| row.counts[i]))));
        columns.extend((0..CATEGORIES.len()).map(|i| hex_code_array(rows.iter().map(|row| row.codes[i]))));
        Ok(RecordBatch::try_new(self.schema(), columns)?)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn cardinalities_click_rate_and_null_rate_are_in_range() {
        let sampler = ImpressionSampler::new(5);
        let rows: Vec<Impression> = (0..20_000).map(|row| sampler.impression(row)).collect();
        let clicks = rows.iter().filter(|row| row.clicked).count();
        assert!((4_000..6_500).contains(&clicks), "{clicks} clicks");
        let distinct = |i: usize| rows.iter().filter_map(|row| row.codes[i]).collect::<BTreeSet<u32>>().len();
        assert_eq!((distinct(8), distinct(16)), (3, 10));
        assert!(distinct(2) > 3_000, "{} values of c3", distinct(2));
        let null_count = rows.iter().filter(|row| row.counts[0].is_none()).count();
        assert!((8_000..8_800).contains(&null_count), "{null_count} nulls in i1");
    }
}
