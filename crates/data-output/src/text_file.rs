//! Commits output as a single CSV or JSON Lines file, if the extension of its location asks for that.
//!
//! Workers stage Parquet files as for any output, but in a temporary directory of the job. The commit converts them in
//! order, and replaces the file atomically. It leaves no marker, so an interrupted commit is simply repeated.

use std::fs::File;
use std::io::BufWriter;
use std::path::Path;

use arrow::error::ArrowError;
use futures::StreamExt as _;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use sheaf_data_storage::durable;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::scratch::ScratchDir;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{ExecutionError, JobError};
use sheaf_table_spec::TableFormat;

use crate::staged_names::staged_name;
use crate::staging::StagedFile;
use crate::target::{NOTHING_PUBLISHED, OutputTarget, check_no_table_log, denied_to_job_error, with_outcome};
use crate::text_rows::{TextFormat, TextRowWriter};

/// The kind of output that a name asks for.
pub(crate) enum NamedFormat {
    /// A directory.
    Directory,
    /// A file, but the output must be a directory. This has the warning that says why.
    UnexpectedDirectory(String),
    /// A text file.
    TextFile(TextFormat),
}

/// Decides whether an output is a text file.
pub(crate) async fn infer_format(stores: &StoreRegistry, target: &OutputTarget) -> Result<NamedFormat, ExecutionError> {
    let location = &target.location;
    let name = location.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let is_inferred = target.infers_format && target.format.is_none();
    if !is_inferred || TableFormat::from_file_name(&name).is_none_or(|format| format == TableFormat::Parquet) {
        return Ok(NamedFormat::Directory);
    }

    let directory = |reason: &str| {
        let warning = format!("{location} is a directory and not a single file, because {reason}");
        Ok(NamedFormat::UnexpectedDirectory(format!("{warning}; if that is intended, end its name with a slash")))
    };
    let format = match name.rsplit('.').next() {
        Some("csv") => TextFormat::Csv,
        Some("json" | "jsonl" | "ndjson") => TextFormat::Json,
        _ => return directory("only .csv, .json, .jsonl and .ndjson select a text file"),
    };
    // Releases up to 0.5.0 wrote a directory whatever its name, and other jobs may read that.
    if is_directory(stores, location).await? {
        return directory("it already exists as one, which you must remove to get a text file");
    }
    if target.replaces_all() && target.partition_by.is_empty() {
        return Ok(NamedFormat::TextFile(format));
    }
    if stores.size(location).await?.is_some() {
        let error = JobError::at("", format!("{location} is a text file, which can only be replaced as a whole"));
        return Err(error.hint("write to a directory in order to append rows or to partition them").into());
    }
    directory("a text file cannot be appended to or partitioned")
}

async fn is_directory(stores: &StoreRegistry, location: &str) -> Result<bool, ExecutionError> {
    if !is_remote(location) {
        return Ok(stores.resolve_local_path(location).map_err(denied_to_job_error)?.is_dir());
    }
    let (store, path) = stores.resolve(location).map_err(denied_to_job_error)?;
    let first_object = store.list(Some(&path)).next().await.transpose();
    Ok(first_object.map_err(|error| DataError::store("list", location, error))?.is_some())
}

/// Checks that the file may be written.
pub(crate) async fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    check_no_table_log(stores, &target.canonical_location(stores)?, &[]).await
}

/// A text file that is being written.
#[derive(Debug)]
pub(crate) struct TextFileCommitter {
    stores: StoreRegistry,
    location: String,
    format: TextFormat,
    /// The directory of the Parquet files. It is removed with the job's other temporary files.
    pub(crate) staging: String,
}

impl TextFileCommitter {
    pub(crate) async fn open(
        stores: &StoreRegistry,
        target: &OutputTarget,
        format: TextFormat,
        attempt: u64,
    ) -> Result<Self, ExecutionError> {
        check(stores, target).await?;
        let staging = join(&target.temporary_directory, &format!("text-{attempt}"));
        Ok(Self { stores: stores.clone(), location: target.canonical_location(stores)?, format, staging })
    }

    /// Replaces the file with the rows of `files`, and returns its location.
    pub(crate) async fn commit(self, files: &[StagedFile]) -> Result<String, ExecutionError> {
        let scratch = ScratchDir::new(None, "sheaf-text-").map_err(|error| self.describe_error(error))?;
        let text = scratch.path().join("text");
        self.convert(files, &text).await.map_err(|error| with_outcome(error, NOTHING_PUBLISHED))?;

        if !is_remote(&self.location) {
            self.stores.check_write_fence(&self.location).await?;
            let parent = self.stores.resolve_local_path(&self.location)?.with_file_name("");
            durable::create_directories(&parent).map_err(|error| self.describe_error(error))?;
        }
        self.stores.put_file(&self.location, &text).await?;
        Ok(self.location)
    }

    /// Writes the rows of the staged files to the local file `text`. One file is downloaded at a time.
    async fn convert(&self, files: &[StagedFile], text: &Path) -> Result<(), ExecutionError> {
        let mut sink = TextSink::Empty(BufWriter::new(File::create(text).map_err(|error| self.describe_error(error))?));
        for file in files {
            let mut parquet = text.with_file_name("parquet");
            match is_remote(&self.staging) {
                true => self.stores.get_file(&join(&self.staging, &file.name), &parquet).await?,
                false => parquet = self.stores.resolve_local_path(&join(&self.staging, &staged_name(&file.name)))?,
            }
            let format = self.format;
            let appended = tokio::task::spawn_blocking(move || sink.append(&parquet, format)).await;
            sink = appended.map_err(ExecutionError::internal)?.map_err(|error| self.describe_error(error))?;
        }

        let TextSink::Started(writer) = sink else { return Ok(()) };
        let buffer = writer.finish().map_err(|error| self.describe_error(error))?;
        buffer.into_inner().map(drop).map_err(|error| self.describe_error(error))
    }

    fn describe_error(&self, error: impl std::fmt::Display) -> ExecutionError {
        ExecutionError::internal(format!("failed to write {}: {error}", self.location))
    }
}

/// A local text file. Its writer starts with the schema of the first Parquet file.
enum TextSink {
    Empty(BufWriter<File>),
    Started(TextRowWriter<BufWriter<File>>),
}

impl TextSink {
    fn append(self, parquet: &Path, format: TextFormat) -> Result<Self, ArrowError> {
        let reader = ParquetRecordBatchReaderBuilder::try_new(File::open(parquet)?)?;
        let mut writer = match self {
            Self::Empty(file) => TextRowWriter::new(format, reader.schema(), file)?,
            Self::Started(writer) => writer,
        };
        for rows in reader.build()? {
            writer.write(&rows?)?;
        }
        Ok(Self::Started(writer))
    }
}
