//! Spill files for encoded shards.
//!
//! The shard cache writes the *parts* of a shard (its columns, target, weights and so on) here when they do not fit in
//! memory. Only this process reads a spill file, so it holds raw values in their in-memory layout. Their types, offsets
//! and checksums stay in memory. The checksum of a part is verified whenever it is read.

use std::fs::File;
use std::io::{BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::buffer::{Buffer, MutableBuffer};
use arrow::datatypes::{ArrowNativeType, ToByteSlice};
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_learn_core::shard::{EncodedColumn, F32Column, NarrowColumn, NarrowLayout, ShardRowLayout, SharedSlice};
use xxhash_rust::xxh3::Xxh3;

use crate::cache::shard_parts::PartValues;

/// A spill file that is deleted when dropped.
#[derive(Debug)]
pub struct SpillFile {
    path: PathBuf,
}

impl SpillFile {
    /// Creates a new file, which is removed when the returned owner is dropped.
    pub(crate) fn create(path: &Path) -> std::io::Result<(Self, File)> {
        let file = File::create_new(path)?;
        Ok((Self { path: path.to_owned() }, file))
    }

    /// Returns the path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        // State files may already have been deleted to free disk space.
        if let Some(error) = std::fs::remove_file(&self.path).err().filter(|e| e.kind() != std::io::ErrorKind::NotFound) {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, file = %self.path.display(), %error, "cannot delete a spill file");
        }
    }
}

/// A reference to one part in a spill file. The file is deleted when its last reference is dropped.
#[derive(Debug, Clone)]
pub struct SpilledPart {
    file: Arc<SpillFile>,
    layout: PartLayout,
    offset: u64,
    bytes: u64,
    checksum: u64,
}

/// The type and the element counts of a spilled part. The variants mirror those of [`PartValues`] and
/// [`EncodedColumn`].
#[derive(Debug, Clone)]
enum PartLayout {
    /// A row layout is small, so it stays in memory and nothing is written.
    RowLayout(ShardRowLayout),
    F32(usize),
    Narrow(NarrowLayout, usize),
    F64(usize),
    Code(usize),
    Sparse {
        offsets: usize,
        entries: usize,
    },
    Packed {
        offsets: usize,
        entries: usize,
    },
    Bytes {
        codes: usize,
        lengths: Vec<u32>,
    },
    Numbers(usize),
    Ids(usize),
}

impl SpilledPart {
    /// Returns the size on disk, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads the part back and verifies its checksum.
    pub fn read(&self) -> Result<PartValues, ExecutionError> {
        let path = &self.file.path;
        let read = || {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(self.offset))?;
            let mut reader = PartReader { file, hash: Xxh3::new() };
            Ok((reader.read_part(&self.layout)?, reader.hash.digest()))
        };
        let (values, checksum) =
            read().map_err(|e: std::io::Error| retryable_fault(format!("read spilled shard {}: {e}", path.display())))?;
        match checksum == self.checksum {
            true => Ok(values),
            false => Err(retryable_fault(format!("spilled shard {} is damaged: its checksum differs", path.display()))),
        }
    }
}

/// Writes parts of a shard to a new file at `path`. If that fails, the partial file is deleted to free the disk space.
pub fn write(path: &Path, shard: u32, parts: &[PartValues]) -> Result<Vec<SpilledPart>, ExecutionError> {
    let bytes: u64 = parts.iter().map(PartValues::bytes).sum();
    let to_spill_error = |e: std::io::Error| {
        let directory = path.parent().unwrap_or(path).display();
        let help = "free disk space, or give the worker another --spill directory or more --memory";
        // `own` marks the error as specific to this machine, so that another worker may succeed.
        ExecutionError {
            own: true,
            ..retryable_fault(format!("spill {bytes} bytes of shard {shard} to {directory}: {e}; {help}"))
        }
    };
    let (owner, file) = SpillFile::create(path).map_err(to_spill_error)?;
    // From here on, an early return drops the owner and deletes the file.
    let owner = Arc::new(owner);
    let mut writer = PartWriter { file: BufWriter::with_capacity(1 << 20, file), hash: Xxh3::new(), bytes: 0 };
    let mut spilled_parts = Vec::new();
    let mut offset = 0;
    for values in parts {
        let layout = writer.write_part(values).map_err(to_spill_error)?;
        let checksum = std::mem::replace(&mut writer.hash, Xxh3::new()).digest();
        let bytes = std::mem::take(&mut writer.bytes);
        spilled_parts.push(SpilledPart { file: Arc::clone(&owner), layout, offset, bytes, checksum });
        offset += bytes;
    }
    writer.file.flush().map_err(to_spill_error)?;
    Ok(spilled_parts)
}

