//! Synthetic data generators for demos, tests and benchmarks (`sheaf data generate`).
//!
//! A dataset has one or more related tables. Each table is generated in independent *units*: a single row, or all rows
//! of one entity such as a patient. Every value is a function of the seed, the dataset size and the unit, so the data
//! is identical for any number of threads and files.

mod arrays;
mod card_fraud;
mod churn;
mod click_logs;
mod demand;
mod diabetes_risk;
mod movie_ratings;
mod output_directory;
mod sampling;
mod search_ranking;
mod vehicle_sensors;
mod writer;

use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_numeric::number_format;

/// Target number of rows per file if the number of files is not given.
const ROWS_PER_FILE: u64 = 250_000;
/// Maximum size of a dataset, chosen so that row IDs can be represented exactly as floats.
const MAX_ROWS: u64 = 1_000_000_000_000;
/// Maximum number of files per table.
const MAX_FILES: u32 = 99_999;

/// Description of a dataset that can be generated.
pub struct DemoDataset {
    /// Name on the command line.
    pub name: &'static str,
    /// One-line description for `--help`.
    pub description: &'static str,
    /// Plural noun for what the size counts, such as "patients".
    pub size_noun: &'static str,
    /// Default size, at which the demo runs in seconds.
    pub default_size: u64,
    /// Table names, starting with the main table. A single table is written to the output directory itself; several
    /// tables get one subdirectory each.
    pub tables: &'static [&'static str],
    /// Creates the table generators for a dataset size and seed.
    build: fn(rows: u64, seed: u64) -> Vec<Box<dyn TableGenerator>>,
}

/// All available datasets.
pub const DATASETS: &[DemoDataset] = &[
    DemoDataset {
        name: "card-fraud",
        description: "fraud detection: six months of card transactions with 0.2-0.5% fraud, skewed merchants, heavy tails and nulls",
        size_noun: "transactions",
        default_size: 1_000_000,
        tables: card_fraud::TABLES,
        build: card_fraud::tables,
    },
    DemoDataset {
        name: "churn",
        description: "churn prediction: meal kit subscribers with five event tables; predict who cancels within a month",
        size_noun: "customers",
        default_size: 4_000,
        tables: churn::TABLES,
        build: churn::tables,
    },
    DemoDataset {
        name: "click-logs",
        description: "click-through prediction: ad impressions with 13 count and 26 categorical features of up to millions of values",
        size_noun: "impressions",
        default_size: 500_000,
        tables: click_logs::TABLES,
        build: click_logs::tables,
    },
    DemoDataset {
        name: "demand",
        description: "demand forecasting: two years of daily bakery sales per product, without rows for closed days",
        size_noun: "products",
        default_size: 300,
        tables: demand::TABLES,
        build: demand::tables,
    },
    DemoDataset {
        name: "diabetes-risk",
        description: "risk prediction: patients with visits, lab results, medications and diagnoses; predict diabetes within five years",
        size_noun: "patients",
        default_size: 50_000,
        tables: diabetes_risk::TABLES,
        build: diabetes_risk::tables,
    },
    DemoDataset {
        name: "movie-ratings",
        description: "recommendation: movie ratings of 1 to 5 stars with long-tailed popularity; find each user's next movies",
        size_noun: "users",
        default_size: 10_000,
        tables: movie_ratings::TABLES,
        build: movie_ratings::tables,
    },
    DemoDataset {
        name: "search-ranking",
        description: "learning to rank: results of a shop's search queries, with relevance grades from 0 to 4",
        size_noun: "queries",
        default_size: 5_000,
        tables: search_ranking::TABLES,
        build: search_ranking::tables,
    },
    DemoDataset {
        name: "vehicle-sensors",
        description: "predictive maintenance: van sensor readings every 20 minutes; predict the distance until the drive belt is \
             replaced",
        size_noun: "readings",
        default_size: 500_000,
        tables: vehicle_sensors::TABLES,
        build: vehicle_sensors::tables,
    },
];

/// Options for generating a dataset.
#[derive(Debug, Clone)]
pub struct GenerateOptions {
    /// Name of one of the [`DATASETS`].
    pub name: String,
    /// Size of the dataset, from 1 to 10¹², in the dataset's own unit (transactions, patients, ...).
    pub rows: u64,
    /// Random seed.
    pub seed: u64,
    /// Output directory; created if it does not exist. A table directory that contains unrelated files is rejected.
    pub out: PathBuf,
    /// Number of Parquet files per table, from 1 to 99,999 and at most the number of units. The default is one per
    /// 250,000 rows, and at least four. A CSV table is always one file.
    pub files: Option<u32>,
    /// Number of threads, each of which writes one file at a time; 0 uses all cores.
    pub threads: usize,
}

