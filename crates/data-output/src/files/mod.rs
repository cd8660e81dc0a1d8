//! Output files: encodes rows in many tasks, and concatenates the results into few files.
//!
//! A task knows neither the size of the output nor that of a partition, so it does not write final files. It encodes its
//! rows as *pieces*, which are row groups or lines of one partition, and stores them in temporary *fragment* files
//! ([`FragmentWriter`]). Once all sizes are known, other tasks copy each partition's pieces into files of about 128 MiB,
//! without decoding them ([`FileAssembler`]).
//!
//! A piece that is too small for a row group stays in Arrow's format, and the assembler encodes it together with its
//! neighbors. Either way a row is encoded once. No decision depends on the cluster or its memory, so the files do not
//! either.

mod assembly;
mod destination;
mod fragments;
mod layout;
mod local_fragments;
mod microseconds;
mod partition_buffer;
mod piece;

pub use self::assembly::FileAssembler;
pub use self::destination::FileDestination;
pub use self::fragments::{EncodedOutput, FragmentIndex, FragmentTarget, FragmentWriter};
pub use self::layout::FileLayout;
pub use self::local_fragments::{LocalFragments, StagingLocation};
pub use self::microseconds::copies_timestamps;
pub use self::partition_buffer::measure_rows;
pub use self::piece::ROW_GROUP_BYTES;
