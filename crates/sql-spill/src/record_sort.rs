//! External merge sort of small records, for aggregates that make several passes over the sorted values of a group.
//!
//! Passes are plain iterators. One that meets an I/O error ends early, and [`RecordSorter::run`] then returns that error
//! instead of the result.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io::{self, BufRead, BufReader, Read, Write};

use datafusion::common::{DataFusionError, Result};

use crate::spill_file::{SpillSegment, SpillSpace};

/// The number of sorts that share the memory.
const LIVE_SORTS: usize = 4;

/// A value that can be sorted on disk.
pub trait SortRecord: Ord + Clone + 'static {
    /// Writes the record to a spill file.
    fn encode(&self, out: &mut impl Write) -> io::Result<()>;
    /// Reads a record that [`Self::encode`] wrote.
    fn decode(input: &mut impl Read) -> io::Result<Self>;
    /// Returns the memory that the record takes.
    fn memory_bytes(&self) -> usize;
}

impl SortRecord for i64 {
    fn encode(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&self.to_le_bytes())
    }

    fn decode(input: &mut impl Read) -> io::Result<Self> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        Ok(Self::from_le_bytes(bytes))
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
    }
}

impl SortRecord for Vec<u8> {
    fn encode(&self, out: &mut impl Write) -> io::Result<()> {
        (self.len() as i64).encode(out)?;
        out.write_all(self)
    }

    fn decode(input: &mut impl Read) -> io::Result<Self> {
        let mut bytes = vec![0; i64::decode(input)? as usize];
        input.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.len().next_multiple_of(32)
    }
}

impl<A: SortRecord, B: SortRecord> SortRecord for (A, B) {
    fn encode(&self, out: &mut impl Write) -> io::Result<()> {
        self.0.encode(out)?;
        self.1.encode(out)
    }

    fn decode(input: &mut impl Read) -> io::Result<Self> {
        Ok((A::decode(input)?, B::decode(input)?))
    }

    fn memory_bytes(&self) -> usize {
        self.0.memory_bytes() + self.1.memory_bytes()
    }
}

/// Runs the sorts of one computation, and keeps their first error.
pub struct RecordSorter {
    space: Option<SpillSpace>,
    error: OnceCell<DataFusionError>,
}

impl RecordSorter {
    /// Runs a computation. Without `space`, its sorts stay in memory.
    pub fn run<T>(space: Option<SpillSpace>, computation: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let sorter = Self { space, error: OnceCell::new() };
        let result = computation(&sorter);
        sorter.error.into_inner().map_or(result, Err)
    }

    /// Returns the value, or makes the error that of the whole computation.
    pub fn check<T>(&self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.error.get_or_init(|| error)).ok()
    }

    fn sort_bytes(&self) -> usize {
        self.space.as_ref().map_or(usize::MAX, |space| space.memory_bytes / LIVE_SORTS)
    }

    /// Sorts records, and spills those that exceed the memory.
    pub fn sort<T: SortRecord>(&self, records: impl Iterator<Item = T>) -> Result<SortedRecords<'_, T>> {
        let mut sorted = SortedRecords { sorter: self, buffer: Vec::<T>::new(), runs: Vec::new(), count: 0 };
        let mut records = records.peekable();
        let mut shared_file = None;
        while records.peek().is_some() {
            let mut bytes = 0;
            for record in records.by_ref() {
                bytes += record.memory_bytes();
                sorted.buffer.push(record);
                if bytes > self.sort_bytes() {
                    break;
                }
            }
            sorted.count += sorted.buffer.len();
            sorted.buffer.sort_unstable();

            if let Some(space) = &self.space
                && (shared_file.is_some() || records.peek().is_some())
            {
                let file = shared_file.map_or_else(|| space.disk.create_file(), Ok)?;
                sorted.runs.push(file.append(|out| Ok(sorted.buffer.drain(..).try_for_each(|record| record.encode(out))?))?);
                shared_file = Some(file);
            }
        }
        sorted.buffer.shrink_to_fit();
        Ok(sorted)
    }
}

/// Sorted records, which are either all in memory or all in runs on disk.
pub struct SortedRecords<'a, T> {
    sorter: &'a RecordSorter,
    buffer: Vec<T>,
    runs: Vec<SpillSegment>,
    /// The number of records.
    pub count: usize,
}

impl<T: SortRecord> SortedRecords<'_, T> {
    /// Starts a pass over the records in ascending order.
    pub fn iter(&self) -> Box<dyn Iterator<Item = T> + '_> {
        if self.runs.is_empty() {
            return Box::new(self.buffer.iter().cloned());
        }
        let buffer_bytes = (self.sorter.sort_bytes() / self.runs.len()).clamp(1 << 9, 1 << 16);
        let mut runs: Vec<_> = self.runs.iter().map(|run| run.open(buffer_bytes)).collect();
        let mut advance = move |run: usize| Some(Reverse((self.sorter.check(read_next::<T>(&mut runs[run]))??, run)));
        let mut heads: BinaryHeap<Reverse<(T, usize)>> = (0..self.runs.len()).filter_map(&mut advance).collect();
        Box::new(std::iter::from_fn(move || {
            let mut lowest = heads.peek_mut()?;
            let Reverse((record, _)) = match advance(lowest.0.1) {
                Some(next) => std::mem::replace(&mut *lowest, next),
                None => PeekMut::pop(lowest),
            };
            Some(record)
        }))
    }
}

fn read_next<T: SortRecord>(run: &mut BufReader<SpillSegment>) -> Result<Option<T>> {
    Ok(if run.fill_buf()?.is_empty() { None } else { Some(T::decode(run)?) })
}

/// Returns the first value and the length of each run of equal values.
pub fn count_ties<T: PartialEq>(values: impl Iterator<Item = T>) -> impl Iterator<Item = (T, usize)> {
    let mut values = values.peekable();
    std::iter::from_fn(move || {
        let first = values.next()?;
        let repeats = std::iter::from_fn(|| values.next_if_eq(&first)).count();
        Some((first, repeats + 1))
    })
}
