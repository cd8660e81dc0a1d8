//! Spill files of per-shard state, which an algorithm keeps between steps, such as the bins and scores of trees.
//!
//! The algorithm serializes the state of a shard as a list of byte *sections*. A file holds the checksummed sections of
//! one shard and is updated in place: a save only writes the sections that changed or moved. The section table stays in
//! memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sheaf_errors::LearnError;
use sheaf_learn_core::spill::{SectionSource, StateSection};
use xxhash_rust::xxh3::xxh3_128;

use crate::cache::spill::SpillFile;

const EXTENSION: &str = "state";

/// State can be recomputed, so it leaves a twentieth of the disk free for data that cannot, such as shuffle files.
const DISK_RESERVE_DIVISOR: u64 = 20;
/// The upper limit of that reserve.
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// The state files in a worker's spill directory.
pub(crate) struct StateDirectory {
    path: PathBuf,
    next_file_number: AtomicU64,
    /// The total size of the state files.
    bytes: AtomicU64,
}

impl StateDirectory {
    /// Uses an existing directory that belongs to this process.
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), next_file_number: AtomicU64::new(0), bytes: AtomicU64::new(0) }
    }

    /// Returns the path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the total size of the state files.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Creates an empty state file.
    pub(crate) fn create(self: &Arc<Self>) -> io::Result<StateFile> {
        let number = self.next_file_number.fetch_add(1, Ordering::Relaxed);
        let (file, _) = SpillFile::create(&self.path.join(format!("{number}.{EXTENSION}")))?;
        Ok(StateFile { directory: Arc::clone(self), file, sections: Vec::new(), bytes: 0 })
    }

    /// Deletes all state files to free disk space, and returns whether there were any. Their owners notice at the next
    /// access and recompute the state.
    pub(crate) fn delete_all(&self) -> bool {
        let paths = std::fs::read_dir(&self.path).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION)) {
            if let Err(error) = std::fs::remove_file(&path) {
                tracing::debug!(file = %path.display(), %error, "state file not deleted");
            }
        }
        // The count includes files that another thread has just deleted.
        self.bytes() > 0
    }

    /// Fails if `bytes` more would leave less than the reserve free.
    fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(self.path.as_path())?;
        let (total, free) = (disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize));
        // Some file systems report no size at all.
        if total == 0 || free >= bytes + (total / DISK_RESERVE_DIVISOR).min(MAX_RESERVE_BYTES) {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::StorageFull, format!("only {free} bytes of the disk are free")))
    }
}

/// The position and checksum of a section in its file.
#[derive(Clone, Copy)]
struct SectionEntry {
    offset: u64,
    length: usize,
    /// The checksum is also used to detect changes, so it has 128 bits: a collision would leave stale state on disk.
    checksum: u128,
}

/// The spilled state of one shard. The file is deleted when this is dropped.
pub(crate) struct StateFile {
    directory: Arc<StateDirectory>,
    file: SpillFile,
    sections: Vec<SectionEntry>,
    /// The size of the file, which never shrinks.
    bytes: u64,
}

impl StateFile {
    /// Returns the total length of the saved sections.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.sections.iter().map(|section| section.length as u64).sum()
    }

    /// Saves a newer version of the same shard's state, and returns the file and the number of bytes written. A failure
    /// deletes the file, because it may then hold parts of two versions.
    pub(crate) fn save(mut self, sections: &[StateSection<'_>]) -> io::Result<(Self, u64)> {
        let bytes: u64 = sections.iter().map(|section| section.bytes.len() as u64).sum();
        if bytes > self.bytes {
            self.directory.check_free_space(bytes - self.bytes)?;
            self.directory.bytes.fetch_add(bytes - self.bytes, Ordering::Relaxed);
            self.bytes = bytes;
        }
        let file = File::options().write(true).open(self.file.path())?;
        let (mut entries, mut offset, mut written_bytes) = (Vec::with_capacity(sections.len()), 0, 0);
        for (index, section) in sections.iter().enumerate() {
            let length = section.bytes.len();
            let saved_entry =
                self.sections.get(index).filter(|saved_entry| (saved_entry.offset, saved_entry.length) == (offset, length));
            let checksum = match saved_entry {
                // A constant section at the same position cannot have changed, so skip hashing it.
                Some(saved_entry) if section.is_constant => saved_entry.checksum,
                _ => xxh3_128(&section.bytes),
            };
            if saved_entry.is_none_or(|saved_entry| saved_entry.checksum != checksum) {
                file.write_all_at(&section.bytes, offset)?;
                written_bytes += length as u64;
            }
            entries.push(SectionEntry { offset, length, checksum });
            offset += length as u64;
        }
        self.sections = entries;
        Ok((self, written_bytes))
    }

    /// Opens the file for reading.
    pub(crate) fn open(&self) -> io::Result<StateFileReader<'_>> {
        Ok(StateFileReader { file: File::open(self.file.path())?, sections: &self.sections })
    }
}

impl Drop for StateFile {
    fn drop(&mut self) {
        self.directory.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Reads the sections of a state file and verifies their checksums.
pub(crate) struct StateFileReader<'a> {
    file: File,
    sections: &'a [SectionEntry],
}

impl SectionSource for StateFileReader<'_> {
    fn lengths(&self) -> Vec<usize> {
        self.sections.iter().map(|section| section.length).collect()
    }

    fn read(&mut self, section: usize, out: &mut [u8]) -> Result<(), LearnError> {
        let SectionEntry { offset, checksum, .. } = self.sections[section];
        self.file.read_exact_at(out, offset).map_err(|e| LearnError::Data(format!("cannot read section {section}: {e}")))?;
        if xxh3_128(out) != checksum {
            return Err(LearnError::Data(format!("section {section} is damaged: its checksum differs")));
        }
        Ok(())
    }
}
