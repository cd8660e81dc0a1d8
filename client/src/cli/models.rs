//! Arguments of `sheaf models`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{EmbeddedArgs, Format, RootArgs, StoreArgs, pair};

/// `sheaf models`.
#[derive(Debug, Subcommand)]
pub enum ModelsCommand {
    /// Lists all models
    #[command(after_help = "Example:\n  sheaf models list -o json")]
    List(ListArgs),
    /// Shows one model: metrics, coefficients, how it came to be
    #[command(after_help = "Examples:\n  sheaf models show card-fraud@latest\n  sheaf models show card-fraud@3 -o json")]
    Show(ShowArgs),
    /// Writes a model as a file that other runtimes read
    #[command(
        after_help = "The input is one table of features; `sheaf.features` in the file's metadata names its columns, and the codes of categories.\n\nExample:\n  sheaf models export card-fraud@latest --format onnx --out model.onnx"
    )]
    Export(ExportArgs),
    /// Takes in a model that XGBoost, LightGBM or scikit-learn (as ONNX) trained, or one of another registry
    #[command(
        after_help = "XGBoost: save_model(\"churn.json\"). LightGBM: save_model(\"churn.txt\"), of an estimator booster_.save_model. scikit-learn: skl2onnx.\n\nExamples:\n  sheaf models import churn.json --target churned --classes no,yes\n  sheaf models import old.onnx --name churn --columns age,income,visits\n  sheaf predict churn@latest --input customers.parquet --to scores"
    )]
    Import(ImportArgs),
    /// Measures models over the same rows, says whether one is better, and shows where they differ
    #[command(
        after_help = "Each model prepares its rows by its own SQL; a model that was imported takes those of the first one that has some. Rows are matched by their key where the SQL differs.\n\nExamples:\n  sheaf models compare churn@production churn@latest --table customers=june.parquet\n  sheaf models compare old new --input rows.parquet --target churned"
    )]
    Compare(CompareArgs),
    /// Trains a model again from its record, and says whether it is the same bit for bit
    #[command(
        after_help = "Nothing is published, written or scored. The exit code is 8 if the model is another one.\n\nExamples:\n  sheaf models reproduce card-fraud@3 --workers 5\n  sheaf models reproduce card-fraud@3 --table transactions=archive/2026-10/"
    )]
    Reproduce(ReproduceArgs),
    /// Trains any trial of a search as its winner was trained, and publishes it
    #[command(
        after_help = "The limits of the job hold for it, too. `sheaf models show` lists the trials.\n\nExample:\n  sheaf models publish card-fraud@3 --trial 7 --alias small"
    )]
    Publish(PublishArgs),
    /// Points an alias to a version; servers follow by themselves
    #[command(after_help = "Example:\n  sheaf models promote card-fraud@3 production --why \"passed the review\"")]
    Promote(AliasArgs),
    /// Points an alias back to a version that had it; with a name alone to the one before
    #[command(
        after_help = "Examples:\n  sheaf models rollback card-fraud --why \"too many blocked cards\"\n  sheaf models rollback card-fraud@3 production"
    )]
    Rollback(AliasArgs),
    /// Shows which version had an alias when, by whom and why
    #[command(after_help = "Examples:\n  sheaf models history card-fraud\n  sheaf models history card-fraud@production")]
    History(ShowArgs),
    /// Writes a model's card as one HTML page: what it reads, how good it is, where it comes from, how it does at work
    #[command(after_help = "Example:\n  sheaf models card card-fraud@production --out card.html")]
    Card(CardArgs),
}

/// `sheaf models promote` and `rollback`.
#[derive(Debug, Args)]
pub struct AliasArgs {
    /// The version.
    #[command(flatten)]
    pub of: ShowArgs,
    /// The alias
    #[arg(default_value = "production")]
    pub alias: String,
    /// The reason, for the history
    #[arg(long = "reason", alias = "why", default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub why: String,
}

/// `sheaf models card`.
#[derive(Debug, Args)]
pub struct CardArgs {
    /// NAME@VERSION, NAME@ALIAS, NAME@latest or a job id
    pub model: String,
    /// File to write; one that is there is replaced
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
}

