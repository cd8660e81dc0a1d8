//! CSV sniffing: detects the compression, encoding, delimiter and header of each file from its first bytes.

use async_trait::async_trait;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::read_transform::{FileDecoding, TextCompression};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_table_spec::CsvOptions;

use super::header::{ParsedHeader, read_header};
use super::{SEPARATE_TABLES_HINT, column_alignment, decode, dialect, quote_style};
use crate::inference::inference_cache::{self, InferenceCache};
use crate::inference::schema_tasks::{SchemaTask, TaskRunner};
use crate::inference::schema_workers::InferenceContext;

/// A cache of the dialects of the tables that this process opened most recently.
static DIALECTS: InferenceCache<TableDialect> = InferenceCache::new();

/// The evidence from the first bytes of all files.
struct TableDialect {
    decodings: Vec<Option<FileDecoding>>,
    options: CsvOptions,
    warning: Option<String>,
}

/// The parts of a [`FileDecoding`] that can be detected from one file alone.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DetectedDecoding {
    compression: Option<TextCompression>,
    encoding: Option<String>,
    #[serde(rename = "skip")]
    skip_lines: u32,
}

impl DetectedDecoding {
    /// Detects the compression and the encoding of a text file that is not CSV.
    pub(crate) async fn detect(stores: &StoreRegistry, file: &PinnedFile) -> Result<Self, DataError> {
        let (FileDecoding { compression, encoding, .. }, _) =
            decode::detect_decoding(&file.open(stores)?, &CsvOptions::default(), "").await?;
        Ok(Self { compression, encoding, skip_lines: 0 })
    }

    /// Returns the decoding, or `None` for plain UTF-8 text.
    pub(crate) fn to_decoding(&self) -> Option<FileDecoding> {
        let (compression, encoding, skip) = (self.compression, self.encoding.clone(), self.skip_lines);
        Some(FileDecoding { compression, encoding, skip_lines: skip, ..FileDecoding::default() })
            .filter(|decoding| *decoding != FileDecoding::default())
    }
}

/// Examines the first bytes of one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct SniffTask {
    file: PinnedFile,
    options: CsvOptions,
    /// The table's path in the job file, for errors.
    #[serde(rename = "at")]
    job_path: String,
}

/// The result of a [`SniffTask`].
#[derive(Serialize, Deserialize)]
pub(crate) struct FileDialect {
    #[serde(rename = "packing")]
    decoding: DetectedDecoding,
    delimiter: char,
    /// The quote character that the options set or that was detected, if any.
    quote: Option<char>,
    /// The quote character that encloses some field. A single quote counts only if no field has double quotes.
    used_quote: Option<char>,
    is_empty: bool,
    /// The header, if it is valid. An invalid header is reported later, by the pass over the records.
    header: Option<ParsedHeader>,
    /// The header as parsed with single quotes, if `quote` is `None` and the text has quotes. It is used if an earlier
    /// file needs single quotes, which then apply to this file too.
    single_quoted_header: Option<Option<ParsedHeader>>,
}

#[async_trait]
impl SchemaTask for SniffTask {
    const KIND: &'static str = "csv_dialect";
    type Output = FileDialect;

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<FileDialect, DataError> {
        let Self { file, options, job_path } = self;
        let has_tsv_extension = file.path.to_ascii_lowercase().split('.').any(|part| part == "tsv" || part == "tab");
        let (FileDecoding { compression, encoding, .. }, head) =
            decode::detect_decoding(&file.open(stores)?, options, job_path).await?;
        let detected = dialect::detect_dialect(&head, options, if has_tsv_extension { b'\t' } else { b',' });
        let (delimiter, quote) = (char::from(detected.delimiter), options.quote.or(detected.quote.map(char::from)));
        let text = dialect::skip_lines(&head.text, detected.skip);
        let used_quote = ['"', '\''].into_iter().find(|quote| dialect::has_quoted_field(text, *quote as u8, detected.delimiter));
        let rewritten = quote_style::rewrite_head(text, head.is_truncated, options, detected.delimiter);
        let read_header = |quote: Option<char>| {
            let options = CsvOptions { lenient: true, delimiter: Some(delimiter), quote, ..options.clone() };
            read_header(rewritten.as_deref().unwrap_or(text), &options).ok()
        };
        let header = read_header(quote);
        let depends_on_quote = quote.is_none() && memchr::memchr2(b'"', b'\'', text).is_some();
        let single_quoted_header = depends_on_quote.then(|| read_header(Some('\'')));
        Ok(FileDialect {
            decoding: DetectedDecoding { compression, encoding, skip_lines: detected.skip },
            delimiter,
            quote,
            used_quote,
            is_empty: head.text.is_empty(),
            header,
            single_quoted_header,
        })
    }
}

