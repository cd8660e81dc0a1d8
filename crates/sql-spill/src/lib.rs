//! Spilling: the files, the external sorts and the measure of memory with which operators keep their limit.
//!
//! An operator [measures](measure) its rows, holds them in a [`row_buffer`], and writes the rest to a [`spill_file`]. Rows
//! are sorted by [`external_sort`], in any order that the operator defines. [`record_sort`] sorts single values instead, for
//! computations that read them several times.

pub mod external_sort;
pub mod measure;
pub mod record_sort;
pub mod row_buffer;
pub mod spill_file;
