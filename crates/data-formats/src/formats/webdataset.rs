//! WebDataset shards: tar archives in which the adjacent files with one key form a row, with a column per extension.
//!
//! The key is a file's path up to the first dot of its name. A shard is read as a stream, and only the files of the
//! requested columns are kept.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};

use super::{BATCH_ROWS, BatchIterator, FileInput, MAX_RECORD_BYTES, RowFormat, WARNINGS_KEY, untyped_field};

const KEY_COLUMN: &str = "__key__";
/// A batch ends with the row that takes it beyond this size.
const BATCH_BYTES: usize = 8 << 20;
const BLOCK_BYTES: u64 = 512;
/// The most extensions in one shard. More are the sign of dots within keys.
const MAX_EXTENSIONS: usize = 256;
/// The last extensions of the files that the `webdataset` package decodes as text or JSON.
const TEXT_EXTENSIONS: [&str; 5] = ["txt", "text", "transcript", "json", "jsn"];
/// Those that it decodes as integers. Their type is inferred, because they often hold names.
const LABEL_EXTENSIONS: [&str; 7] = ["cls", "cls2", "class", "count", "index", "inx", "id"];

/// The `webdataset` format.
pub(super) struct WebDatasetFormat;

impl RowFormat for WebDatasetFormat {
    fn read_batches(&self, file: FileInput, projection: Option<&Schema>) -> Result<BatchIterator, String> {
        let mut reader = ShardReader {
            archive: TarReader { input: decompress(file).map_err(describe_read_error)?, unread_bytes: 0 },
            projection: projection.map(|schema| schema.fields().iter().map(|field| field.name().clone()).collect()),
            columns: Vec::new(),
            next_member: None,
            seen_keys: HashSet::new(),
            hasher: RandomState::new(),
            warnings: [None, None],
        };
        reader.advance()?;

        // A shard without rows still has one batch, which reports its key column and its warnings.
        let mut is_first = true;
        Ok(Box::new(std::iter::from_fn(move || {
            (std::mem::take(&mut is_first) || reader.next_member.is_some()).then(|| reader.read_batch())
        })))
    }
}

/// Returns the content of a file that may be compressed with gzip or Zstandard.
fn decompress(mut file: FileInput) -> io::Result<FileInput> {
    let mut magic = Vec::new();
    file.by_ref().take(4).read_to_end(&mut magic)?;
    let file = io::Cursor::new(magic.clone()).chain(file);
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(file))),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(BufReader::new(zstd::Decoder::with_buffer(file)?)),
        _ => Box::new(file),
    })
}

fn describe_read_error(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "the tar archive is truncated; copy or write the shard again".to_owned(),
        _ => {
            let cause: String = error.to_string().escape_debug().take(200).collect();
            format!("not readable as a tar archive, plain or compressed with gzip or Zstandard: {cause}")
        }
    }
}

/// A sequential reader of the entries of a tar archive.
struct TarReader {
    input: FileInput,
    /// The number of bytes before the next header.
    unread_bytes: u64,
}

impl TarReader {
    /// Skips the rest of the current entry, and returns the name, the type and the size of the next one.
    fn next_entry(&mut self) -> io::Result<Option<(Vec<u8>, tar::EntryType, u64)>> {
        while self.unread_bytes > 0 {
            let skipped = self.unread_bytes.min(self.input.fill_buf()?.len() as u64);
            if skipped == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.input.consume(skipped as usize);
            self.unread_bytes -= skipped;
        }

        // Empty blocks end an archive, but another one may have been appended.
        let mut block = [0; BLOCK_BYTES as usize];
        self.input.read_exact(&mut block)?;
        while block == [0; BLOCK_BYTES as usize] {
            if self.input.fill_buf()?.is_empty() {
                return Ok(None);
            }
            self.input.read_exact(&mut block)?;
        }

        // An iterator of entries borrows its archive, so each header gets a new one. It also reads long names.
        let mut archive = tar::Archive::new(block.as_slice().chain(&mut self.input));
        let entry = archive.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        let kind = entry.header().entry_type();
        let stored_bytes = if kind.is_gnu_sparse() { entry.header().entry_size()? } else { entry.size() };
        self.unread_bytes = stored_bytes.checked_next_multiple_of(BLOCK_BYTES).ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Some((entry.path_bytes().into_owned(), kind, entry.size())))
    }

    /// Reads the content of the current entry. If it is truncated, so is the skipping of its rest.
    fn read_content(&mut self, size: u64) -> io::Result<Vec<u8>> {
        let mut content = Vec::with_capacity((size as usize).min(BATCH_BYTES));
        self.unread_bytes -= self.input.by_ref().take(size).read_to_end(&mut content)? as u64;
        Ok(content)
    }
}

