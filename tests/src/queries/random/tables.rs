//! The schemas and sizes of the random tables. Each is split into files of random sizes. Some files are empty, and so
//! is one whole table.

use super::kinds::Kind;
use crate::simulation::rng::Rng;

/// A table that statements may read. All tables have the columns `k` and `g`. The other column names end with the
/// table's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The name of the table and of its directory.
    pub name: &'static str,
    /// The number of rows in each file.
    pub files: Vec<usize>,
}

/// The prefixes and types of the columns whose names end with the table's name.
const OWN: [(&str, Kind); 8] = [
    ("id", Kind::Int),
    ("n", Kind::Int),
    ("p", Kind::Decimal),
    ("x", Kind::Float),
    ("s", Kind::Text),
    ("d", Kind::Date),
    ("t", Kind::Time),
    ("b", Kind::Bool),
];

impl Table {
    /// Returns the total number of rows.
    pub fn rows(&self) -> u64 {
        self.files.iter().sum::<usize>() as u64
    }

    /// Returns the names and types of the columns. The first column is unique.
    pub fn columns(&self) -> Vec<(String, Kind)> {
        let own = OWN.iter().map(|(column, kind)| (format!("{column}_{}", self.name), *kind));
        own.chain([("k".to_owned(), Kind::Int), ("g".to_owned(), Kind::Text)]).collect()
    }
}

/// Generates the tables for one group of statements. The sizes are assigned to the names at random.
pub fn of(seed: u64) -> Vec<Table> {
    let mut rng = Rng::new(seed, "tables");
    let mut sizes: Vec<u64> = vec![0, 1 + rng.below(3), 6, 12 + rng.below(8), 30, 60 + rng.below(40)];
    ["fir", "ash", "oak", "elm", "yew", "bay"].map(|name| table(&mut rng, name, &mut sizes)).into()
}

fn table(rng: &mut Rng, name: &'static str, sizes: &mut Vec<u64>) -> Table {
    let mut rows = sizes.swap_remove(rng.below(sizes.len() as u64) as usize) as usize;
    let mut files = Vec::new();
    for _ in 0..rng.below(3) {
        let some = rng.below(rows as u64 + 1) as usize;
        files.push(some);
        rows -= some;
    }
    files.push(rows);
    if rng.chance(200) {
        files.push(0);
    }
    Table { name, files }
}