/// Writes the values of parts, and tracks the checksum and size of the current part.
struct PartWriter {
    file: BufWriter<File>,
    hash: Xxh3,
    bytes: u64,
}

impl PartWriter {
    fn write_part(&mut self, values: &PartValues) -> std::io::Result<PartLayout> {
        Ok(match values {
            PartValues::RowLayout(row_layout) => PartLayout::RowLayout(row_layout.clone()),
            PartValues::Column(EncodedColumn::F32(F32Column::Plain(v))) => PartLayout::F32(self.write_slice(v)?),
            PartValues::Column(EncodedColumn::F32(F32Column::Narrow(column))) => {
                let (layout, codes) = column.parts();
                PartLayout::Narrow(layout, self.write_slice(codes)?)
            }
            PartValues::Column(EncodedColumn::F64(v)) => PartLayout::F64(self.write_slice(v)?),
            PartValues::Column(EncodedColumn::Code(v)) => PartLayout::Code(self.write_slice(v)?),
            PartValues::Column(EncodedColumn::Sparse { offsets, entries }) => {
                let indices: Vec<u32> = entries.iter().map(|(index, _)| *index).collect();
                let numbers: Vec<f32> = entries.iter().map(|(_, number)| *number).collect();
                let offsets = self.write_slice(offsets)?;
                self.write_slice(&indices)?;
                PartLayout::Sparse { offsets, entries: self.write_slice(&numbers)? }
            }
            PartValues::Column(EncodedColumn::Packed { offsets, entries }) => {
                PartLayout::Packed { offsets: self.write_slice(offsets)?, entries: self.write_slice(entries)? }
            }
            PartValues::Column(EncodedColumn::Bytes { codes, values }) => {
                let codes = self.write_slice(codes)?;
                values.iter().try_for_each(|value| self.write_bytes(value))?;
                PartLayout::Bytes { codes, lengths: values.iter().map(|value| value.len() as u32).collect() }
            }
            PartValues::Numbers(v) => PartLayout::Numbers(self.write_slice(v)?),
            PartValues::Ids(v) => {
                let ids: Vec<i128> = v.iter().map(|id| *id as i128).collect();
                PartLayout::Ids(self.write_slice(&ids)?)
            }
        })
    }

    /// Writes the raw bytes of `values` and returns the number of elements.
    fn write_slice<T: ArrowNativeType>(&mut self, values: &[T]) -> std::io::Result<usize> {
        self.write_bytes(values.to_byte_slice())?;
        Ok(values.len())
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes)
    }
}

/// Reads the values of one part and computes their checksum.
struct PartReader {
    file: File,
    hash: Xxh3,
}

impl PartReader {
    fn read_part(&mut self, layout: &PartLayout) -> std::io::Result<PartValues> {
        Ok(match layout {
            PartLayout::RowLayout(row_layout) => PartValues::RowLayout(row_layout.clone()),
            PartLayout::F32(n) => PartValues::Column(EncodedColumn::F32(self.read_vec(*n)?.into())),
            PartLayout::Narrow(layout, n) => {
                let column = NarrowColumn::from_parts(layout.clone(), self.read_vec(*n)?);
                PartValues::Column(EncodedColumn::F32(F32Column::Narrow(column)))
            }
            PartLayout::F64(n) => PartValues::Column(EncodedColumn::F64(self.read_vec(*n)?.into())),
            PartLayout::Code(n) => PartValues::Column(EncodedColumn::Code(self.read_vec(*n)?.into())),
            PartLayout::Sparse { offsets, entries } => {
                let offsets: SharedSlice<u32> = self.read_vec(*offsets)?.into();
                let (indices, numbers) = (self.read_vec::<u32>(*entries)?, self.read_vec::<f32>(*entries)?);
                PartValues::Column(EncodedColumn::Sparse { offsets, entries: indices.into_iter().zip(numbers).collect() })
            }
            PartLayout::Packed { offsets, entries } => {
                let offsets = self.read_vec(*offsets)?.into();
                PartValues::Column(EncodedColumn::Packed { offsets, entries: self.read_vec(*entries)?.into() })
            }
            PartLayout::Bytes { codes, lengths } => {
                let codes = self.read_vec(*codes)?.into();
                let value = |length: &u32| Ok(self.read_vec::<u8>(*length as usize)?.into_boxed_slice());
                let values = lengths.iter().map(value).collect::<std::io::Result<Vec<_>>>()?;
                PartValues::Column(EncodedColumn::Bytes { codes, values: values.into() })
            }
            PartLayout::Numbers(n) => PartValues::Numbers(self.read_vec(*n)?.into()),
            PartLayout::Ids(n) => PartValues::Ids(self.read_vec::<i128>(*n)?.into_iter().map(|id| id as u128).collect()),
        })
    }

