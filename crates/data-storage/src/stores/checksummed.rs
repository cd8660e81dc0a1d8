//! Uploads and downloads of objects with checksums. [`crate::checksum`] describes the formats.

use std::path::Path as FsPath;

use bytes::Bytes;
use tokio::io::AsyncReadExt as _;

use super::StoreRegistry;
use super::uploads::UPLOAD_PART_BYTES;
use crate::checksum::{self, BlockChecksums, SIDECAR_SUFFIX};
use crate::error::DataError;

impl StoreRegistry {
    /// Writes a content-addressed object and the checksums of its blocks, unless they exist. The caller must not refer
    /// to the object before this returns.
    pub async fn put_with_block_checksums(&self, location: &str, bytes: Bytes) -> Result<(), DataError> {
        let sidecar = BlockChecksums::encode(self.resolve(location)?.1.filename().unwrap_or_default(), &bytes);
        let sidecar_location = format!("{location}{SIDECAR_SUFFIX}");
        let puts = (self.put_content_addressed(location, bytes), self.put_content_addressed(&sidecar_location, sidecar));
        futures::future::try_join(puts.0, puts.1).await.map(drop)
    }

    /// Uploads a local file as a sealed object, replacing any existing one.
    pub async fn put_sealed_file(&self, location: &str, file: &FsPath) -> Result<(), DataError> {
        let read_error = |source| DataError::Spill { action: "read rows", source };
        // A multipart upload takes at least three requests.
        if tokio::fs::metadata(file).await.map_err(read_error)?.len() <= UPLOAD_PART_BYTES as u64 {
            let content = tokio::fs::read(file).await.map_err(read_error)?;
            return self.put_atomic(location, checksum::seal(location, content)).await;
        }
        let (name, path) = (location.to_owned(), file.to_owned());
        let seal = run_blocking(move || checksum::compute_seal(&name, std::fs::File::open(path)?)).await.map_err(read_error)?;
        let content = tokio::fs::File::open(file).await.map_err(read_error)?;
        self.put_in_parts(location, content.chain(std::io::Cursor::new(seal))).await
    }

    /// Downloads a sealed object to a local file, which appears only if the content matches its checksum.
    pub async fn get_sealed_file(&self, location: &str, file: &FsPath) -> Result<(), DataError> {
        let sealed = file.with_added_extension("sealed");
        self.get_file(location, &sealed).await?;
        let (name, file) = (location.to_owned(), file.to_owned());
        let unseal = move || match checksum::unseal_file(&name, &sealed)? {
            true => std::fs::rename(&sealed, file).map(|()| true),
            false => std::fs::remove_file(&sealed).map(|()| false),
        };
        match run_blocking(unseal).await.map_err(|source| DataError::Spill { action: "write rows", source })? {
            true => Ok(()),
            false => Err(DataError::Corrupt { location: location.to_owned() }),
        }
    }
}

async fn run_blocking<T: Send + 'static>(task: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> std::io::Result<T> {
    tokio::task::spawn_blocking(task).await.map_err(std::io::Error::other)?
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::stores::StoreOptions;

    #[tokio::test]
    async fn a_sealed_file_round_trips_and_a_damaged_one_never_appears() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        let (source, object, copy) = (root.join("source"), root.join("object"), root.join("local/data.arrow"));
        for size in [0, 100, UPLOAD_PART_BYTES + 1] {
            std::fs::write(&source, vec![7; size]).unwrap();
            stores.put_sealed_file(object.to_str().unwrap(), &source).await.unwrap();
            stores.get_sealed_file(object.to_str().unwrap(), &copy).await.unwrap();
            assert!(std::fs::read(&copy).unwrap() == vec![7; size], "the copy of {size} bytes differs");
            std::fs::remove_file(&copy).unwrap();

            let mut bytes = std::fs::read(&object).unwrap();
            bytes[size / 2] ^= 1;
            std::fs::write(&object, bytes).unwrap();
            let error = stores.get_sealed_file(object.to_str().unwrap(), &copy).await.unwrap_err();
            assert!(matches!(error, DataError::Corrupt { .. }), "{size} bytes: {error:?}");
            assert_eq!(std::fs::read_dir(root.join("local")).unwrap().count(), 0);
        }
    }
}
