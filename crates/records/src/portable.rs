//! A model as one file that another registry takes in whole: its record, and the documents that it names as they are stored, so
//! that their hashes stay.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::documents::Documents;
use crate::fault::{Fault, Kind};
use crate::registry::Record;

/// How a file begins.
pub const BEGIN: &[u8] = b"{\"sheaf_model\":";
/// Version of the format.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Portable {
    sheaf_model: u32,
    record: Record,
    /// Texts by their hashes.
    documents: BTreeMap<String, String>,
}

/// The file of a model.
///
/// # Errors
/// A document cannot be read.
pub async fn pack(record: &Record, documents: &Documents) -> Result<Vec<u8>, Fault> {
    let mut texts = BTreeMap::new();
    for hash in std::iter::once(&record.artifact).chain(&record.training_profile) {
        let bytes = documents.get_bytes(hash).await?;
        let text = String::from_utf8(bytes.to_vec()).map_err(|_| Fault::internal(format!("document {hash} is no text")))?;
        texts.insert(hash.clone(), text);
    }
    // Its place in this registry, and files that lie beside it there, are none of the next one's.
    let record = Record { name: None, version: None, exports: BTreeMap::new(), ..record.clone() };
    let packed = Portable { sheaf_model: FORMAT, record, documents: texts };
    serde_json::to_vec(&packed).map_err(|e| Fault::internal(format!("write the model: {e}")))
}

/// Stores the documents of a file; gives the record, which is still to be published.
///
/// # Errors
/// The file is damaged or of a later version, or the store fails.
pub async fn unpack(bytes: &[u8], documents: &Documents) -> Result<Record, Fault> {
    let damaged = |what: String| Fault::new(Kind::Data, format!("the file is damaged or cut off: {what}"));
    let packed: Portable = serde_json::from_slice(bytes).map_err(|e| damaged(e.to_string()))?;
    if packed.sheaf_model != FORMAT {
        let message = format!("the file has format {}; this program reads format {FORMAT}: use a newer one", packed.sheaf_model);
        return Err(Fault::new(Kind::Data, message));
    }
    for hash in std::iter::once(&packed.record.artifact).chain(&packed.record.training_profile) {
        let text = packed.documents.get(hash).ok_or_else(|| damaged(format!("document {hash} is not there")))?;
        let bytes = Bytes::from(text.clone().into_bytes());
        let found = crate::canonical::hash_bytes(&bytes);
        if found != *hash {
            return Err(damaged(format!("document {hash} has another content")));
        }
        documents.put_bytes(hash, bytes).await?;
    }
    Ok(packed.record)
}