/// Sets the decoding of each file. Returns the options completed with the detected delimiter and quote, and any warning.
pub(crate) async fn detect_csv_options(
    context: InferenceContext<'_>,
    files: &mut [PinnedFile],
    options: &CsvOptions,
    job_path: &str,
) -> Result<(CsvOptions, Option<String>), DataError> {
    let key = inference_cache::cache_key(files, options);
    let detected = match DIALECTS.get(key.as_deref()) {
        Some(detected) => detected,
        None => DIALECTS.put(key, sniff_files(context, files, options, job_path).await?),
    };
    for (file, decoding) in files.iter_mut().zip(&detected.decodings) {
        file.decoding.clone_from(decoding);
    }
    Ok((detected.options.clone(), detected.warning.clone()))
}

/// Sniffs all files, checks that they use the same delimiter, and aligns their columns by name.
async fn sniff_files(
    context: InferenceContext<'_>,
    files: &[PinnedFile],
    options: &CsvOptions,
    job_path: &str,
) -> Result<TableDialect, DataError> {
    let tasks: Vec<SniffTask> = files
        .iter()
        .map(|file| SniffTask { file: file.clone(), options: options.clone(), job_path: job_path.to_owned() })
        .collect();
    let mut dialects = TaskRunner::for_cached_contents(context, files).await.run_all(tasks);
    let mut resolved_options = CsvOptions { lenient: true, ..options.clone() };
    // The distinct headers, and the index of each file's header among them.
    let (mut headers, mut header_index_by_file) = (Vec::<ParsedHeader>::new(), Vec::new());
    let (mut delimiter, mut decodings) = (None, Vec::new());
    // The first file with double quotes, and the first with single quotes that it could be read without.
    let mut double_quoted = None;
    let mut single_quoted = None;
    while let Some(dialect) = dialects.try_next().await? {
        if let (None, Some(quote)) = (dialect.quote, dialect.used_quote) {
            let first = if quote == '"' { &mut double_quoted } else { &mut single_quoted };
            first.get_or_insert(&files[decodings.len()]);
        }
        let file_delimiter = dialect.delimiter;
        // An empty file has no delimiter.
        if !dialect.is_empty && *delimiter.get_or_insert(file_delimiter) != file_delimiter {
            let message = format!(
                "the delimiter of this file is {file_delimiter:?}, but that of the preceding files is {:?}",
                delimiter.unwrap_or(',')
            );
            return Err(DataError::input(&files[decodings.len()].location, format!("{message}; {SEPARATE_TABLES_HINT}")));
        }
        resolved_options.quote = resolved_options.quote.or(dialect.quote);
        let header = dialect.single_quoted_header.filter(|_| resolved_options.quote != dialect.quote).unwrap_or(dialect.header);
        header_index_by_file.push(header.map(|header| {
            let index = headers.iter().position(|existing| *existing == header).unwrap_or(headers.len());
            if index == headers.len() {
                headers.push(header);
            }
            index
        }));
        decodings.push(dialect.decoding.to_decoding());
    }
    resolved_options.delimiter = options.delimiter.or(delimiter).or(Some(','));
    let alignments = column_alignment::align_headers(&headers, &resolved_options);
    for (decoding, header) in decodings.iter_mut().zip(header_index_by_file) {
        if let Some(alignment) = header.and_then(|header| alignments[header].clone()) {
            decoding.get_or_insert_default().column_alignment = Some(alignment);
        }
    }

    if let (Some(file), Some(_)) = (double_quoted, resolved_options.quote) {
        let message = "this file has fields in double quotes, but another has them in single quotes";
        return Err(DataError::input(&file.location, format!("{message}; {SEPARATE_TABLES_HINT}")));
    }
    let warning = single_quoted.filter(|_| double_quoted.is_none()).map(|file| {
        let reading = if resolved_options.quote.is_some() { "removed, as in the table's other files" } else { "kept" };
        format!(
            "the single quotes around values in {} are {reading}; under `csv`, set `quote: \"'\"` to remove them, or \
             `quote: '\"'` to keep them",
            file.path
        )
    });
    Ok(TableDialect { decodings, options: resolved_options, warning })
}
