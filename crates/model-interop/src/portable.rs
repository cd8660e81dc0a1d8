//! Portable model files, for copying a model between registries.
//!
//! A file holds the model's record and the documents that it references, which are the model artifact and the training
//! profile. The documents are content-addressed, so they are copied verbatim to preserve their hashes.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_model_registry::models::ModelRecord;

/// The bytes that every portable model file starts with.
pub const MAGIC_PREFIX: &[u8] = b"{\"sheaf_model\":";
/// Version of the format.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct PortableModel {
    /// The format version. It must be the first field, because `MAGIC_PREFIX` matches it.
    sheaf_model: u32,
    record: ModelRecord,
    /// The content of each document, by hash. The record's blobs are encoded as Base64.
    documents: BTreeMap<String, String>,
}

/// Serializes a model as a portable file.
///
/// # Errors
/// Returns an error if a document cannot be read.
pub async fn pack(record: &ModelRecord, documents: &DocumentStore) -> Result<Vec<u8>, ExecutionError> {
    let mut contents = BTreeMap::new();
    for hash in record.document_hashes() {
        let bytes = documents.get_bytes(hash).await?;
        let text =
            if record.blobs.contains(hash) { Ok(BASE64_STANDARD.encode(&bytes)) } else { String::from_utf8(bytes.to_vec()) };
        let text = text.map_err(|_| ExecutionError::internal(format!("document {hash} is not valid UTF-8")))?;
        contents.insert(hash.clone(), text);
    }
    // The name, version and exported files belong to this registry, so they are not copied.
    let record = ModelRecord { name: None, version: None, exports: BTreeMap::new(), ..record.clone() };
    let packed = PortableModel { sheaf_model: FORMAT, record, documents: contents };
    serde_json::to_vec(&packed).map_err(|e| ExecutionError::internal(format!("failed to serialize the model: {e}")))
}

/// Stores the documents of a portable file and returns its record, which the caller then publishes. It runs no code.
///
/// # Errors
/// Returns an error if the file is corrupt or has an unsupported version, or if the store fails.
pub async fn unpack(bytes: &[u8], documents: &DocumentStore) -> Result<ModelRecord, ExecutionError> {
    let corrupt =
        |detail: String| ExecutionError::new(ExecutionErrorKind::Data, format!("the file is corrupt or truncated: {detail}"));
    let packed: PortableModel = serde_json::from_slice(bytes).map_err(|e| corrupt(e.to_string()))?;
    if packed.sheaf_model != FORMAT {
        let message = format!(
            "the file has format version {}, but this release reads only version {FORMAT}; upgrade Sheaf",
            packed.sheaf_model
        );
        return Err(ExecutionError::new(ExecutionErrorKind::Data, message));
    }
    for hash in packed.record.document_hashes() {
        let text = packed.documents.get(hash).ok_or_else(|| corrupt(format!("document {hash} is missing")))?;
        let bytes = Bytes::from(match packed.record.blobs.contains(hash) {
            true => BASE64_STANDARD.decode(text).map_err(|e| corrupt(format!("document {hash}: {e}")))?,
            false => text.clone().into_bytes(),
        });
        let actual_hash = sheaf_numeric::canonical_json::hash_bytes(&bytes);
        if actual_hash != *hash {
            return Err(corrupt(format!("document {hash} does not match its hash")));
        }
        documents.put_bytes(hash, bytes).await?;
    }
    // A model must not refer to other documents of the store, or to ones that garbage collection would not protect.
    let artifact = ModelArtifact::load(documents, &packed.record.artifact, &packed.record.sha256).await?;
    if artifact.list_blobs(&packed.record.job) != packed.record.blobs {
        return Err(corrupt("its binary parts are not those of the model".into()));
    }
    // The file's own value of this field is not trusted.
    let has_imported_code = artifact.uses_python() || packed.record.job.uses_python();
    Ok(ModelRecord { has_imported_code, carried: None, ..packed.record })
}
