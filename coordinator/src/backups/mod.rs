//! Backups of the replicated state.

pub mod export;
pub mod stored_backups;
