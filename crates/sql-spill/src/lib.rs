//! Spilling: the files, the external sort and the measure of memory with which operators keep their limit.

pub mod measure;
pub mod record_sort;
pub mod spill_file;
pub mod spill_space;
