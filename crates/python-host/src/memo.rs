//! Memoization of replies in a job's directory. The first stored reply wins, so all workers see the same one.

use sheaf_data_storage::checksum;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{UserCodeReply, UserCodeRequest};
use xxhash_rust::xxh3::Xxh3;

use crate::frame::{read_frame, write_frame};
use crate::store::BlockingStores;

/// Returns the stored reply to a request, or computes and stores it.
pub(crate) fn memoize(
    stores: &BlockingStores,
    job_directory: &str,
    request: &UserCodeRequest<'_>,
    compute: impl FnOnce() -> Result<UserCodeReply, UserCodeError>,
) -> Result<UserCodeReply, UserCodeError> {
    let files = JsonStore { stores: stores.registry.clone(), base: job_directory.to_owned() };
    let name = format!("python/{:032x}", hash_request(request).map_err(describe_encoding_error)?);
    let corrupt = || UserCodeError::Unavailable(format!("{} is missing or corrupt; check the store", files.location(&name)));
    let read = || -> Result<Option<UserCodeReply>, UserCodeError> {
        let (reader, key) = (files.clone(), name.clone());
        let Some(sealed) = stores.wait_for(async move { reader.read_bytes(&key).await })? else { return Ok(None) };
        checksum::unseal(&name, &sealed).and_then(|content| decode(&content)).map(Some).ok_or_else(corrupt)
    };
    if let Some(reply) = read()? {
        return Ok(reply);
    }
    let (reply, mut content) = (compute()?, Vec::new());
    let payloads: Vec<&[u8]> = reply.payloads.iter().map(Vec::as_slice).collect();
    write_frame(&mut content, reply.result.get().as_bytes(), &payloads).map_err(describe_encoding_error)?;
    let (writer, key, sealed) = (files.clone(), name.clone(), checksum::seal(&name, content));
    let is_first = stores.wait_for(async move { writer.create_bytes(&key, sealed).await })?;
    if is_first { Ok(reply) } else { read()?.ok_or_else(corrupt) }
}

fn hash_request(request: &UserCodeRequest<'_>) -> serde_json::Result<u128> {
    let lengths: Vec<usize> = request.payloads.iter().map(|payload| payload.len()).collect();
    let header = (request.environment, request.handler, request.arguments, request.bundles, lengths);
    let mut hasher = Xxh3::new();
    hasher.update(&serde_json::to_vec(&header)?);
    for payload in request.payloads {
        hasher.update(payload);
    }
    Ok(hasher.digest128())
}

fn decode(content: &[u8]) -> Option<UserCodeReply> {
    let (json, payloads) = read_frame(content).ok()?;
    Some(UserCodeReply { result: serde_json::from_slice(&json).ok()?, payloads })
}

fn describe_encoding_error(error: impl std::fmt::Display) -> UserCodeError {
    UserCodeError::Failed(format!("failed to encode a Python call: {error}"))
}
