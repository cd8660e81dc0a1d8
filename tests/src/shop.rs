//! Synthetic datasets for testing the prepare phase.
//!
//! [`ShopDataset`] has the Parquet tables `customers`, `orders` and `events`, and a job with joins, aggregates and
//! window functions. The amounts vary so much in magnitude that an inexact sum depends on the order of addition.
//! [`LargeJoinDataset`] is for joins that exceed memory.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, Date32Array, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};

use crate::{TestRowGenerator, write_table};

/// The table sizes of the shop dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShopDataset {
    /// The number of rows in `customers`.
    pub customers: usize,
    /// The number of rows in `orders`.
    pub orders: usize,
    /// The number of rows in `events`, which is also the number of prepared rows.
    pub events: usize,
}

impl Default for ShopDataset {
    fn default() -> Self {
        Self { customers: 300, orders: 4000, events: 6000 }
    }
}

/// 2024-01-01 in microseconds since 1970.
const START_US: i64 = 19_723 * 86_400_000_000;
/// The time between consecutive rows of `orders` and `events`, in microseconds.
const STEP_US: i64 = 97_000_003;

impl ShopDataset {
    /// Writes the three tables under a directory, each as several files with uneven row groups.
    pub fn write(&self, folder: &Path) {
        let mut rows = TestRowGenerator::new(17);
        write_in_three_files(folder, "customers", &generate_customers(&mut rows, self.customers));
        write_in_three_files(folder, "orders", &generate_orders(&mut rows, self.orders, self.customers));
        write_in_three_files(folder, "events", &generate_events(&mut rows, self.events, self.customers));
    }

    /// Returns the job file for the three tables in `data/`. The job prepares one row per event.
    pub fn job(&self, name: &str) -> String {
        let rows = self.events;
        let prepare = PREPARE.lines().map(|line| format!("  {line}\n")).collect::<String>();
        format!(
            "version: 1
name: {name}
seed: 3
shard_rows: 64
tables: {{customers: data/customers/, orders: data/orders/, events: data/events/}}
prepare: |
{prepare}columns: {{target: label, key: event_id, ignore: customer_id}}
checks:
  - {{unique: [event_id]}}
  - {{row_count: {{min: {rows}, max: {rows}}}}}
split: {{by: random, test: 0.2}}
features:
  - impute: {{columns: [credit, previous, spent, mean_amount, spread, slope], strategy: median}}
  - standardize: \"*\"
  - one_hot: [kind, city]
train: {{algorithm: logistic_regression, solver: lbfgs, l2: 0.001, tolerance: 0, max_iterations: 12}}
publish: {{model: {name}}}
"
        )
    }
}

/// The `prepare` query. It has three kinds of join, floating-point aggregates, window aggregates over different frames,
/// and a subquery.
const PREPARE: &str = "\
WITH spent AS (
  SELECT
    customer_id,
    sum(amount) AS spent,
    avg(amount) AS mean_amount,
    stddev(amount) AS spread,
    regr_slope(amount, items) AS slope,
    count(DISTINCT items) AS kinds
  FROM orders
  GROUP BY customer_id
),
trail AS (
  SELECT
    event_id,
    customer_id,
    kind,
    label,
    sum(charge) OVER (PARTITION BY customer_id ORDER BY at, event_id ROWS BETWEEN 9 PRECEDING AND CURRENT ROW) AS recent,
    avg(charge) OVER (PARTITION BY customer_id) AS usual,
    lag(charge) OVER (PARTITION BY customer_id ORDER BY at, event_id) AS previous,
    CAST(row_number() OVER (PARTITION BY customer_id, kind ORDER BY at) AS DOUBLE) AS place
  FROM events
),
around AS (
  SELECT a.event_id, sum(b.charge) AS around, count(*) AS near
  FROM events AS a
  JOIN events AS b ON a.customer_id = b.customer_id AND b.at BETWEEN a.at - INTERVAL '2' DAY AND a.at
  GROUP BY a.event_id
)
SELECT
  t.event_id, t.customer_id, t.kind, t.label, t.recent, t.usual, t.previous, t.place,
  a.around, a.near, c.city, c.credit, s.spent, s.mean_amount, s.spread, s.slope, coalesce(s.kinds, 0) AS kinds,
  CASE WHEN large.customer_id IS NULL THEN 0.0 ELSE 1.0 END AS big
