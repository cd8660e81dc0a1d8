//! Kept results: a log-structured map from the hash of a row to a function's result for it, which outlives jobs.
//!
//! [`sheaf_data_storage::kept_results`] describes its files.
//!
//! A process reads the hashes once per job, and a segment when it needs one of its rows. Of several results for a row, the
//! oldest counts. Writers need no coordination, and a file that has been removed only makes its rows new again.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::kept_results::{INDEXES_DIR, NAME_FILE, SEGMENTS_DIR, locate_namespace};
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::UserCodeScope;
use xxhash_rust::xxh3::xxh3_128;

use crate::lock;
use crate::store::{BlockingStores, StoredFrame};

const HASH_BYTES: usize = 16;
/// The number of segments that get one index.
const INDEX_SEGMENTS: usize = 64;
/// The age at which a reader indexes a segment, because its writer no longer will.
const ABANDONED_AGE: Duration = Duration::from_secs(3600);
/// The size of the segments that a process holds in memory for one function of a job.
const CACHE_BYTES: usize = 32 << 20;
const CONCURRENT_READS: usize = 32;

/// The kept results that the running jobs of this process have opened, by job and directory.
#[derive(Default)]
pub(crate) struct KeptResults(Mutex<BTreeMap<(String, String), Arc<KeptFunction>>>);

impl KeptResults {
    /// Returns the results of the function with this ID. Only the scope decides which namespace they belong to.
    pub(crate) fn open(
        &self,
        stores: &BlockingStores,
        scope: &UserCodeScope,
        id: &str,
    ) -> Result<Arc<KeptFunction>, UserCodeError> {
        let Some(job) = scope.job.clone().filter(|_| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit())) else {
            return Err(UserCodeError::Failed(format!("`{id}` does not name the kept results of a job")));
        };
        let directory = locate_namespace(&scope.namespace).map_err(|error| UserCodeError::Failed(error.message))?;
        let base = join(&scope.store, &join(&directory, id));
        let files = JsonStore { stores: stores.registry.clone(), base: base.clone() };
        let create = || Arc::new(KeptFunction { files, state: Mutex::default() });
        Ok(Arc::clone(lock(&self.0).entry((job, base)).or_insert_with(create)))
    }

    /// Frees the memory of a job.
    pub(crate) fn close_job(&self, job: &str) {
        lock(&self.0).retain(|(owner, _), _| owner != job);
    }
}

/// The kept results of one function, as one job of this process sees them.
pub(crate) struct KeptFunction {
    files: JsonStore,
    state: Mutex<KeptState>,
}

#[derive(Default)]
struct KeptState {
    is_loaded: bool,
    segments: Vec<String>,
    /// The position in `segments` for the first half of each hash. The runner compares the whole hash.
    rows: HashMap<u64, u32>,
    /// The names and the hashes of the segments that this process is to index.
    unindexed: Vec<(String, Vec<u8>)>,
    /// The payloads of the most recently used segments, oldest first.
    cache: VecDeque<(String, Vec<Vec<u8>>)>,
    cache_bytes: usize,
}

impl KeptState {
    fn add_segment(&mut self, name: &str, hashes: &[u8]) {
        let position = self.segments.len() as u32;
        self.segments.push(name.to_owned());
        for key in list_keys(hashes) {
            let known = self.rows.entry(key).or_insert(position);
            if name < self.segments[*known as usize].as_str() {
                *known = position;
            }
        }
    }

    /// Notes that a segment has no index. Returns the segments of the next index once there are enough.
    fn add_unindexed(&mut self, name: String, hashes: Vec<u8>) -> Option<Vec<(String, Vec<u8>)>> {
        self.unindexed.push((name, hashes));
        (self.unindexed.len() >= INDEX_SEGMENTS).then(|| std::mem::take(&mut self.unindexed))
    }

    fn cache_segment(&mut self, name: &str, payloads: Vec<Vec<u8>>) {
        let measure = |payloads: &[Vec<u8>]| payloads.iter().map(Vec::len).sum::<usize>();
        self.cache_bytes += measure(&payloads);
        self.cache.push_back((name.to_owned(), payloads));
        while self.cache_bytes > CACHE_BYTES
            && let Some((_, evicted)) = self.cache.pop_front()
        {
            self.cache_bytes -= measure(&evicted);
        }
    }
}

fn list_keys(hashes: &[u8]) -> impl Iterator<Item = u64> {
    hashes.as_chunks::<HASH_BYTES>().0.iter().map(|hash| (u128::from_be_bytes(*hash) >> u64::BITS) as u64)
}

/// Returns the beginning of the name of a segment that was written `age` ago.
fn format_time(age: Duration) -> String {
    format!("{SEGMENTS_DIR}{:013}", UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(age).as_millis())
}

