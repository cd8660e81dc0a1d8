//! Memoization of replies in a job's directory. The first stored reply wins, so all workers see the same one.
//!
//! A call that computes one row at a time also saves *parts* as it goes, from which a later attempt continues.
//!
//! A reply with failed rows holds only for the job that stored it. A retry of that job stores the next *generation*.

use std::sync::atomic::{AtomicUsize, Ordering};

use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{UserCodeReply, UserCodeRequest};
use xxhash_rust::xxh3::Xxh3;

use crate::store::{BlockingStores, describe_corruption};

/// The result with which a handler marks a reply that has failed rows. It is stored together with the job's ID.
const FAILED_ROWS: &str = "\"failed rows\"";

/// The files of one request.
pub(crate) struct StoredCall<'a> {
    stores: &'a BlockingStores,
    files: JsonStore,
    name: String,
    /// The number of parts that are known to exist.
    parts: AtomicUsize,
}

impl<'a> StoredCall<'a> {
    pub(crate) fn new(
        stores: &'a BlockingStores,
        job_directory: &str,
        request: &UserCodeRequest<'_>,
    ) -> Result<Self, UserCodeError> {
        let hash =
            hash_request(request).map_err(|error| UserCodeError::Failed(format!("cannot encode a Python call: {error}")))?;
        let files = JsonStore { stores: stores.registry.clone(), base: job_directory.to_owned() };
        Ok(Self { stores, files, name: format!("python/{hash:032x}"), parts: AtomicUsize::new(0) })
    }

    /// Returns the stored reply for a job, or computes and stores it.
    pub(crate) fn memoize(
        &self,
        job: Option<&str>,
        compute: impl FnOnce() -> Result<UserCodeReply, UserCodeError>,
    ) -> Result<UserCodeReply, UserCodeError> {
        let own_failure = format!("[{FAILED_ROWS},{}]", serde_json::json!(job));
        let mut name = self.name.clone();
        for generation in 2.. {
            let Some(reply) = self.read_reply(&name)? else { break };
            let result = reply.result.get();
            if result == own_failure || !result.starts_with(&format!("[{FAILED_ROWS},")) {
                return Ok(reply);
            }
            name = format!("{}-{generation}", self.name);
        }

        let reply = compute()?;
        let result = if reply.result.get() == FAILED_ROWS { own_failure.as_str() } else { reply.result.get() };
        let payloads: Vec<&[u8]> = reply.payloads.iter().map(Vec::as_slice).collect();
        match self.stores.create_frame(&self.files, &name, result.as_bytes(), &payloads)? {
            true => Ok(reply),
            false => self.read_reply(&name)?.ok_or_else(|| describe_corruption(&self.files, &name)),
        }
    }

    fn read_reply(&self, name: &str) -> Result<Option<UserCodeReply>, UserCodeError> {
        let Some(frame) = self.stores.read_frame(&self.files, name)? else { return Ok(None) };
        let result = serde_json::from_slice(&frame.json).map_err(|_| describe_corruption(&self.files, name))?;
        Ok(Some(UserCodeReply { result, payloads: frame.payloads }))
    }

    /// Returns the parts that earlier attempts have saved. Their numbers have no gaps, so no listing is needed.
    pub(crate) fn read_parts(&self) -> Result<Vec<Vec<u8>>, UserCodeError> {
        let mut parts = Vec::new();
        while let Some(frame) = self.stores.read_frame(&self.files, &self.name_part(parts.len()))? {
            parts.push(frame.payloads.concat());
        }
        self.parts.store(parts.len(), Ordering::Relaxed);
        Ok(parts)
    }

    /// Saves a part under the first free number.
    pub(crate) fn save_part(&self, part: &[u8]) -> Result<(), UserCodeError> {
        loop {
            let name = self.name_part(self.parts.fetch_add(1, Ordering::Relaxed));
            if self.stores.create_frame(&self.files, &name, b"null", &[part])? {
                return Ok(());
            }
        }
    }

    fn name_part(&self, number: usize) -> String {
        format!("{}.{number}", self.name)
    }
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
