//! CSV sniffing: detects the compression, encoding, delimiter and header of each file from its first bytes.

use async_trait::async_trait;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use sheaf_job::CsvOptions;

use super::header::{Names, names};
use super::packing;
use super::{APART, layout, order};
use crate::error::DataError;
use crate::kept::{self, Kept};
use crate::pin::PinnedFile;
use crate::read_transform::{Compression, Packing};
use crate::schema_tasks::{SchemaTask, TaskRunner};
use crate::stores::Stores;

/// A cache of the decoding of each file and the options of the table, for the tables that this process opened most
/// recently.
static DIALECTS: Kept<(Vec<Option<Packing>>, CsvOptions)> = Kept::new();

/// The parts of a [`FileDecoding`] that can be detected from one file alone.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DetectedPacking {
    compression: Option<Compression>,
    encoding: Option<String>,
    skip: u32,
}

impl DetectedPacking {
    /// Detects the compression and the encoding of a text file that is not CSV.
    pub(crate) async fn detect(stores: &Stores, file: &PinnedFile) -> Result<Self, DataError> {
        let (Packing { compression, encoding, .. }, _) = packing::look(&file.open(stores)?, &CsvOptions::default(), "").await?;
        Ok(Self { compression, encoding, skip: 0 })
    }

    /// Returns the decoding, or `None` for plain UTF-8 text.
    pub(crate) fn to_packing(&self) -> Option<Packing> {
        let (compression, encoding, skip) = (self.compression, self.encoding.clone(), self.skip);
        Some(Packing { compression, encoding, skip, ..Packing::default() }).filter(|packing| *packing != Packing::default())
    }
}

/// Examines the first bytes of one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct SniffTask {
    file: PinnedFile,
    options: CsvOptions,
    /// The table's path in the job file, for errors.
    at: String,
}

/// The result of a [`SniffTask`].
#[derive(Serialize, Deserialize)]
pub(crate) struct FileDialect {
    packing: DetectedPacking,
    delimiter: char,
    /// The quote that the options give or that the file needs.
    quote: Option<char>,
    is_empty: bool,
    /// The header, if it is valid. The pass over the records reports one that is not.
    header: Option<Names>,
    /// The header of a file without `quote` if an earlier file needs single quotes, which then apply to this one too.
    single_quoted_header: Option<Names>,
}

#[async_trait]
impl SchemaTask for SniffTask {
    const KIND: &'static str = "csv_dialect";
    type Output = FileDialect;

    fn location(&self) -> &str {
        &self.file.location
    }

    async fn run(&self, stores: &Stores) -> Result<FileDialect, DataError> {
        let Self { file, options, at } = self;
        let has_tabs = file.path.to_ascii_lowercase().split('.').any(|part| part == "tsv" || part == "tab");
        let (Packing { compression, encoding, .. }, head) = packing::look(&file.open(stores)?, options, at).await?;
        let layout = layout::layout(&head, options, if has_tabs { b'\t' } else { b',' });
        let (delimiter, quote) = (char::from(layout.delimiter), options.quote.or(layout.quote.map(char::from)));
        let read_header = |quote: Option<char>| {
            let options = CsvOptions { lenient: true, delimiter: Some(delimiter), quote, ..options.clone() };
            names(layout::after(&head.text, layout.skip), &options).ok()
        };
        Ok(FileDialect {
            packing: DetectedPacking { compression, encoding, skip: layout.skip },
            delimiter,
            quote,
            is_empty: head.text.is_empty(),
            header: read_header(quote),
            single_quoted_header: if quote.is_none() { read_header(Some('\'')) } else { None },
        })
    }
}

/// Sets the decoding of each file, and returns the options completed with the detected delimiter and quote.
pub(crate) async fn found_out(
    stores: &Stores,
    files: &mut [PinnedFile],
    options: &CsvOptions,
    at: &str,
) -> Result<CsvOptions, DataError> {
    let key = kept::key(files, options);
    let found = match DIALECTS.get(key.as_deref()) {
        Some(found) => found,
        None => DIALECTS.put(key, sniff_files(stores, files, options, at).await?),
    };
    for (file, packing) in files.iter_mut().zip(&found.0) {
        file.packing.clone_from(packing);
    }
    Ok(found.1.clone())
}

async fn sniff_files(
    stores: &Stores,
    files: &[PinnedFile],
    options: &CsvOptions,
    at: &str,
) -> Result<(Vec<Option<Packing>>, CsvOptions), DataError> {
    let tasks: Vec<SniffTask> =
        files.iter().map(|file| SniffTask { file: file.clone(), options: options.clone(), at: at.to_owned() }).collect();
    let mut dialects = TaskRunner::for_contents(stores, files).await.run_all(tasks);
    let mut out = CsvOptions { lenient: true, ..options.clone() };
    // The distinct headers, and the index of each file's header among them.
    let (mut headers, mut header_of) = (Vec::<Names>::new(), Vec::new());
    let (mut delimiter, mut packings) = (None, Vec::new());
    while let Some(dialect) = dialects.try_next().await? {
        let own = dialect.delimiter;
        // An empty file has no delimiter.
        if !dialect.is_empty && *delimiter.get_or_insert(own) != own {
            let message = format!("the delimiter of this file is {own:?}, but that of the preceding files is {:?}", delimiter.unwrap_or(','));
            return Err(DataError::input(&files[packings.len()].location, format!("{message}; {APART}")));
        }
        out.quote = out.quote.or(dialect.quote);
        let header = if out.quote == dialect.quote { dialect.header } else { dialect.single_quoted_header };
        header_of.push(header.map(|header| {
            let index = headers.iter().position(|known| *known == header).unwrap_or(headers.len());
            if index == headers.len() {
                headers.push(header);
            }
            index
        }));
        packings.push(dialect.packing.to_packing());
    }
    out.delimiter = options.delimiter.or(delimiter).or(Some(','));
    let orders = order::united(&headers, &out);
    for (packing, header) in packings.iter_mut().zip(header_of) {
        if let Some(order) = header.and_then(|header| orders[header].clone()) {
            packing.get_or_insert_default().order = Some(order);
        }
    }
    Ok((packings, out))
}