FROM trail AS t
JOIN around AS a ON a.event_id = t.event_id
JOIN customers AS c ON c.customer_id = t.customer_id
LEFT JOIN spent AS s ON s.customer_id = t.customer_id
LEFT JOIN (SELECT DISTINCT customer_id FROM orders WHERE items > 8) AS large ON large.customer_id = t.customer_id
";

/// Writes a table as three files.
fn write_in_three_files(folder: &Path, table: &str, batch: &RecordBatch) {
    let folder = folder.join(table);
    let (all, third) = (batch.num_rows(), batch.num_rows() / 3);
    let groups = [(all / 20).max(50), 1, (all / 7).max(50), 0];
    for (file, (from, rows)) in [(0, third), (third, 1), (third + 1, all - third - 1)].into_iter().enumerate() {
        write_table(&folder.join(format!("part-{file}.parquet")), &batch.slice(from, rows), &groups);
    }
}

/// Returns a random amount. Most are small, but one in ten is so large that adding a small one loses precision.
fn random_amount(rows: &mut TestRowGenerator) -> f64 {
    let (size, part) = (rows.uniform(), 1.0 + rows.uniform());
    let sign = if rows.uniform() < 0.5 { -1.0 } else { 1.0 };
    match size {
        size if size < 0.05 => sign * part * f64::from(2u32.pow(30)) * f64::from(2u32.pow(20)),
        size if size < 0.1 => sign * part * f64::from(2u32.pow(30)),
        size => part * (1.0 + 60.0 * size),
    }
}

fn generate_customers(rows: &mut TestRowGenerator, count: usize) -> RecordBatch {
    let city = |rows: &mut TestRowGenerator| ["bern", "köln", "lima", "oslo"].get((rows.uniform() * 5.0) as usize).copied();
    let cities: Vec<Option<&str>> = (0..count).map(|_| city(rows)).collect();
    let credit: Vec<Option<f64>> = (0..count).map(|_| (rows.uniform() > 0.1).then(|| 100.0 * rows.uniform())).collect();
    let joined: Vec<i32> = (0..count).map(|_| 18_000 + (1500.0 * rows.uniform()) as i32).collect();
    let cities: Vec<&str> = cities.into_iter().map(|city| city.unwrap_or("elsewhere")).collect();
    build_batch(vec![
        ("customer_id", Arc::new(Int64Array::from_iter_values(0..count as i64))),
        ("city", Arc::new(StringArray::from(cities))),
        ("credit", Arc::new(Float64Array::from(credit))),
        ("joined", Arc::new(Date32Array::from(joined))),
    ])
}

/// Returns a random customer ID below `customers`. Orders use only the first 90% of the IDs, so some customers have
/// none.
fn random_customer_id(rows: &mut TestRowGenerator, customers: usize) -> i64 {
    (rows.uniform() * customers as f64) as i64
}

fn generate_timestamps(count: usize) -> ArrayRef {
    let at = (0..count as i64).map(|row| START_US + row * STEP_US);
    Arc::new(TimestampMicrosecondArray::from_iter_values(at))
}

fn generate_orders(rows: &mut TestRowGenerator, count: usize, customers: usize) -> RecordBatch {
    let owners: Vec<i64> = (0..count).map(|_| random_customer_id(rows, customers * 9 / 10)).collect();
    let amounts: Vec<f64> = (0..count).map(|_| random_amount(rows)).collect();
    let items: Vec<i64> = (0..count).map(|_| 1 + (9.2 * rows.uniform()) as i64).collect();
    build_batch(vec![
        ("order_id", Arc::new(Int64Array::from_iter_values(0..count as i64))),
        ("customer_id", Arc::new(Int64Array::from(owners))),
        ("at", generate_timestamps(count)),
        ("amount", Arc::new(Float64Array::from(amounts))),
        ("items", Arc::new(Int64Array::from(items))),
    ])
}