/// `sheaf models reproduce`.
#[derive(Debug, Args)]
pub struct ReproduceArgs {
    /// NAME@VERSION, NAME@ALIAS, NAME@latest or a job id
    pub model: String,
    /// Where a table lies now; tables below the current folder need not be named
    #[arg(long, value_name = "NAME=PATH", value_parser = pair)]
    pub table: Vec<(String, String)>,
    /// What may be read.
    #[command(flatten)]
    pub roots: RootArgs,
    /// The cluster.
    #[command(flatten)]
    pub embedded: EmbeddedArgs,
}

/// `sheaf models publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// Number of the trial, as the leaderboard has it
    #[arg(long, value_name = "N")]
    pub trial: u64,
    /// Name in the registry; without it the one that the job publishes under
    #[arg(long)]
    pub name: Option<String>,
    /// Alias that is to point to the new version; that of the job stays where it is
    #[arg(long)]
    pub alias: Option<String>,
    /// The model of the search.
    #[command(flatten)]
    pub again: ReproduceArgs,
}

/// `sheaf models import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The model's file: .json or .ubj of XGBoost, .txt of LightGBM, .onnx, or what `export --format sheaf` wrote
    pub file: PathBuf,
    /// Name in the registry; without it that of the file
    #[arg(long)]
    pub name: Option<String>,
    /// Columns of the rows in the order in which the model was trained on them; needed where the file has no names
    #[arg(long, value_delimiter = ',', value_name = "COLUMNS")]
    pub columns: Vec<String>,
    /// The column that the model predicts
    #[arg(long, value_name = "COLUMN")]
    pub target: Option<String>,
    /// Its classes in the order of their numbers, the negative one of two first; else 0, 1 …
    #[arg(long, value_delimiter = ',', value_name = "CLASSES")]
    pub classes: Vec<String>,
    /// Categories of a column that the model knows by codes, in the order of the codes
    #[arg(long, value_name = "COLUMN=FIRST,SECOND…", value_parser = pair)]
    pub categories: Vec<(String, String)>,
    /// The number that stands for a missing value in an XGBoost model, as in XGBRegressor(missing=-999)
    #[arg(long, value_name = "NUMBER", allow_hyphen_values = true)]
    pub missing: Option<f64>,
    /// A JSON file with `columns`, `classes` and `categories`, for names that contain commas and for typed categories
    #[arg(long, value_name = "FILE")]
    pub metadata: Option<PathBuf>,
    /// Adds the split thresholds and categories of each column to the JSON output, for the Python package
    #[arg(long, hide = true)]
    pub probe_values: bool,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}

/// `sheaf models compare`.
#[derive(Debug, Args)]
pub struct CompareArgs {
    /// NAME@VERSION, NAME@ALIAS, NAME@latest or a job id, each; the others are compared with the first
    #[arg(required = true, num_args = 1..=8)]
    pub models: Vec<String>,
    /// Replaces a table of the models; their own `prepare` runs again
    #[arg(long, value_name = "NAME=PATH", value_parser = pair, conflicts_with = "input")]
    pub table: Vec<(String, String)>,
    /// Rows that are prepared already (file, folder or glob)
    #[arg(long, value_name = "PATH")]
    pub input: Option<String>,
    /// Changes a parameter of the models' jobs
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub set: Vec<(String, String)>,
    /// The column that holds what came true; without it the models' own target, if the rows have it
    #[arg(long, value_name = "COLUMN")]
    pub target: Option<String>,
    /// Prepared columns that say which row is which, beside the key
    #[arg(long, value_delimiter = ',', value_name = "COLUMNS")]
    pub keep: Vec<String>,
    /// Replicates of the bootstrap that says whether one is better; 0 leaves it out
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(..=10_000))]
    pub replicates: u32,
    /// Rows to show where the models differ most
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub rows: usize,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}

/// `sheaf models export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// NAME@VERSION, NAME@ALIAS, NAME@latest or a job id
    pub model: String,
    /// Format of the file: `onnx` for other runtimes, `sheaf` for another registry, which takes it in whole
    #[arg(long, default_value = "onnx", value_parser = ["onnx", "sheaf"])]
    pub format: String,
    /// File to write; one that is there is replaced
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}

/// `sheaf models list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}

/// `sheaf models show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// NAME@VERSION, NAME@ALIAS, NAME@latest or a job id
    pub model: String,
    /// The store.
    #[command(flatten)]
    pub store: StoreArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Format,
}
