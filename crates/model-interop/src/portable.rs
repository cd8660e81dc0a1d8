//! Portable model files, for copying a model between registries.
//!
//! A file holds the model's record and the documents that it references, which are the model artifact and the training
//! profile. The documents are content-addressed, so they are copied verbatim to preserve their hashes.
//!
//! The file is one JSON object. Each document has a line of its own, so that only one is in memory at a time. Sheaf 0.5 and
//! earlier wrote a single line.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Write};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sheaf_data_features::pipeline::artifact::{VerifiedArtifact, verify_artifact};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_model_registry::models::ModelRecord;

/// The bytes that every portable model file starts with.
pub const MAGIC_PREFIX: &[u8] = b"{\"sheaf_model\":";
/// Version of the format.
const FORMAT: u32 = 1;
/// The end of the first line, and the last line.
const DOCUMENTS_START: &[u8] = b"\"documents\":{\n";
const DOCUMENTS_END: &[u8] = b"}}";

#[derive(Serialize, Deserialize)]
struct PortableModel {
    /// The format version. It must be the first field, because `MAGIC_PREFIX` matches it.
    sheaf_model: u32,
    record: ModelRecord,
    /// The content of each document, by hash. The record's blobs are encoded as Base64.
    documents: BTreeMap<String, String>,
}

/// The place of the blobs of a file that is unpacked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BlobSource {
    /// The file has all of them.
    File,
    /// The file may leave out those that are in the store. The sender must be allowed to use any document of that store.
    FileOrStore,
}

/// Writes a model as a portable file, with the documents that `hashes` names.
///
/// # Errors
/// Returns an error if a document cannot be read, or the file cannot be written.
pub async fn pack(
    record: &ModelRecord,
    hashes: BTreeSet<&String>,
    documents: &DocumentStore,
    file: &mut (dyn Write + Send),
) -> Result<(), ExecutionError> {
    let serialize_error = |e| ExecutionError::internal(format!("failed to serialize the model: {e}"));
    let write_error = |e: io::Error| ExecutionError::new(ExecutionErrorKind::Data, format!("failed to write the model: {e}"));

    // The name, version and exported files belong to this registry, so they are not copied.
    let copied = ModelRecord { name: None, version: None, exports: BTreeMap::new(), ..record.clone() };
    let header = PortableModel { sheaf_model: FORMAT, record: copied, documents: BTreeMap::new() };
    let header = serde_json::to_vec(&header).map_err(serialize_error)?;
    file.write_all(&header[..header.len() - DOCUMENTS_END.len()]).map_err(write_error)?;

    for (index, hash) in hashes.into_iter().enumerate() {
        let bytes = documents.get_bytes(hash).await?;
        let json = if record.blobs.contains(hash) {
            format!("\"{}\"", BASE64_STANDARD.encode(&bytes))
        } else {
            let text = str::from_utf8(&bytes);
            let text = text.map_err(|_| ExecutionError::internal(format!("document {hash} is not valid UTF-8")))?;
            serde_json::to_string(text).map_err(serialize_error)?
        };
        let separator = if index == 0 { "" } else { "," };
        write!(file, "{separator}\n\"{hash}\":{json}").map_err(write_error)?;
    }
    file.write_all(&[b"\n", DOCUMENTS_END].concat()).map_err(write_error)
}

fn corrupt(detail: impl std::fmt::Display) -> ExecutionError {
    ExecutionError::new(ExecutionErrorKind::Data, format!("the file is corrupt or truncated: {detail}"))
}

/// Reads the record of a file, and returns whether its documents follow on their own lines. If not, it reads those too.
fn read_header(file: &mut dyn BufRead) -> Result<(PortableModel, bool), ExecutionError> {
    let mut text = Vec::new();
    file.read_until(b'\n', &mut text).map_err(corrupt)?;
    let has_lines = text.ends_with(DOCUMENTS_START);
    if has_lines {
        text.extend(DOCUMENTS_END);
    } else {
        file.read_to_end(&mut text).map_err(corrupt)?;
    }
    Ok((serde_json::from_slice(&text).map_err(corrupt)?, has_lines))
}

/// Reads the document on the next line, or returns `None` at the last line.
fn read_line(file: &mut dyn BufRead) -> Result<Option<BTreeMap<String, String>>, ExecutionError> {
    let mut object = b"{".to_vec();
    file.read_until(b'\n', &mut object).map_err(corrupt)?;
    match object[1..].trim_ascii() {
        [] => return Err(corrupt("it has no end")),
        DOCUMENTS_END => return Ok(None),
        _ => {}
    }
    object.truncate(object.trim_ascii_end().len());
    object.pop_if(|last| *last == b',');
    object.push(b'}');
    serde_json::from_slice(&object).map(Some).map_err(corrupt)
}

/// Stores the documents of a portable file and returns its record, which the caller then publishes. It runs no code.
///
/// # Errors
/// Returns an error if the file is corrupt or has an unsupported version, or if the store fails.
pub async fn unpack(
    file: &mut (dyn BufRead + Send),
    documents: &DocumentStore,
    blob_source: BlobSource,
) -> Result<ModelRecord, ExecutionError> {
    let (packed, has_lines) = read_header(file)?;
    if packed.sheaf_model != FORMAT {
        let message = format!(
            "the file has format version {}, but this release reads only version {FORMAT}; upgrade Sheaf",
            packed.sheaf_model
        );
        return Err(ExecutionError::new(ExecutionErrorKind::Data, message));
    }

    let mut missing: BTreeSet<String> = packed.record.document_hashes().cloned().collect();
    let mut next_contents = Some(packed.documents);
    while let Some(contents) = next_contents {
        for (hash, text) in contents {
            if !missing.remove(&hash) {
                continue;
            }
            let bytes = Bytes::from(match packed.record.blobs.contains(&hash) {
                true => BASE64_STANDARD.decode(text).map_err(|e| corrupt(format!("document {hash}: {e}")))?,
                false => text.into_bytes(),
            });
            if sheaf_numeric::canonical_json::hash_bytes(&bytes) != hash {
                return Err(corrupt(format!("document {hash} does not match its hash")));
            }
            documents.put_bytes(&hash, bytes).await?;
        }
        next_contents = if has_lines { read_line(file)? } else { None };
    }
    for hash in missing {
        let may_be_stored = blob_source == BlobSource::FileOrStore && packed.record.blobs.contains(&hash);
        if !(may_be_stored && documents.location(&hash).is_ok() && documents.reuse(&hash).await?) {
            return Err(corrupt(format!("document {hash} is missing")));
        }
    }

    // A model must not refer to other documents of the store, or to ones that garbage collection would not protect.
    let ModelRecord { job, artifact, sha256, .. } = &packed.record;
    let VerifiedArtifact { blobs, uses_python } = verify_artifact(documents, job, artifact, sha256).await?;
    if blobs != packed.record.blobs {
        return Err(corrupt("its binary parts are not those of the model"));
    }
    // The file's own value of this field is not trusted.
    let has_imported_code = uses_python || job.uses_python();
    Ok(ModelRecord { has_imported_code, carried: None, ..packed.record })
}