impl KeptFunction {
    /// Returns the names of the segments that have any of these rows, oldest first.
    pub(crate) fn find(&self, stores: &BlockingStores, hashes: &[u8]) -> Result<BTreeSet<String>, UserCodeError> {
        let mut state = lock(&self.state);
        if !state.is_loaded {
            *state = self.load(stores)?;
        }
        let positions: BTreeSet<u32> = list_keys(hashes).filter_map(|key| state.rows.get(&key).copied()).collect();
        Ok(positions.into_iter().map(|position| state.segments[position as usize].clone()).collect())
    }

    fn load(&self, stores: &BlockingStores) -> Result<KeptState, UserCodeError> {
        let files = self.files.clone();
        let listing = stores.wait_for(async move { files.list("").await })?;
        let list_directory =
            |prefix: &'static str| listing.iter().map(|file| file.name.as_str()).filter(move |name| name.starts_with(prefix));
        let mut unread: BTreeSet<&str> = list_directory(SEGMENTS_DIR).collect();
        let mut state = KeptState { is_loaded: true, ..KeptState::default() };

        for names in list_directory(INDEXES_DIR).collect::<Vec<_>>().chunks(CONCURRENT_READS) {
            for index in stores.read_frames(&self.files, names)?.into_iter().flatten() {
                let segments: Vec<String> = serde_json::from_slice(&index.json).unwrap_or_default();
                for (segment, hashes) in segments.iter().zip(&index.payloads).filter(|(name, _)| unread.remove(name.as_str())) {
                    state.add_segment(segment, hashes);
                }
            }
        }

        // Workers that do this at the same time write the same indexes.
        let abandoned_before = format_time(ABANDONED_AGE);
        for names in unread.into_iter().collect::<Vec<_>>().chunks(CONCURRENT_READS) {
            for (name, segment) in names.iter().zip(stores.read_frames(&self.files, names)?) {
                let Some(StoredFrame { payloads, .. }) = segment else { continue };
                let hashes = payloads.first().cloned().unwrap_or_default();
                state.add_segment(name, &hashes);
                state.cache_segment(name, payloads);
                if *name < abandoned_before.as_str()
                    && let Some(segments) = state.add_unindexed(name.to_string(), hashes)
                {
                    self.write_index(stores, &segments)?;
                }
            }
        }
        state.unindexed.clear();
        Ok(state)
    }

    /// Returns the hashes and the results of a segment, or nothing if it has been removed.
    pub(crate) fn read(&self, stores: &BlockingStores, name: &str) -> Result<Vec<Vec<u8>>, UserCodeError> {
        if !name.strip_prefix(SEGMENTS_DIR).is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-'))
        {
            return Err(UserCodeError::Failed(format!("`{name}` is not a segment of kept results")));
        }
        if let Some((_, payloads)) = lock(&self.state).cache.iter().rfind(|(cached, _)| cached == name) {
            return Ok(payloads.clone());
        }
        let Some(segment) = stores.read_frame(&self.files, name)? else { return Ok(Vec::new()) };
        lock(&self.state).cache_segment(name, segment.payloads.clone());
        Ok(segment.payloads)
    }

    /// Keeps the results of the rows with these hashes.
    pub(crate) fn add(&self, stores: &BlockingStores, label: &str, hashes: &[u8], results: &[u8]) -> Result<(), UserCodeError> {
        if lock(&self.state).unindexed.is_empty() {
            let (files, label) = (self.files.clone(), label.to_owned());
            stores.wait_for(async move { files.create_bytes(NAME_FILE, label.into()).await })?;
        }
        let rows = hashes.len() / HASH_BYTES;
        let name = format!("{}-{rows}-{:032x}", format_time(Duration::ZERO), xxh3_128(hashes) ^ xxh3_128(results));
        stores.create_frame(&self.files, &name, b"null", &[hashes, results])?;

        let mut state = lock(&self.state);
        state.add_segment(&name, hashes);
        let index = state.add_unindexed(name, hashes.to_vec());
        drop(state);
        index.map_or(Ok(()), |segments| self.write_index(stores, &segments))
    }

    fn write_index(&self, stores: &BlockingStores, segments: &[(String, Vec<u8>)]) -> Result<(), UserCodeError> {
        let (names, hashes): (Vec<&str>, Vec<&[u8]>) =
            segments.iter().map(|(name, hashes)| (name.as_str(), hashes.as_slice())).unzip();
        let names = serde_json::json!(names).to_string();
        let name = format!("{INDEXES_DIR}{:032x}", xxh3_128(names.as_bytes()));
        stores.create_frame(&self.files, &name, names.as_bytes(), &hashes).map(drop)
    }
}