/// A file of a shard whose header has been read.
struct ShardMember {
    key: String,
    /// The extension in lower case, which names the column.
    extension: String,
    size: u64,
}

/// The values of one extension in the current batch.
struct ShardColumn {
    name: String,
    /// One value for each row up to the last that has such a file. It is `None` if the content is not needed.
    values: Vec<Option<Vec<u8>>>,
}

impl ShardColumn {
    fn has_extension(&self, extensions: &[&str]) -> bool {
        self.name.rsplit('.').next().is_some_and(|last| extensions.contains(&last))
    }

    /// Takes the values of the rows with these keys.
    fn finish(&mut self, keys: &[String]) -> Result<(Field, ArrayRef), String> {
        let mut values = std::mem::take(&mut self.values);
        values.resize(keys.len(), None);
        let is_label = self.has_extension(&LABEL_EXTENSIONS);
        if !is_label && !self.has_extension(&TEXT_EXTENSIONS) {
            return Ok((Field::new(&self.name, DataType::Binary, true), Arc::new(BinaryArray::from_iter(values))));
        }

        let mut texts = Vec::new();
        for (value, key) in values.iter().zip(keys) {
            let text = value.as_deref().map(str::from_utf8).transpose();
            let text = text.map_err(|error| format!("`{key}.{}` is not UTF-8: {error}; convert the file", self.name))?;
            texts.push(if is_label { text.map(str::trim) } else { text });
        }
        let field = if is_label { untyped_field(&self.name, false) } else { Field::new(&self.name, DataType::Utf8, true) };
        Ok((field, Arc::new(StringArray::from(texts))))
    }
}

/// Groups the files of one shard into batches of rows.
struct ShardReader {
    archive: TarReader,
    /// The columns that a scan reads, or `None` for schema inference.
    projection: Option<HashSet<String>>,
    /// The extensions so far, in the order of their first occurrence.
    columns: Vec<ShardColumn>,
    /// The file whose content comes next, or `None` at the end of the shard.
    next_member: Option<ShardMember>,
    /// The hashes of the keys so far, during schema inference.
    seen_keys: HashSet<u64>,
    hasher: RandomState,
    /// The warnings about the first file that was skipped, and about the first key that came back.
    warnings: [Option<String>; 2],
}

impl ShardReader {
    /// Moves to the next file that belongs to a row.
    fn advance(&mut self) -> Result<(), String> {
        self.next_member = None;
        while let Some((path, kind, size)) = self.archive.next_entry().map_err(describe_read_error)? {
            let path = String::from_utf8(path)
                .map_err(|error| format!("the name `{}` is not UTF-8; rename the file", error.as_bytes().escape_ascii()))?;
            let name_start = path.rfind('/').map_or(0, |slash| slash + 1);
            let is_metadata = path.split('/').next().is_some_and(|first| first.starts_with("__") && first.ends_with("__"));
            // The hidden files include the `._` files that tar adds on macOS.
            if kind.is_dir() || kind.is_pax_global_extensions() || is_metadata || path[name_start..].starts_with('.') {
                continue;
            }

            let is_regular = kind.is_file() || kind.is_contiguous();
            match path[name_start..].split_once('.').filter(|(_, extension)| is_regular && !extension.is_empty()) {
                Some((stem, extension)) => {
                    let key = path[..name_start + stem.len()].to_owned();
                    self.next_member = Some(ShardMember { key, extension: extension.to_lowercase(), size });
                    break;
                }
                None => {
                    self.warnings[0].get_or_insert_with(|| {
                        format!(
                            "links, sparse files and files without an extension are skipped, such as `{path}`; to store links \
                             as files, use `tar --dereference --hard-dereference`"
                        )
                    });
                }
            }
        }
        Ok(())
    }

