//! A small table of edge cases, and an empty table with the same schema.
//!
//! It has nulls in every column except the key, positive and negative zero, strings with `LIKE` wildcards, microsecond
//! timestamps, dates and decimals.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Decimal128Array, Float64Array, Int64Array, RecordBatch, RecordBatchIterator,
    StringArray, TimestampMicrosecondArray,
};

use super::tables::write_file;
use crate::TestRowGenerator;

/// The number of rows in `readings`.
pub const ROWS: usize = 3000;

/// The first day, 2024-01-30, in days since 1970. It is chosen so that the rows cross the end of a month.
const FIRST_DAY: i32 = 19_752;

/// Writes the tables `readings` (three files) and `nothing` (one empty file) under a directory.
pub fn write(folder: &Path) {
    let mut source = ReadingsGenerator { rows: TestRowGenerator::new(5), next_id: 0 };
    for (part, rows) in [ROWS / 2, 1, ROWS - ROWS / 2 - 1].into_iter().enumerate() {
        write_part(&folder.join("readings"), part, source.batch(rows));
    }
    write_part(&folder.join("nothing"), 0, source.batch(0));
}

fn write_part(folder: &Path, part: usize, batch: RecordBatch) {
    std::fs::create_dir_all(folder).unwrap();
    let schema = batch.schema();
    let rows = RecordBatchIterator::new([Ok(batch)], schema);
    write_file(&folder.join(format!("part-{part}.parquet")), Box::new(rows), 400);
}

struct ReadingsGenerator {
    rows: TestRowGenerator,
    next_id: i64,
}

impl ReadingsGenerator {
    fn uniform(&mut self) -> f64 {
        self.rows.uniform()
    }

    /// Returns the value, or null with a probability of 10%.
    fn nullable<T>(&mut self, value: T) -> Option<T> {
        (self.uniform() >= 0.1).then_some(value)
    }

    /// Returns a random integer in `0..limit`.
    fn below(&mut self, limit: usize) -> usize {
        (self.uniform() * limit as f64) as usize
    }

    /// Generates the next rows, with the columns `id, room, x, n, at, day, flag, price, note`.
    fn batch(&mut self, count: usize) -> RecordBatch {
        let mut columns = ColumnBuffers::default();
        for _ in 0..count {
            self.append_row(&mut columns);
        }
        columns.into_batch()
    }

    fn append_row(&mut self, columns: &mut ColumnBuffers) {
        let id = self.next_id;
        self.next_id += 1;
        columns.id.push(id);
        let room = ["attic", "cellar", "hall", "kitchen", "kitchen_2", "store 50%"][self.below(6)];
        columns.room.push(self.nullable(room));
        let x = match self.below(40) {
            0 => 0.0,
            1 => -0.0,
            _ => 1.0 + 99.0 * self.uniform(),
        };
        columns.x.push(self.nullable(x));
        let n = self.below(50) as i64 - 10;
        columns.n.push(self.nullable(n));
        let at = i64::from(FIRST_DAY) * 86_400_000_000 + id * 61_000_001;
        columns.at.push(self.nullable(at));
        let day = FIRST_DAY + self.below(400) as i32;
        columns.day.push(self.nullable(day));
        let flag = self.uniform() < 0.5;
        columns.flag.push(self.nullable(flag));
        let price = self.below(2_000_000) as i128 - 500_000;
        columns.price.push(self.nullable(price));
        let note = ["", "ok", "50% off", "under_score", "Größe", "a'b", "back\\slash", "line\nbreak"][self.below(8)];
        columns.note.push(self.nullable(note));
    }
}

#[derive(Default)]
struct ColumnBuffers {
    id: Vec<i64>,
    room: Vec<Option<&'static str>>,
    x: Vec<Option<f64>>,
    n: Vec<Option<i64>>,
    at: Vec<Option<i64>>,
    day: Vec<Option<i32>>,
    flag: Vec<Option<bool>>,
    price: Vec<Option<i128>>,
    note: Vec<Option<&'static str>>,
}

impl ColumnBuffers {
    fn into_batch(self) -> RecordBatch {
        let price = Decimal128Array::from(self.price).with_precision_and_scale(12, 3).unwrap();
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("id", Arc::new(Int64Array::from(self.id))),
            ("room", Arc::new(StringArray::from(self.room))),
            ("x", Arc::new(Float64Array::from(self.x))),
            ("n", Arc::new(Int64Array::from(self.n))),
            ("at", Arc::new(TimestampMicrosecondArray::from(self.at))),
            ("day", Arc::new(Date32Array::from(self.day))),
            ("flag", Arc::new(BooleanArray::from(self.flag))),
            ("price", Arc::new(price)),
            ("note", Arc::new(StringArray::from(self.note))),
        ];
        let nullable = columns.into_iter().map(|(name, array)| (name, array, name != "id"));
        RecordBatch::try_from_iter_with_nullable(nullable).unwrap()
    }
}