fn generate_events(rows: &mut TestRowGenerator, count: usize, customers: usize) -> RecordBatch {
    let owners: Vec<i64> = (0..count).map(|_| random_customer_id(rows, customers)).collect();
    let charges: Vec<f64> = (0..count).map(|_| random_amount(rows)).collect();
    let kinds: Vec<usize> = (0..count).map(|_| (rows.uniform() * 4.0) as usize).collect();
    let label = |kind: &usize| i64::from(*kind as f64 + 3.0 * rows.uniform() > 3.0);
    let labels: Vec<i64> = kinds.iter().map(label).collect();
    let kinds: Vec<&str> = kinds.into_iter().map(|kind| ["call", "chat", "mail", "visit"][kind]).collect();
    build_batch(vec![
        ("event_id", Arc::new(Int64Array::from_iter_values(0..count as i64))),
        ("customer_id", Arc::new(Int64Array::from(owners))),
        ("at", generate_timestamps(count)),
        ("charge", Arc::new(Float64Array::from(charges))),
        ("kind", Arc::new(StringArray::from(kinds))),
        ("label", Arc::new(Int64Array::from(labels))),
    ])
}

fn build_batch(columns: Vec<(&str, ArrayRef)>) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, array)| (name, array, true))).unwrap()
}

/// Two tables of long, incompressible strings, and a join that needs the strings of both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LargeJoinDataset {
    /// The number of rows in each table.
    pub rows: usize,
}

/// The length of each string.
const STRING_BYTES: usize = 512;

impl LargeJoinDataset {
    /// Sizes the tables so that together they hold about `bytes` of string data.
    pub fn with_total_bytes(bytes: u64) -> Self {
        Self { rows: (bytes / 2 / STRING_BYTES as u64) as usize }
    }

    /// Returns the total size of the strings in both tables.
    pub fn bytes(&self) -> u64 {
        (self.rows * 2 * STRING_BYTES) as u64
    }

    /// Writes the tables `lefts` and `rights`. The keys ascend in the first and descend in the second.
    pub fn write(&self, folder: &Path) {
        let mut rows = TestRowGenerator::new(23);
        for table in ["lefts", "rights"] {
            for part in 0..4 {
                let (from, to) = (self.rows * part / 4, self.rows * (part + 1) / 4);
                let keys = (from..to).map(|row| if table == "lefts" { row } else { self.rows - 1 - row } as i64);
                let texts = (from..to).map(|_| random_string(&mut rows));
                let columns = build_batch(vec![
                    ("id", Arc::new(Int64Array::from_iter_values(keys))),
                    ("text", Arc::new(StringArray::from_iter_values(texts))),
                ]);
                let path = folder.join(table).join(format!("part-{part}.parquet"));
                write_table(&path, &columns, &[8192; 64]);
            }
        }
    }

    /// Returns the job file that joins the tables. The job prepares one row per key.
    ///
    /// The strings are computed, so the planner does not know their size, and the join must spill.
    pub fn job(&self) -> String {
        let rows = self.rows;
        format!(
            "version: 1
name: payloads
tables: {{lefts: data/lefts/, rights: data/rights/}}
prepare: |
  SELECT l.id, CASE WHEN l.text < r.text THEN 1 ELSE 0 END AS less, substring(r.text FROM 1 FOR 4) AS head
  FROM (SELECT id, upper(text) AS text FROM lefts) AS l JOIN (SELECT id, upper(text) AS text FROM rights) AS r ON l.id = r.id
columns: {{key: id}}
checks:
  - {{unique: [id]}}
  - {{row_count: {{min: {rows}, max: {rows}}}}}
"
        )
    }
}

/// Returns a random ASCII string with 6 bits of entropy per character.
fn random_string(rows: &mut TestRowGenerator) -> String {
    let mut bytes = Vec::with_capacity(STRING_BYTES);
    while bytes.len() < STRING_BYTES {
        let number = rows.uniform().to_bits();
        bytes.extend((0..8).map(|place| b'0' + ((number >> (4 + 6 * place)) & 0x3f) as u8));
    }
    String::from_utf8(bytes).unwrap()
}