    fn read_batch(&mut self) -> Result<RecordBatch, String> {
        let mut keys: Vec<String> = Vec::new();
        let mut batch_bytes = 0;
        while let Some(member) = self.next_member.take() {
            if keys.last() != Some(&member.key) {
                if keys.len() == BATCH_ROWS || batch_bytes >= BATCH_BYTES {
                    self.next_member = Some(member);
                    break;
                }
                self.check_adjacent(&member.key);
                batch_bytes += member.key.len();
                keys.push(member.key.clone());
            }
            batch_bytes += self.add_value(&member, keys.len() - 1)?;
            self.advance()?;
        }

        let mut fields = vec![Field::new(KEY_COLUMN, DataType::Utf8, true)];
        let mut arrays: Vec<ArrayRef> = vec![Arc::new(StringArray::from_iter_values(&keys))];
        for column in &mut self.columns {
            let (field, array) = column.finish(&keys)?;
            fields.push(field);
            arrays.push(array);
        }
        let mut batch = RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).map_err(|error| error.to_string())?;
        let warnings: Vec<&str> = self.warnings.iter().flatten().map(String::as_str).collect();
        if !warnings.is_empty() {
            batch.schema_metadata_mut().insert(WARNINGS_KEY.to_owned(), warnings.join("\0"));
        }
        Ok(batch)
    }

    /// Warns during schema inference if the key of a new row has occurred before.
    fn check_adjacent(&mut self, key: &str) {
        if self.projection.is_none() && !self.seen_keys.insert(self.hasher.hash_one(key)) {
            self.warnings[1].get_or_insert_with(|| {
                format!(
                    "the files of keys such as `{key}` are not adjacent, so they form several rows; write the shard with \
                     `tar --sort=name`"
                )
            });
        }
    }

    /// Adds a file to a row of the batch, and returns the number of bytes that were kept.
    fn add_value(&mut self, member: &ShardMember, row: usize) -> Result<usize, String> {
        let ShardMember { key, extension, size } = member;
        let index = self.columns.iter().position(|column| column.name == *extension).unwrap_or(self.columns.len());
        if index == MAX_EXTENSIONS {
            return Err(format!(
                "the files have more than {MAX_EXTENSIONS} extensions, such as `{extension}`; a key ends at the first dot of a \
                 name, so replace the dots within keys"
            ));
        }
        if index == self.columns.len() {
            self.columns.push(ShardColumn { name: extension.clone(), values: Vec::new() });
        }
        let column = &mut self.columns[index];
        if column.values.len() > row || extension == KEY_COLUMN {
            return Err(format!("the row `{key}` has two values for `{extension}`; give each sample its own key"));
        }

        let is_needed = match &self.projection {
            Some(names) => names.contains(extension),
            None => column.has_extension(&LABEL_EXTENSIONS),
        };
        if is_needed && *size > MAX_RECORD_BYTES as u64 {
            return Err(format!("`{key}.{extension}` is larger than {} GiB; split the file", MAX_RECORD_BYTES >> 30));
        }
        let content = is_needed.then(|| self.archive.read_content(*size)).transpose().map_err(describe_read_error)?;
        let kept_bytes = content.as_ref().map_or(0, Vec::len);
        column.values.resize(row, None);
        column.values.push(content);
        Ok(kept_bytes)
    }
}
