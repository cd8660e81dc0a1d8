//! Spliced files: local files with ranges whose content is in other objects. S3 copies such a range into an upload
//! itself, so that its bytes are neither downloaded nor uploaded again.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use crc32fast::Hasher;
use futures::{StreamExt as _, TryStreamExt as _};

use super::StoreRegistry;
use super::s3_copy::PartCopier;
use super::uploads::{MAX_CONCURRENT_PARTS, StagedUpload, UPLOAD_PART_BYTES, read_error};
use crate::error::DataError;

/// The smallest size that S3 allows for a part that is not the last.
pub const MIN_PART_BYTES: u64 = 5 << 20;

/// A range of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRange {
    /// The object.
    pub location: String,
    /// The range in it.
    pub bytes: Range<u64>,
    /// The checksum of the range.
    pub crc32: u32,
}

impl StoredRange {
    fn count_bytes(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    fn to_hasher(&self) -> Hasher {
        Hasher::new_with_initial_len(self.crc32, self.count_bytes())
    }
}

/// The ranges of a local file that stand for stored ones, with their offsets in the file.
#[derive(Debug, Default)]
pub struct SplicedRanges(Vec<(u64, StoredRange)>);

impl SplicedRanges {
    /// Adds a range that follows all earlier ones.
    pub fn push(&mut self, offset: u64, range: StoredRange) {
        match self.0.last_mut() {
            Some((start, last))
                if *start + last.count_bytes() == offset
                    && last.location == range.location
                    && last.bytes.end == range.bytes.start =>
            {
                let mut hasher = last.to_hasher();
                hasher.combine(&range.to_hasher());
                (last.bytes.end, last.crc32) = (range.bytes.end, hasher.finalize());
            }
            _ => self.0.push((offset, range)),
        }
    }

    /// Returns whether the whole content is local.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Divides a file into parts, each of which ends with the first segment that makes it large enough.
    fn plan_parts(&self, file_bytes: u64) -> Vec<Vec<Segment<'_>>> {
        let divide = |gap: Range<u64>| {
            let end = gap.end;
            gap.step_by(UPLOAD_PART_BYTES).map(move |start| Segment::Local(start..end.min(start + UPLOAD_PART_BYTES as u64)))
        };
        let (mut segments, mut position) = (Vec::new(), 0);
        for (offset, range) in &self.0 {
            segments.extend(divide(position..*offset).chain([Segment::Stored(range)]));
            position = offset + range.count_bytes();
        }
        segments.extend(divide(position..file_bytes));

        let mut parts: Vec<Vec<Segment<'_>>> = Vec::new();
        for segment in segments {
            match parts.last_mut() {
                Some(part) if part.iter().map(Segment::count_bytes).sum::<u64>() < MIN_PART_BYTES => part.push(segment),
                _ => parts.push(vec![segment]),
            }
        }
        parts
    }
}

enum Segment<'a> {
    Local(Range<u64>),
    Stored(&'a StoredRange),
}

impl Segment<'_> {
    fn count_bytes(&self) -> u64 {
        match self {
            Self::Local(bytes) => bytes.end - bytes.start,
            Self::Stored(range) => range.count_bytes(),
        }
    }
}

impl StoreRegistry {
    /// Returns whether the store of `destination` may be able to copy ranges of `source` into an upload.
    pub fn can_copy_parts(&self, source: &str, destination: &str) -> bool {
        self.find_copier(source).zip(self.find_copier(destination)).is_some_and(|(left, right)| left.has_service_of(right))
    }

    fn find_copier(&self, location: &str) -> Option<&PartCopier> {
        self.find_bucket(location)?.client.copier.as_deref()
    }

    /// Reads a range, and verifies its checksum.
    pub async fn read_stored_range(&self, range: &StoredRange) -> Result<Bytes, DataError> {
        let (content, _) = self.get_range(&range.location, range.bytes.clone()).await?;
        let is_intact = content.len() as u64 == range.count_bytes() && crc32fast::hash(&content) == range.crc32;
        if is_intact { Ok(content) } else { Err(DataError::Corrupt { location: range.location.clone() }) }
    }

    /// Like [`Self::put_file`], for a spliced file and an object store.
    pub async fn put_spliced_file(&self, location: &str, file: &Path, splices: &SplicedRanges) -> Result<(), DataError> {
        let id = self.start_upload(location).await?;
        let upload = self.upload_spliced_file(location, &id, file, splices).await;
        self.end_upload(location, &id, upload).await
    }

    /// Like [`Self::upload_parts`], for a spliced file.
    pub async fn upload_spliced_file(
        &self,
        location: &str,
        id: &str,
        file: &Path,
        splices: &SplicedRanges,
    ) -> Result<StagedUpload, DataError> {
        let bytes = tokio::fs::metadata(file).await.map_err(read_error)?.len();
        let parts = splices.plan_parts(bytes);
        let writes = parts.iter().enumerate().map(|(index, part)| self.write_part((location, id), index, part, file));
        let mut writes = futures::stream::iter(writes.collect::<Vec<_>>()).buffered(MAX_CONCURRENT_PARTS);

        let (mut parts, mut hasher) = (Vec::new(), Hasher::new());
        while let Some((part, part_hasher)) = writes.try_next().await? {
            parts.push(part);
            hasher.combine(&part_hasher);
        }
        Ok(StagedUpload { id: id.to_owned(), parts, bytes, crc32: hasher.finalize() })
    }

    /// Returns the store's ID of the part, and its checksum.
    async fn write_part(
        &self,
        (location, id): (&str, &str),
        index: usize,
        segments: &[Segment<'_>],
        file: &Path,
    ) -> Result<(String, Hasher), DataError> {
        let (client, path) = self.resolve_upload(location)?;
        if let [Segment::Stored(range)] = segments
            && let (Some(source), Some(copier)) = (self.find_copier(&range.location), self.find_copier(location))
        {
            let source = source.name_source(&self.resolve(&range.location)?.1);
            match self.meter().scope(copier.copy(&source, &range.bytes, (&path, id), index)).await {
                Ok(part) => return Ok((part, range.to_hasher())),
                // The credentials may not cover the source, or the service may have no such request.
                Err(error) => tracing::debug!(location, %error, "the store did not copy a part, so it is uploaded"),
            }
        }

        let (mut content, mut hasher) = (Vec::new(), Hasher::new());
        for segment in segments {
            let bytes = match segment {
                Segment::Local(bytes) => read_local_range(file, bytes.clone()).await.map_err(read_error)?,
                Segment::Stored(range) => self.read_stored_range(range).await?,
            };
            hasher.update(&bytes);
            content.push(bytes);
        }
        let part = self.meter().scope(client.put_part(&path, &id.to_owned(), index, content.into_iter().collect())).await;
        Ok((part.map_err(|e| DataError::store("write", location, e))?.content_id, hasher))
    }
}

async fn read_local_range(path: &Path, bytes: Range<u64>) -> std::io::Result<Bytes> {
    let path = path.to_owned();
    let read = move || {
        let (mut file, mut content) = (std::fs::File::open(path)?, vec![0; (bytes.end - bytes.start) as usize]);
        file.seek(SeekFrom::Start(bytes.start))?;
        file.read_exact(&mut content)?;
        Ok(content.into())
    };
    tokio::task::spawn_blocking(read).await?
}