    /// Reads `count` values directly into their final buffer.
    fn read_vec<T: ArrowNativeType>(&mut self, count: usize) -> std::io::Result<Vec<T>> {
        let mut buffer = MutableBuffer::from(vec![T::default(); count]);
        self.file.read_exact(buffer.as_slice_mut())?;
        self.hash.update(buffer.as_slice());
        Ok(Buffer::from(buffer).into_vec().expect("made from a vector of this type"))
    }
}

fn retryable_fault(message: String) -> ExecutionError {
    ExecutionError { retry: true, ..ExecutionError::internal(message) }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn parts_of_every_type() -> Vec<PartValues> {
        vec![
            PartValues::RowLayout(ShardRowLayout { split_rows: [2, 0, 1], folds: vec![1, 1] }),
            PartValues::Column(EncodedColumn::F32(vec![1.5, f32::NAN, -0.0].into())),
            PartValues::Column(EncodedColumn::F64(vec![f64::NAN, 0.1, f64::NEG_INFINITY].into())),
            PartValues::Column(EncodedColumn::Code(vec![0, u32::MAX, 7].into())),
            PartValues::Column(EncodedColumn::Sparse {
                offsets: vec![0, 1, 1, 3].into(),
                entries: vec![(2, 1.0), (0, -2.5), (1, 4.0)].into(),
            }),
            PartValues::Column(EncodedColumn::sparse(vec![0, 1, 1, 3], vec![(2, 1.0), (0, -3.0), (1, 4.0)])),
            PartValues::Column(EncodedColumn::from_byte_values([Some(Box::from(&b"grocery"[..])), None, Some(Box::default())])),
            PartValues::Numbers(vec![0.0, 1.0, 1.0].into()),
            PartValues::Ids(vec![0, u128::MAX, 1 << 100].into()),
            PartValues::Column(EncodedColumn::F32(Vec::new().into())),
            PartValues::Column(EncodedColumn::F32(F32Column::from_bytes(-1, [0, 1, 1].repeat(30)))),
            PartValues::Column(EncodedColumn::F32(F32Column::narrow([-3.0, f32::NAN, 200.0].repeat(30)))),
        ]
    }

    #[test]
    fn parts_round_trip_and_the_last_reference_deletes_the_file() {
        let spill_dir = tempfile::tempdir().unwrap();
        let path = spill_dir.path().join("0.parts");
        let parts = parts_of_every_type();
        let spilled = write(&path, 0, &parts).unwrap();
        for (part, spilled) in parts.iter().zip(&spilled).rev() {
            // NaN is not equal to itself, so compare the `Debug` output, which is precise enough here.
            assert_eq!(format!("{:?}", spilled.read().unwrap()), format!("{part:?}"));
        }
        let last = spilled[1].clone();
        drop(spilled);
        assert!(last.read().is_ok());
        drop(last);
        assert!(!path.exists());
    }

    #[test]
    fn corruption_is_detected() {
        let spill_dir = tempfile::tempdir().unwrap();
        let path = spill_dir.path().join("0.parts");
        let spilled = write(&path, 0, &parts_of_every_type()).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[2] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert!(spilled[1].read().unwrap_err().message.contains("checksum"));
        assert!(spilled[2].read().is_ok());
        std::fs::write(&path, &bytes[..10]).unwrap();
        assert!(spilled[2].read().unwrap_err().retry);
    }
}
