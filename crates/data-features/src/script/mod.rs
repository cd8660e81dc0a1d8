//! Training scripts: the rows that they read, the folders that they write, and the messages of their gangs.

pub mod folder;
pub mod messages;
pub mod row_blocks;
