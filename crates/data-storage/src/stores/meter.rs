//! Counts the requests that a job, a query or a task sends to object stores.
//!
//! The HTTP client counts, so retries and the pages of a listing are included. Clients are shared, so the meter reaches
//! them in a task-local variable. [`RequestMeter::scope`] sets it for a future, and [`MeteredStore`] for every call,
//! whichever task makes it.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt as _};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, RenameOptions, Result,
};
use serde::{Deserialize, Serialize};

tokio::task_local! {
    static CURRENT: RequestMeter;
}

/// The requests that some work has sent to object stores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    /// The number of requests.
    pub requests: u64,
    /// The size of the bodies of the requests and of their responses.
    pub bytes: u64,
    /// The length of the longest chain of requests of which each began after the one before it had ended.
    pub rounds: u64,
}

impl RequestCounts {
    /// Adds the requests of work that ran at the same time.
    pub fn add_concurrent(&mut self, other: Self) {
        *self = Self {
            requests: self.requests + other.requests,
            bytes: self.bytes + other.bytes,
            rounds: self.rounds.max(other.rounds),
        };
    }

    /// Adds the requests of work that ran afterwards.
    pub fn add_later(&mut self, other: Self) {
        self.add_concurrent(Self { rounds: self.rounds + other.rounds, ..other });
    }
}

/// A counter of requests. Clones share the counts.
#[derive(Debug, Clone, Default)]
pub struct RequestMeter(Arc<Mutex<RequestCounts>>);

/// Work that is under way: one request, or a task in another process.
#[derive(Debug)]
pub struct MeteredWork {
    meter: RequestMeter,
    earlier_rounds: u64,
}

impl RequestMeter {
    /// Returns the meter of the enclosing [`Self::scope`], or one that nobody reads.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Counts the requests of a future. Those of tasks that it spawns count only through a metered handle.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }

    /// Returns the counts so far.
    pub fn read(&self) -> RequestCounts {
        *self.lock()
    }

    /// Returns the counts so far, and resets them.
    pub fn take(&self) -> RequestCounts {
        std::mem::take(&mut self.lock())
    }

    /// Starts work whose rounds follow those of everything that has finished.
    pub fn begin(&self) -> MeteredWork {
        MeteredWork { meter: self.clone(), earlier_rounds: self.lock().rounds }
    }

    fn lock(&self) -> MutexGuard<'_, RequestCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn scope_stream<T: 'static>(&self, mut items: BoxStream<'static, T>) -> BoxStream<'static, T> {
        let meter = self.clone();
        stream::poll_fn(move |context| CURRENT.sync_scope(meter.clone(), || items.poll_next_unpin(context))).boxed()
    }
}

impl MeteredWork {
    /// Adds the requests of the work to its meter.
    pub fn finish(self, counts: RequestCounts) {
        self.meter.lock().add_concurrent(RequestCounts { rounds: self.earlier_rounds + counts.rounds, ..counts });
    }
}

/// An object store whose requests count for one meter.
#[derive(Debug)]
pub(super) struct MeteredStore {
    pub(super) inner: Arc<dyn ObjectStore>,
    pub(super) meter: RequestMeter,
}

impl fmt::Display for MeteredStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for MeteredStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.meter.scope(self.inner.put_opts(location, payload, opts)).await
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.meter.scope(self.inner.put_multipart_opts(location, opts)).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.meter.scope(self.inner.get_opts(location, options)).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.meter.scope_stream(self.inner.delete_stream(locations))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.meter.scope_stream(self.inner.list(prefix))
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.meter.scope_stream(self.inner.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.meter.scope(self.inner.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.meter.scope(self.inner.copy_opts(from, to, options)).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.meter.scope(self.inner.rename_opts(from, to, options)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_the_longest_chain_of_work_that_does_not_overlap() {
        let meter = RequestMeter::default();
        let request = RequestCounts { requests: 1, bytes: 10, rounds: 1 };
        let [slow, first] = [meter.begin(), meter.begin()];
        first.finish(request);
        meter.begin().finish(RequestCounts { requests: 5, bytes: 0, rounds: 3 });
        slow.finish(request);
        assert_eq!(meter.take(), RequestCounts { requests: 7, bytes: 20, rounds: 4 });
        assert_eq!(meter.read(), RequestCounts::default());
    }
}
