//! The schemas and sizes of the random tables. Each is split into files of random sizes. Some files are empty, and so
//! is one whole table.

use super::sql_types::GeneratedType;
use crate::simulation::rng::SeededRng;

/// A table that statements may read. All tables have the columns `k` and `g`. The other column names end with the
/// table's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RandomTable {
    /// The name of the table and of its directory.
    pub name: &'static str,
    /// The number of rows in each file.
    pub files: Vec<usize>,
}

/// The prefixes and types of the columns whose names end with the table's name.
const SUFFIXED_COLUMNS: [(&str, GeneratedType); 8] = [
    ("id", GeneratedType::Int),
    ("n", GeneratedType::Int),
    ("p", GeneratedType::Decimal),
    ("x", GeneratedType::Float),
    ("s", GeneratedType::Text),
    ("d", GeneratedType::Date),
    ("t", GeneratedType::Time),
    ("b", GeneratedType::Bool),
];

impl RandomTable {
    /// Returns the total number of rows.
    pub fn rows(&self) -> u64 {
        self.files.iter().sum::<usize>() as u64
    }

    /// Returns the names and types of the columns. The first column is unique.
    pub fn columns(&self) -> Vec<(String, GeneratedType)> {
        let suffixed = SUFFIXED_COLUMNS.iter().map(|(column, kind)| (format!("{column}_{}", self.name), *kind));
        suffixed.chain([("k".to_owned(), GeneratedType::Int), ("g".to_owned(), GeneratedType::Text)]).collect()
    }
}

/// Generates the tables for one group of statements. The sizes are assigned to the names at random.
pub fn generate_tables(seed: u64) -> Vec<RandomTable> {
    let mut rng = SeededRng::new(seed, "tables");
    let mut sizes: Vec<u64> = vec![0, 1 + rng.below(3), 6, 12 + rng.below(8), 30, 60 + rng.below(40)];
    ["fir", "ash", "oak", "elm", "yew", "bay"].map(|name| generate_table(&mut rng, name, &mut sizes)).into()
}

fn generate_table(rng: &mut SeededRng, name: &'static str, sizes: &mut Vec<u64>) -> RandomTable {
    let mut rows = sizes.swap_remove(rng.below(sizes.len() as u64) as usize) as usize;
    let mut files = Vec::new();
    for _ in 0..rng.below(3) {
        let file_rows = rng.below(rows as u64 + 1) as usize;
        files.push(file_rows);
        rows -= file_rows;
    }
    files.push(rows);
    if rng.chance(200) {
        files.push(0);
    }
    RandomTable { name, files }
}