/// Summary of a generated dataset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerationSummary {
    /// Total number of rows in all tables.
    pub rows: u64,
    /// Total number of files in all tables.
    pub files: u32,
    /// Size of all files in bytes.
    pub bytes: u64,
    /// Statistics to display, in order, as (label, value) pairs.
    pub statistics: Vec<(String, String)>,
}

/// Receives progress updates during generation.
pub trait GenerationProgress: Sync {
    /// Reports the start of a table with `units` units. `noun` is their plural name, such as "patients".
    fn start_table(&self, name: &str, units: u64, noun: &'static str);
    /// Reports that `units` more units were generated. Called from several threads.
    fn advance(&self, units: u64);
}

impl<F: Fn(u64) + Sync> GenerationProgress for F {
    fn start_table(&self, _: &str, _: u64, _: &'static str) {}

    fn advance(&self, units: u64) {
        self(units);
    }
}

/// File format of a generated table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TableLayout {
    /// The requested number of Parquet files.
    Parquet,
    /// One CSV file with a header, like master data exported from another system.
    Csv,
}

impl TableLayout {
    fn extension(self) -> &'static str {
        match self {
            TableLayout::Parquet => "parquet",
            TableLayout::Csv => "csv",
        }
    }
}

/// Generates the rows of one table.
///
/// A unit is the smallest set of rows that is generated together, such as one row or all rows of a patient. Units are
/// independent and can be generated in any order.
trait TableGenerator: Sync {
    /// Returns the table name, which is listed in the dataset's `tables`.
    fn name(&self) -> &'static str;
    /// Returns the schema of every batch.
    fn schema(&self) -> SchemaRef;
    /// Returns the number of units.
    fn units(&self) -> u64;
    /// Returns the plural name of the units.
    fn noun(&self) -> &'static str {
        "rows"
    }
    /// Returns the approximate number of rows per unit; at least 1.
    fn rows_per_unit(&self) -> u64 {
        1
    }
    /// Returns the file format.
    fn layout(&self) -> TableLayout {
        TableLayout::Parquet
    }
    /// Generates the rows of a range of units.
    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch>;
}

/// Looks up a dataset by name.
///
/// # Errors
/// Fails if there is no dataset with that name.
pub fn find_dataset(name: &str) -> anyhow::Result<&'static DemoDataset> {
    let Some(found) = DATASETS.iter().find(|d| d.name == name) else {
        let names: Vec<&str> = DATASETS.iter().map(|d| d.name).collect();
        bail!("unknown dataset `{name}`; available datasets: {}", names.join(", "))
    };
    Ok(found)
}

/// Generates a dataset and writes it to disk.
///
/// # Errors
/// Fails if an option is out of range, if an output directory contains unrelated files, or on an I/O error.
pub fn generate(options: &GenerateOptions, progress: &dyn GenerationProgress) -> anyhow::Result<GenerationSummary> {
    let dataset = find_dataset(&options.name)?;
    ensure!(
        (1..=MAX_ROWS).contains(&options.rows),
        "cannot generate {} {}: the number must be from 1 to {}",
        number_format::count(options.rows),
        dataset.size_noun,
        number_format::count(MAX_ROWS)
    );
    let tables = (dataset.build)(options.rows, options.seed);
    let plans: Vec<writer::TableWritePlan> =
        tables.iter().map(|t| write_plan(options, t.as_ref())).collect::<anyhow::Result<_>>()?;
    // Claim all directories first, so that a conflict is found before any data is written.
    let mut directories = Vec::new();
    for (table, plan) in tables.iter().zip(&plans) {
        let path = table_directory(options, dataset, table.name());
        directories.push(output_directory::OutputDirectory::claim(options, &path, plan.file_names(table.layout()))?);
    }
    let mut written = Vec::new();
    for ((table, plan), directory) in tables.iter().zip(plans).zip(directories) {
        progress.start_table(table.name(), plan.units, table.noun());
        let stats = writer::write(table.as_ref(), &plan, &directory, &|units| progress.advance(units))
            .with_context(|| format!("generate {} of {} in `{}`", table.name(), options.name, options.out.display()))?;
        directory.finish()?;
        written.push(WrittenTable { name: table.name(), schema: table.schema(), files: plan.files, stats });
    }
    Ok(GenerationSummary {
        rows: written.iter().map(|w| w.stats.rows).sum(),
        files: written.iter().map(|w| w.files).sum(),
        bytes: written.iter().map(|w| w.stats.bytes).sum(),
        statistics: summary_statistics(options, &written),
    })
}

/// A table that has been written to disk.
struct WrittenTable {
    name: &'static str,
    schema: SchemaRef,
    files: u32,
    stats: writer::TableWriteStats,
}

/// Returns the output directory of a table.
fn table_directory(options: &GenerateOptions, dataset: &DemoDataset, table: &str) -> PathBuf {
    if dataset.tables.len() == 1 { options.out.clone() } else { options.out.join(table) }
}

/// Decides how many files and threads a table is written with.
fn write_plan(options: &GenerateOptions, table: &dyn TableGenerator) -> anyhow::Result<writer::TableWritePlan> {
    let threads = match options.threads {
        0 => std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
        n => n,
    };
    let units = table.units();
    Ok(writer::TableWritePlan { units, rows_per_unit: table.rows_per_unit(), files: file_count(options, table)?, threads })
}

/// Returns the validated number of files for a table.
fn file_count(options: &GenerateOptions, table: &dyn TableGenerator) -> anyhow::Result<u32> {
    let units = table.units();
    let rows = units.saturating_mul(table.rows_per_unit());
    let default_files = rows.div_ceil(ROWS_PER_FILE).max(4).min(units).min(u64::from(MAX_FILES)) as u32;
    let files = options.files.unwrap_or(default_files);
    ensure!(
        (1..=MAX_FILES).contains(&files) && u64::from(files) <= units,
        "cannot write {} {noun} into {files} files: the number of files must be from 1 to {MAX_FILES}, and at most the \
         number of {noun}",
        number_format::count(units),
        noun = table.noun()
    );
    Ok(if table.layout() == TableLayout::Csv { 1 } else { files })
}

/// Returns the statistics to display: rows, files, size and seed, the rate of true values in each Boolean column, and
/// the null rate of each column that has nulls.
fn summary_statistics(options: &GenerateOptions, written: &[WrittenTable]) -> Vec<(String, String)> {
    let mut statistics = match written {
        [only] => {
            vec![
                ("rows".to_owned(), number_format::count(only.stats.rows)),
                ("files".to_owned(), number_format::count(u64::from(only.files))),
            ]
        }
        several => several.iter().map(WrittenTable::size_summary).collect(),
    };
    statistics.push(("size".to_owned(), number_format::bytes(written.iter().map(|w| w.stats.bytes).sum())));
    statistics.push(("seed".to_owned(), options.seed.to_string()));
    for table in written {
        let prefix = if written.len() == 1 { String::new() } else { format!("{}.", table.name) };
        statistics.extend(table.column_rates(&table.stats.true_counts, &prefix, ""));
        statistics.extend(table.column_rates(&table.stats.null_counts, &prefix, " null"));
    }
    statistics
}

impl WrittenTable {
    /// Returns the table's name and a description of its row and file counts.
    fn size_summary(&self) -> (String, String) {
        let files = number_format::count(u64::from(self.files));
        let noun = if self.files == 1 { "file" } else { "files" };
        (self.name.to_owned(), format!("{} rows in {files} {noun}", number_format::count(self.stats.rows)))
    }

    /// Formats each column's count as a percentage of the rows, labeled `{prefix}{column}{label}`. Columns without a
    /// count are skipped.
    fn column_rates(&self, counts: &[Option<u64>], prefix: &str, label: &str) -> Vec<(String, String)> {
        let percentage = |n: u64| number_format::percent(n as f64 / self.stats.rows.max(1) as f64);
        let named = self.schema.fields().iter().zip(counts);
        named.filter_map(|(field, n)| Some((format!("{prefix}{}{label}", field.name()), percentage((*n)?)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_dataset_generates_its_declared_tables() {
        for dataset in DATASETS {
            let names: Vec<&str> = (dataset.build)(1_000, 1).iter().map(|t| t.name()).collect();
            assert_eq!(names, dataset.tables, "{}", dataset.name);
        }
    }

    #[test]
    fn batches_do_not_depend_on_how_units_are_split() {
        for table in DATASETS.iter().flat_map(|d| (d.build)(3_000, 1)) {
            let units = table.units().min(40);
            let single_batch = table.batch(0..units).expect("a batch");
            let parts = [table.batch(0..units / 3).expect("a batch"), table.batch(units / 3..units).expect("a batch")];
            assert_eq!(
                arrow::compute::concat_batches(&table.schema(), &parts).expect("one schema"),
                single_batch,
                "{}",
                table.name()
            );
        }
    }
}
